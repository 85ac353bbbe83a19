//! Returned messages that no `Confirm` future reports.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_core::Stream;

use crate::driver::{ChannelCore, Patience, Yielding};
use crate::outcome::Returned;

/// The number of returned messages that were dropped because they were not read in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{0} returned messages were dropped because they were not read in time")]
pub struct Missed(pub u64);

/// A stream of the messages that the broker returned on a channel and that no [`Confirm`](super::Confirm) reports. No
/// `Confirm` reports a return if the channel is not in confirm mode, or if the `Confirm` was dropped or has timed out.
/// The stream ends when the channel closes. To call `next`, import `futures_util::StreamExt`.
///
/// [`Limits::returned_messages`](crate::Limits::returned_messages) and
/// [`Limits::returned_bytes`](crate::Limits::returned_bytes) limit the unread messages. If a limit is exceeded, the
/// oldest messages are dropped, and the stream yields [`Missed`] with their count.
pub struct Returns {
    core: Arc<ChannelCore>,
    /// Identifies the stream's waker. `None` until the stream waits.
    key: Option<u64>,
    yielding: Yielding,
}

impl Returns {
    pub(super) fn new(core: Arc<ChannelCore>) -> Self {
        Returns {
            core,
            key: None,
            yielding: Yielding::default(),
        }
    }
}

impl Stream for Returns {
    type Item = Result<Returned, Missed>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Returns {
            core,
            key,
            yielding,
        } = self.get_mut();
        ready!(yielding.poll(cx, Patience::Reading, || Some(core.shared())));
        let returned = core.poll_returned(key, cx);
        returned.map(|item| item.map(|item| item.map_err(Missed)))
    }
}

impl Drop for Returns {
    fn drop(&mut self) {
        if let Some(key) = self.key {
            self.core.forget_returns(key);
        }
    }
}

impl std::fmt::Debug for Returns {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Returns")
            .field("channel", &self.core.id().number)
            .finish_non_exhaustive()
    }
}
