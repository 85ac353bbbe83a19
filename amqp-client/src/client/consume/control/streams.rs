//! Messages from a stream, which takes none back.

use super::Control;
use crate::client::consume::delivery::Received;
use crate::client::topology::facts::Fact;

impl Control<'_> {
    pub(in crate::client) fn is_from_stream(self) -> bool {
        self.delivery
            .received()
            .is_some_and(Received::is_from_stream)
    }

    /// The offset of a message that is from a stream, or from a queue of unknown type that may be one.
    pub(in crate::client) fn offset_in_stream(self) -> Option<u64> {
        let received = self.delivery.received()?;
        (received.offset).filter(|_| received.is_stream() != Fact::No)
    }

    /// Makes the holder responsible for a message from a stream, even after its consumer has ended.
    /// The subscription does not deliver it again.
    pub(in crate::client) fn keep_if_from_stream(self) {
        if let Some(received) = self.delivery.received().filter(|_| self.is_from_stream()) {
            received.move_past();
            self.delivery.keep();
        }
    }
}
