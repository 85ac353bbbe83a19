//! Why a replay has not done all its work.

use crate::client::publish::failure::PublishFailure;
use crate::error::Error;

#[derive(Debug, thiserror::Error)]
pub(super) enum ReplayError {
    #[error("the replay to the queue {queue:?}, which may be full, stopped after {moved} messages")]
    Stopped {
        queue: String,
        moved: u64,
        source: Option<PublishFailure>,
    },
    #[error(
        "the replay stopped after {moved} messages, because the queue {queue:?} has not grown by \
         the next {copies}: it may be full, and have dropped its oldest messages; if it has a \
         length limit, state that in the topology or set the overflow `reject-publish` before you \
         replay again"
    )]
    Shortfall {
        queue: String,
        moved: u64,
        copies: usize,
    },
    #[error(
        "the replay stopped after {moved} messages, because the queue {queue:?} has not confirmed \
         the copy of a message that was not chosen"
    )]
    NotTakenBack {
        queue: String,
        moved: u64,
        source: PublishFailure,
    },
    #[error(
        "the replay stopped after {moved} messages, because new ones keep coming to the queue \
         {queue:?}, and their priority may have kept older ones from their turn"
    )]
    Overrun { queue: String, moved: u64 },
    #[error(
        "the replay has moved {moved} messages, and has left {count} in the queue {queue:?} that \
         cannot be copied"
    )]
    Uncopyable {
        queue: String,
        moved: u64,
        count: u64,
        /// Why the first of them cannot be copied.
        source: Error,
    },
}

impl From<ReplayError> for Error {
    fn from(error: ReplayError) -> Self {
        Error::other(error)
    }
}
