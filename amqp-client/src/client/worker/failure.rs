//! Why a handler has failed.

use std::any::Any;
use std::error::Error;
use std::fmt::{self, Display};
use std::time::Duration;

use crate::client::metrics::snapshot::Failure;
use crate::error::Chain;

type BoxError = Box<dyn Error + Send + Sync>;

/// An error of a [`Worker`](crate::client::Worker)'s handler that says whether a retry can help.
///
/// `?` converts any error or text into one that is retried. The worker recognises a [permanent](Self::permanent) one
/// only if this is the handler's error type. So that no other error can wrap and hide it, it does not implement
/// [`Error`]. `{:#}` also shows the causes.
#[derive(Debug)]
pub struct HandlerError {
    error: BoxError,
    is_permanent: bool,
}

impl HandlerError {
    /// A failure that no retry can mend, such as a body that cannot be parsed. The worker parks the message at once.
    pub fn permanent(error: impl Into<BoxError>) -> Self {
        HandlerError {
            error: error.into(),
            is_permanent: true,
        }
    }

    /// Whether the error was made by [`permanent`](Self::permanent).
    pub fn is_permanent(&self) -> bool {
        self.is_permanent
    }
}

impl<E: Into<BoxError>> From<E> for HandlerError {
    fn from(error: E) -> Self {
        HandlerError {
            error: error.into(),
            is_permanent: false,
        }
    }
}

impl Display for HandlerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match f.alternate() {
            true => f.write_str(&with_causes(&*self.error)),
            false => self.error.fmt(f),
        }
    }
}

/// A failed call of a handler.
#[derive(Clone)]
pub(in crate::client) struct Failed {
    /// For the metrics.
    pub(super) kind: Failure,
    pub(in crate::client) text: String,
    pub(in crate::client) with_causes: String,
    pub(super) is_permanent: bool,
}

impl Failed {
    /// Runs the application's `Display`, which may panic.
    pub(super) fn error<E: Display + 'static>(error: &E) -> Self {
        let any: &dyn Any = error;
        Failed {
            kind: Failure::Error,
            text: error.to_string(),
            with_causes: match any.downcast_ref::<BoxError>() {
                Some(error) => with_causes(&**error),
                None => format!("{error:#}"),
            },
            is_permanent: any.downcast_ref().is_some_and(HandlerError::is_permanent),
        }
    }

    pub(super) fn panic(text: String) -> Self {
        Failed::plain(Failure::Panic, text)
    }

    pub(super) fn timeout(limit: Duration) -> Self {
        let text: String = format!("the handler took longer than {limit:?}");
        Failed::plain(Failure::Timeout, text)
    }

    fn plain(kind: Failure, text: String) -> Self {
        Failed {
            kind,
            with_causes: text.clone(),
            text,
            is_permanent: false,
        }
    }
}

/// Adds the causes that the error does not show itself. The limit is for an error that is its own cause.
fn with_causes(error: &dyn Error) -> String {
    let causes = std::iter::successors(error.source(), |&cause| cause.source()).take(32);
    causes.fold(format!("{error:#}"), |text, cause| {
        let cause = cause.to_string();
        match Chain::shows(&text, &cause) {
            true => text,
            false => format!("{text}: {cause}"),
        }
    })
}
