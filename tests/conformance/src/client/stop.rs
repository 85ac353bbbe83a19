//! How a check of clients ends before its last step.

use crate::judge::report::UNSUPPORTED;
use crate::wire::failure::Failure;

/// Why a check ends early.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Stop {
    #[error(transparent)]
    Failed(#[from] Failure),
    /// The client lacks this.
    #[error("{UNSUPPORTED}: {0}")]
    Unsupported(String),
    #[error("a mistake of the adapter: {0}")]
    Mistake(String),
    /// The server was late with what keeps a connection alive, so a client was right to give up.
    #[error("the machine was too busy to keep the heartbeat interval")]
    Busy,
}
