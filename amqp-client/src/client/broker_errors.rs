//! The one table that reads the broker's errors. Publishers, consumers and the topology all ask it.

use amqp_codec::{MethodId, ReplyCode, ShortStr};

use crate::error::{Closed, Error, ErrorKind, Initiator};

/// What an error says about the next attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The queue or exchange does not exist.
    Gone,
    /// The same call may work later.
    Unavailable,
    /// Another connection or consumer holds the queue.
    Locked,
    /// The connection needs a new secret.
    Expired,
    /// The same call fails until somebody changes the program or the broker.
    Refused,
}

/// What a reply text must have. RabbitMQ cuts a text at 255 bytes, so its start is the safest part to read.
#[derive(Clone, Copy)]
enum Text {
    Any,
    /// Follows the name of the code, as in `NOT_FOUND - no queue`.
    Starts(&'static str),
    Contains(&'static str),
}

const TRANSIENT_QUEUES: Text = Text::Starts("Feature `transient_nonexcl_queues`");

/// The first matching row counts. An error without a row is temporary.
#[rustfmt::skip]
const TABLE: &[(ReplyCode, Text, Verdict)] = &[
    // The queue exists, but its node or its process is down.
    (ReplyCode::NOT_FOUND, Text::Starts("home node '"), Verdict::Unavailable),
    (ReplyCode::NOT_FOUND, Text::Starts("queue '"), Verdict::Unavailable),
    (ReplyCode::NOT_FOUND, Text::Starts("failed to perform operation"), Verdict::Unavailable),
    (ReplyCode::NOT_FOUND, Text::Any, Verdict::Gone),
    (ReplyCode::RESOURCE_LOCKED, Text::Any, Verdict::Locked),
    // Before 4.3, a connection outlives its token. The OAuth 2 backend reports no other error for a resource.
    (ReplyCode::ACCESS_REFUSED, Text::Contains("backend rabbit_auth_backend_oauth2 returned"), Verdict::Expired),
    (ReplyCode::ACCESS_REFUSED, Text::Contains("token has expired"), Verdict::Expired),
    // A backend that asks a server, such as LDAP, got no answer.
    (ReplyCode::ACCESS_REFUSED, Text::Contains(" returned an error: "), Verdict::Unavailable),
    (ReplyCode::ACCESS_REFUSED, Text::Contains(" in exclusive use"), Verdict::Locked),
    (ReplyCode::ACCESS_REFUSED, Text::Any, Verdict::Refused),
    (ReplyCode::PRECONDITION_FAILED, Text::Any, Verdict::Refused),
    (ReplyCode::INTERNAL_ERROR, Text::Starts("Feature `"), Verdict::Refused),
    (ReplyCode::INTERNAL_ERROR, Text::Contains("feature flag is disabled"), Verdict::Refused),
    (ReplyCode::COMMAND_INVALID, Text::Any, Verdict::Refused),
    (ReplyCode::NOT_IMPLEMENTED, Text::Any, Verdict::Refused),
    // These codes say that the call is at fault, whatever the broker.
    (ReplyCode::CONTENT_TOO_LARGE, Text::Any, Verdict::Refused),
    (ReplyCode::FRAME_ERROR, Text::Any, Verdict::Refused),
    (ReplyCode::SYNTAX_ERROR, Text::Any, Verdict::Refused),
    (ReplyCode::NOT_ALLOWED, Text::Any, Verdict::Refused),
];

impl Text {
    fn matches(self, closed: &Closed) -> bool {
        let text = closed.text.to_string_lossy();
        match self {
            Text::Any => true,
            Text::Starts(start) => {
                let reason = text.split_once(" - ").map_or(&*text, |(_, reason)| reason);
                reason.starts_with(start)
            }
            Text::Contains(part) => text.contains(part),
        }
    }
}

impl Verdict {
    pub(super) fn of_close(closed: &Closed) -> Verdict {
        let row = TABLE.iter().find(|(code, text, _)| {
            closed.initiator == Initiator::Server && closed.code == *code && text.matches(closed)
        });
        row.map_or(Verdict::Unavailable, |(_, _, verdict)| *verdict)
    }

    pub(super) fn of(error: &Error) -> Verdict {
        match error.closed() {
            Some(closed) => Verdict::of_close(closed),
            None if error.kind() == ErrorKind::Timeout => Verdict::Unavailable,
            // The client has refused the call itself.
            None => Verdict::Refused,
        }
    }
}

/// Whether an unanswered `method` can be the reason why the broker has closed a connection. `queue` is the queue that
/// the method names, if known.
pub(super) fn accuses(closed: &Closed, method: MethodId, queue: Option<&ShortStr<'_>>) -> bool {
    let fits_method = match closed.method {
        Some(failed) => failed == method,
        // The process of a channel has crashed.
        None => closed.code == ReplyCode::INTERNAL_ERROR,
    };
    let text = closed.text.to_string_lossy();
    let fits_queue = queue.is_none_or(|queue| {
        let name = format!("queue '{}'", queue.to_string_lossy());
        text.contains(&name) || !text.contains("queue '") || text.ends_with("...")
    });
    closed.initiator == Initiator::Server
        && closed.code != ReplyCode::CONNECTION_FORCED
        && fits_method
        && fits_queue
}

/// Whether the broker refuses all queues that are neither durable nor exclusive.
pub(super) fn refuses_transient_queues(closed: &Closed) -> bool {
    closed.code == ReplyCode::INTERNAL_ERROR && TRANSIENT_QUEUES.matches(closed)
}

/// Whether a [`Verdict::Gone`] can be about a queue, and whether it can be about an exchange.
pub(super) fn gone_kinds(closed: &Closed) -> (bool, bool) {
    (
        !Text::Starts("no exchange '").matches(closed),
        !Text::Starts("no queue '").matches(closed),
    )
}

/// Returns the exchange that a publish has missed, if that is why the broker has closed a channel.
pub(super) fn missed_exchange(closed: &Closed) -> Option<ShortStr<'static>> {
    let text = closed.text.to_string_lossy();
    let (_, rest) = text.split_once(" - no exchange '")?;
    let name = ShortStr::try_from(rest.rsplit_once("' in vhost '")?.0).ok()?;
    let is_missed = closed.method == Some(MethodId::BASIC_PUBLISH)
        && Verdict::of_close(closed) == Verdict::Gone;
    is_missed.then(|| name.into_owned())
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Expired, Gone, Locked, Refused, Unavailable};
    use super::*;

    fn closed(code: u16, text: &str, method: MethodId) -> Closed {
        Closed::by_server(ReplyCode(code), &text.try_into().unwrap(), method)
    }

    #[test]
    fn the_errors_of_rabbitmq_have_their_verdicts() {
        #[rustfmt::skip]
        let errors = [
            (404, "NOT_FOUND - no queue 'queue 'q' in vhost '/'", Gone),
            (404, "NOT_FOUND - no exchange 'x' in vhost '/'", Gone),
            (404, "NOT_FOUND - home node 'a@b' of durable queue 'q' in vhost '/' is down or inaccessible", Unavailable),
            (404, "NOT_FOUND - queue 'q' in vhost '/' process is stopped by supervisor", Unavailable),
            (404, "NOT_FOUND - queue 'q' in vhost '/' has crashed and failed to restart", Unavailable),
            (404, "NOT_FOUND - failed to perform operation on queue 'q' in vhost '/' due to timeout", Unavailable),
            (405, "RESOURCE_LOCKED - cannot obtain exclusive access to locked queue 'q' in vhost '/'", Locked),
            (403, "ACCESS_REFUSED - queue 'q' in vhost '/' in exclusive use", Locked),
            (403, "ACCESS_REFUSED - write access to exchange 'x' in vhost '/' refused for user 'u'", Refused),
            (403, "ACCESS_REFUSED - access to queue 'q' in vhost '/' refused for user 'u', backend rabbit_auth_backend_oauth2 returned an e...", Expired),
            (403, "ACCESS_REFUSED - access to queue 'q' in vhost '/' refused for user 'u' by backend b: Provided JWT token has expired at", Expired),
            (403, "ACCESS_REFUSED - access to queue 'q' in vhost '/' refused for user 'u', backend ldap returned an error: timeout", Unavailable),
            (406, "PRECONDITION_FAILED - inequivalent arg 'durable' for queue 'q' in vhost '/'", Refused),
            (503, "COMMAND_INVALID - unknown exchange type 'x'", Refused),
            (506, "RESOURCE_ERROR - queue 'q' in vhost '/' does not have a running local replica", Unavailable),
            (540, "NOT_IMPLEMENTED - basic.get not supported by stream queues queue 'q' in vhost '/'", Refused),
            (541, "INTERNAL_ERROR - Feature `queue_master_locator` is deprecated.", Refused),
            (541, "INTERNAL_ERROR - timed out consuming from quorum queue 'q' in vhost '/'", Unavailable),
            (541, "INTERNAL_ERROR - Could not add binding due to timeout", Unavailable),
            (320, "CONNECTION_FORCED - shutdown", Unavailable),
            (999, "", Unavailable),
        ];
        for (code, text, verdict) in errors {
            let closed = closed(code, text, MethodId::QUEUE_DECLARE);
            assert_eq!(Verdict::of_close(&closed), verdict, "{text}");
        }
    }

    #[test]
    fn a_close_accuses_only_its_method_and_its_queue() {
        let (consume, get) = (MethodId::BASIC_CONSUME, MethodId::BASIC_GET);
        let accuses = |closed: &Closed, method, queue: &str| {
            accuses(closed, method, Some(&queue.try_into().unwrap()))
        };
        let named = closed(541, "INTERNAL_ERROR - queue 'a' timeout", consume);
        assert!(accuses(&named, consume, "a"));
        assert!(!accuses(&named, consume, "b") && !accuses(&named, get, "a"));
        let crash = closed(541, "INTERNAL_ERROR", MethodId::default());
        assert!(accuses(&crash, get, "b"));
        assert!(!accuses(&closed(320, "shutdown", consume), consume, "a"));
    }
}
