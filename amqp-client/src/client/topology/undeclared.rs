//! The errors that can occur while a topology is declared.

use amqp_codec::ReplyCode;

use super::description::Item;
use crate::error::{Chain, Error};

/// A part of a topology that could not be declared.
#[derive(Debug, thiserror::Error)]
#[error("{what} cannot be declared{}", because(.argument))]
#[non_exhaustive]
pub struct NotDeclared {
    /// The type and name of the part, for example `the queue 'billing'`.
    pub what: String,
    /// The name of the conflicting argument, if the exchange or queue already exists with another value (406). `None`
    /// if the broker names no argument.
    pub argument: Option<String>,
    /// The error with which the declaration failed.
    #[source]
    pub error: Error,
}

/// Why a topology was not declared.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TopologyError {
    /// These parts could not be declared. The other parts are declared.
    #[error("{}", list(.0))]
    Parts(Vec<NotDeclared>),
    /// The client is closed, the client did not connect in time, or a declaration made the broker close the connection
    /// three times in a row. For example, RabbitMQ 3.10 closes the connection if an exchange type is unknown. Some
    /// parts may already be declared.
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

fn because(argument: &Option<String>) -> String {
    match argument {
        Some(argument) => format!(" because its argument '{argument}' differs"),
        None => String::new(),
    }
}

fn list(failures: &[NotDeclared]) -> String {
    // An error has only one source, so the text has to contain all failures.
    let failures = failures.iter().map(|failure| Chain(failure).to_string());
    let failures: Vec<_> = failures.collect();
    failures.join("; ")
}

impl NotDeclared {
    pub(in crate::client) fn new(item: &Item, error: Error) -> Self {
        NotDeclared {
            what: item.to_string(),
            argument: differing_argument(&error),
            error,
        }
    }
}

/// Extracts the argument name from RabbitMQ's reply text "inequivalent arg 'durable' for queue ...".
fn differing_argument(error: &Error) -> Option<String> {
    let closed = error.closed()?;
    let text = closed.text.to_string_lossy();
    let (_, rest) = text.split_once("inequivalent arg '")?;
    let (argument, _) = rest.split_once('\'')?;
    (closed.code == ReplyCode::PRECONDITION_FAILED).then(|| argument.to_owned())
}
