//! Why a handler has failed.

use std::any::Any;
use std::error::Error;
use std::fmt::{self, Display};
use std::time::Duration;

use crate::client::metrics::snapshot::Failure;
use crate::error::Chain;

type BoxError = Box<dyn Error + Send + Sync>;

/// In characters.
const LONGEST_EXCERPT: usize = 1000;

/// The documented bound of [`HandlerError::unavailable_for`].
const LONGEST_PAUSE: Duration = Duration::from_secs(600);

/// An error of a [`Worker`](crate::client::Worker)'s handler that says whether a retry can help.
///
/// `?` converts any error or text into one that is retried. The worker recognises one that is
/// [permanent](Self::permanent), or that tells of an [outage](Self::unavailable), only if this is
/// the handler's error type. So that no other error can wrap and hide it, it does not implement
/// [`Error`]. `{:#}` also shows the causes.
#[derive(Debug)]
pub struct HandlerError {
    error: BoxError,
    blame: Blame,
}

/// What a failure is due to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::client) enum Blame {
    /// A retry may help.
    Unknown,
    Message,
    /// With the least pause before the next call.
    Outage(Duration),
}

impl HandlerError {
    /// A failure that no retry can mend, such as a body that cannot be parsed. The worker parks the message at once.
    pub fn permanent(error: impl Into<BoxError>) -> Self {
        HandlerError {
            error: error.into(),
            blame: Blame::Message,
        }
    }

    /// Something that the handler needs for every message is unavailable, such as its database.
    ///
    /// The call counts as no attempt, and its messages keep their places. The worker begins no new
    /// call, and repeats one with pauses of up to 5 seconds. It goes on in full when that call has
    /// any other result. At its [time limit](crate::client::Worker::time_limit) the call fails as usual,
    /// and the worker goes on waiting with the next message. In an outage,
    /// [health](crate::client::NotReady::Handling) is not ready. The log has one warning at its
    /// beginning, and one line at its end.
    ///
    /// **Do not return this for a failure that depends on the message**, because one such message
    /// would hold up the worker for ever. The log has the id of the message that is repeated, or of
    /// the first in its batch. A [`Server`](crate::client::Server) treats it like any other error.
    ///
    /// A stop does not wait for the end of an outage. It requeues the waiting messages, and parks
    /// those of a stream, which the next worker would not get.
    ///
    /// # An interruption during an outage
    /// The broker takes the waiting messages back at a lost connection or at its consumer timeout,
    /// and a quorum queue can count that against their delivery limit. The worker then holds only
    /// one message until the outage is over, which keeps a queue with `expires` alive. If your
    /// topology gives the queue a single active consumer, the worker keeps its whole prefetch, and
    /// thus the order, up to half of the limit.
    ///
    /// Each further interruption can move that one message behind the other returned ones. When two
    /// have counted against it, the worker
    /// [saves a copy](crate::guide::losses#messages-that-a-requeue-would-drop) at the end of the
    /// queue. If your topology has the limit, the worker waits with that until half of the limit.
    /// It also does so for a single active consumer. If your topology gives such a queue a limit or
    /// a dead-letter exchange, the worker waits until the last delivery, so a prefetch of 1 keeps the
    /// order that long. Without that exchange it saves one earlier, because the last would be parked.
    ///
    /// If a full queue refuses the copy, the worker tries again after each call. **If the queue can
    /// stay full, or your user may not make that copy, give it a dead-letter exchange.** Otherwise a
    /// long outage can drop one message after another, which the client
    /// [reports](crate::client::ClientEvent::MessagesLost).
    pub fn unavailable(error: impl Into<BoxError>) -> Self {
        HandlerError::unavailable_for(Duration::ZERO, error)
    }

    /// Like [`unavailable`](Self::unavailable), but the worker begins no call before `pause` is
    /// over, as the HTTP header `Retry-After` asks. A pause of over ten minutes is cut to that.
    ///
    /// If several calls name a pause, the one that ends last holds. A stop ends it at once, and the
    /// next worker knows nothing of it. As in any outage, health is not ready meanwhile.
    pub fn unavailable_for(pause: Duration, error: impl Into<BoxError>) -> Self {
        HandlerError {
            error: error.into(),
            blame: Blame::Outage(pause.min(LONGEST_PAUSE)),
        }
    }

    /// Whether the error was made by [`permanent`](Self::permanent).
    pub fn is_permanent(&self) -> bool {
        self.blame == Blame::Message
    }

    /// Whether the error was made by [`unavailable`](Self::unavailable) or
    /// [`unavailable_for`](Self::unavailable_for).
    pub fn is_unavailable(&self) -> bool {
        matches!(self.blame, Blame::Outage(_))
    }
}

impl<E: Into<BoxError>> From<E> for HandlerError {
    fn from(error: E) -> Self {
        HandlerError {
            error: error.into(),
            blame: Blame::Unknown,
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
    pub(in crate::client) kind: Failure,
    pub(in crate::client) text: String,
    pub(in crate::client) with_causes: String,
    pub(in crate::client) blame: Blame,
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
            blame: match any.downcast_ref::<HandlerError>() {
                Some(error) => error.blame,
                None => Blame::Unknown,
            },
        }
    }

    pub(in crate::client) fn panic(text: String) -> Self {
        Failed::plain(Failure::Panic, text)
    }

    pub(super) fn timeout(limit: Duration) -> Self {
        let text: String = format!("the handler took longer than {limit:?}");
        Failed::plain(Failure::Timeout, text)
    }

    /// For a message that has waited for the rate limit, and that no later worker would get.
    pub(super) fn not_begun() -> Self {
        let text = "the worker has stopped before its rate limit allowed the call";
        Failed::plain(Failure::Abandoned, text.to_owned())
    }

    /// For a result of the handler that cannot be published.
    pub(in crate::client) fn of_result(text: String, blame: Blame) -> Self {
        Failed {
            blame,
            ..Failed::plain(Failure::Error, text)
        }
    }

    fn plain(kind: Failure, text: String) -> Self {
        Failed {
            kind,
            with_causes: text.clone(),
            text,
            blame: Blame::Unknown,
        }
    }
}

/// Returns as much of an error as a header or a report of health can take.
pub(in crate::client) fn excerpt(error: &str) -> String {
    error.chars().take(LONGEST_EXCERPT).collect()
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
