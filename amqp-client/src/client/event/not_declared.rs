//! The error for one part of a topology. Events carry it, and so does the error of a call.

use std::fmt::{self, Display};

use crate::client::broker_errors::refuses_transient_queues;
use crate::error::reason::Reason;
use crate::error::{BrokerText, Chain, Error};

/// A part of a topology that could not be declared. `{:#}` also shows the causes.
#[derive(Debug, thiserror::Error)]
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
    pub(in crate::client) is_binding: bool,
}

impl NotDeclared {
    pub(in crate::client) fn new(item: &impl Display, error: Error) -> Self {
        NotDeclared {
            what: item.to_string(),
            argument: differing_argument(&error),
            error,
            is_binding: false,
        }
    }
}

impl Display for NotDeclared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if f.alternate() {
            return Chain(self).fmt(f);
        }
        let reason = because(&self.argument, &self.error);
        let reply = BrokerText(self.error.closed());
        write!(f, "{} cannot be declared{reason}{reply}", self.what)
    }
}

fn differing_argument(error: &Error) -> Option<String> {
    match &error.closed()?.reason {
        Reason::ArgumentDiffers(argument) => Some(argument.to_string()),
        _ => None,
    }
}

fn because(argument: &Option<String>, error: &Error) -> String {
    match argument {
        Some(argument) => format!(" because its argument '{argument}' differs"),
        None if error.closed().is_some_and(refuses_transient_queues) => {
            " because the broker refuses transient queues: make it durable() or exclusive()".into()
        }
        None => String::new(),
    }
}
