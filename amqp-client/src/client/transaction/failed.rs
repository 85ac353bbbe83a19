//! The error of a commit, with the parts that have caused it.

use crate::error::CommitError;

pub(super) struct Failed {
    pub(super) error: CommitError,
    /// The ascending indices of the parts of the commit that were refused. Their deliveries come
    /// again after a pause, and the others at once.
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
