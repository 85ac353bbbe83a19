//! The errors that can occur while a topology is declared.

use std::sync::Arc;

use super::description::Item;
use crate::client::event::NotDeclared;
use crate::error::{Chain, Error, ErrorKind};

/// Why a topology was not declared.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TopologyError {
    /// These parts could not be declared. The other parts are declared.
    #[error("{}", list(.0))]
    Parts(Vec<NotDeclared>),
    /// The client is closed, the client did not connect in time, or the broker has refused a part by closing the
    /// connection. For example, RabbitMQ does that since 4.3 for a queue that is neither durable
    /// nor exclusive. The text then names all parts that have failed. Other parts may be declared.
    #[error(transparent)]
    Connection(Error),
}

impl From<TopologyError> for Error {
    fn from(error: TopologyError) -> Self {
        match error {
            TopologyError::Connection(error) => error,
            parts @ TopologyError::Parts(_) => Error::other(parts),
        }
    }
}

impl TopologyError {
    /// Returns `None` if there are no failures.
    pub(in crate::client) fn of(failures: Vec<(Arc<Item>, Error)>) -> Option<Self> {
        let failures = failures.into_iter();
        let parts: Vec<_> = failures
            .map(|(item, error)| NotDeclared::new(&item, error))
            .collect();
        let fatal = (parts.iter()).find(|part| part.error.kind() == ErrorKind::ConnectionClosed);
        match fatal.and_then(|part| part.error.closed()) {
            Some(closed) => {
                let texts: Vec<_> = parts.iter().map(NotDeclared::to_string).collect();
                let error = Error::closed_because(texts.join("; "), closed);
                Some(TopologyError::Connection(error))
            }
            None => (!parts.is_empty()).then_some(TopologyError::Parts(parts)),
        }
    }
}

pub(super) fn unnamed_queue_error() -> Error {
    Error::other("the server-named queue is not declared")
}

fn list(failures: &[NotDeclared]) -> String {
    // An error has only one source, so the text has to contain all failures.
    let failures = failures.iter().map(|failure| Chain(failure).to_string());
    let failures: Vec<_> = failures.collect();
    failures.join("; ")
}
