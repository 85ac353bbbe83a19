//! The errors that only `Client` makes.

use std::sync::Arc;
use std::time::Duration;

use crate::error::{Closed, CommitError, Error, Operation, UsageError};

impl Error {
    /// The client got no connection in time. `last` is the error of its last attempt, if one has
    /// failed.
    pub(super) fn no_connection(after: Duration, last: Option<Arc<Error>>) -> Self {
        let timeout: Error = Error::timeout(Operation::Connect, after);
        let Some(last) = last else {
            return timeout;
        };
        let text: String = format!("{timeout}; last attempt: {last}");
        timeout.reworded(text, Some(last))
    }

    /// The connection has ended. `text` says which call has caused that, or what was lost with it.
    pub(super) fn closed_because(text: String, closed: &Closed) -> Self {
        let error: Error = UsageError::ConnectionClosed(Arc::new(closed.clone())).into();
        error.reworded(text, None)
    }
}

impl CommitError {
    pub(super) fn not_sent(error: Error) -> Self {
        CommitError::NotSent(Arc::new(error))
    }
}
