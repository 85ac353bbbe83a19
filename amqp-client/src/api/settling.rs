//! The state of all publishes on a channel in confirm mode.

use std::time::Duration;

use super::ConfirmChannel;
use crate::error::{Error, NotAcked, Operation};
use crate::proto::{ConfirmStatus, PublishSeq};

impl ConfirmChannel {
    /// Waits until all earlier publishes on the channel have their outcomes. Returns the number of acks since the last
    /// call on this handle, or since the handle was created. Publishes through other handles of the channel are
    /// included.
    ///
    /// Each [`Confirm`](super::Confirm) still yields its own outcome after this call.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::NotAcked`](crate::error::ErrorKind::NotAcked) if some publishes were not acked.
    /// [`Error::not_acked`] returns the count of each outcome. Fails with a timeout if the deadline passes first. A
    /// timeout loses no outcomes: the next call reports them.
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, the next call reports the outcomes instead.
    pub async fn wait_for_confirms(&self, deadline: Duration) -> Result<u64, Error> {
        let last = PublishSeq(self.status().last);
        if tokio::time::timeout(deadline, self.core.settled(last))
            .await
            .is_err()
        {
            return Err(self.core.shared().timed_out(Operation::Confirms, deadline));
        }
        let mut reported = self.mode.reported.lock();
        // The counts are read under the lock. Otherwise a concurrent call could store newer counts in `reported` first,
        // and this call would overwrite them with older counts.
        let counts = self.status().counts;
        let new = counts.since(&reported);
        *reported = counts;
        match new.all_acked() {
            true => Ok(new.acked),
            false => Err(NotAcked(new).into()),
        }
    }

    /// Returns the number and size of the publishes in flight, and the count of each outcome. After the channel has
    /// ended, all fields except the outcome counts are zero.
    pub fn status(&self) -> ConfirmStatus {
        self.core.confirm_status()
    }
}
