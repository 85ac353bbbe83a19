//! The errors that can occur while a topology is declared.

use std::collections::HashSet;
use std::sync::Arc;

use amqp_codec::ReplyCode;

use super::description::Item;
use crate::client::event::NotDeclared;
use crate::error::{Chain, Error, ErrorKind};

/// Why a topology was not declared.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TopologyError {
    /// These parts could not be declared. The other parts are declared. If an exchange or queue is
    /// missing or forbidden, the text names only the first part that has failed because of it.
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
            .map(|(item, error)| NotDeclared::new(&item, error))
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

/// An error has only one source, so its text has to contain all causes.
fn list(parts: &[NotDeclared], describe: fn(&NotDeclared) -> String) -> String {
    let mut replies = HashSet::new();
    let has_new_cause = |part: &&NotDeclared| match part.error.closed() {
        // These replies name their exchange or queue, and come again for each of its bindings.
        Some(closed)
            if matches!(
                closed.code,
                ReplyCode::NOT_FOUND | ReplyCode::ACCESS_REFUSED
            ) =>
        {
            replies.insert(closed.text.clone())
        }
        Some(_) | None => true,
    };
    let mut texts: Vec<String> = parts.iter().filter(has_new_cause).map(describe).collect();

    match parts.len() - texts.len() {
        0 => {}
        1 => texts.push("1 more part failed in the same way".to_owned()),
        more => texts.push(format!("{more} more parts failed in the same way")),
    }
    texts.join("; ")
}
