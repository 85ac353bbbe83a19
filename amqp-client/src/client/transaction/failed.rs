//! The error of a commit, with the parts that have caused it.

use crate::error::CommitError;

pub(super) struct Failed {
    pub(super) error: CommitError,
    /// The indices of the deliveries whose results were refused, in their order.
    pub(super) culprits: Vec<usize>,
}

impl From<CommitError> for Failed {
    fn from(error: CommitError) -> Self {
        Failed {
            error,
            culprits: Vec::new(),
        }
    }
}
