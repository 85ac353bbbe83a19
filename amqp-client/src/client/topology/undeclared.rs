//! The errors that can occur while a topology is declared.

use std::collections::HashMap;
use std::sync::Arc;

use super::description::Item;
use crate::client::event::NotDeclared;
use crate::error::{Chain, Error, ErrorKind};

/// Why a topology was not declared.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TopologyError {
    /// These parts could not be declared. The other parts are declared. Of the bindings that have
    /// failed for the same cause, such as a missing exchange, the text names only the first.
    #[error("{}", list(.0, |part| Chain(part).to_string()))]
    Parts(Vec<NotDeclared>),
    /// The client is closed, the client did not connect in time, or the broker has refused a part by closing the
    /// connection. For example, RabbitMQ does that since 4.3 for a queue that is neither durable
    /// nor exclusive. The text then has the causes of all failures. Other parts may be declared.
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
            .map(|(item, error)| NotDeclared {
                is_binding: matches!(*item, Item::Binding(_)),
                ..NotDeclared::new(&item, error)
            })
            .collect();
        let fatal = (parts.iter()).find(|part| part.error.kind() == ErrorKind::ConnectionClosed);
        match fatal.and_then(|part| part.error.closed()) {
            Some(closed) => {
                let error = Error::closed_because(list(&parts, NotDeclared::to_string), closed);
                Some(TopologyError::Connection(error))
            }
            None => (!parts.is_empty()).then_some(TopologyError::Parts(parts)),
        }
    }
}

pub(super) fn unnamed_queue_error() -> Error {
    Error::other("the server-named queue is not declared")
}

/// The broker would take the queue that the channel has last declared, for another call.
pub(super) fn empty_name_error() -> Error {
    Error::other("the name of the queue is empty")
}

/// An error has only one source, so its text has to contain all causes.
fn list(parts: &[NotDeclared], describe: fn(&NotDeclared) -> String) -> String {
    // Each part to name, with the number of further bindings that have its cause.
    let mut named: Vec<(&NotDeclared, usize)> = Vec::new();
    let mut index_of_cause = HashMap::new();
    for part in parts {
        let cause = part.is_binding.then(|| Chain(&part.error).to_string());
        let index = cause.map(|cause| *index_of_cause.entry(cause).or_insert(named.len()));
        match index.and_then(|index| named.get_mut(index)) {
            Some((_, more)) => *more += 1,
            None => named.push((part, 0)),
        }
    }

    let texts = named.into_iter().map(|(part, more)| match more {
        0 => describe(part),
        _ => format!("{}, and {more} more in the same way", describe(part)),
    });
    texts.collect::<Vec<_>>().join("; ")
}
