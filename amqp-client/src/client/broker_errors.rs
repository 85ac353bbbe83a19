//! The one table that reads the broker's errors. Publishers, consumers and the topology all ask it.

use amqp_codec::{MethodId, ReplyCode, ShortStr};

use crate::error::reply_text::begins_with_name;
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

/// What a reply text must have. No variant reads a name that the text quotes.
#[derive(Clone, Copy)]
enum Text {
    Any,
    /// Follows the name of the code, as in `NOT_FOUND - no queue`.
    Starts(&'static str),
    Ends(&'static str),
    /// Follows the name of the user in a refusal.
    AfterUser(&'static str),
    /// Begins the reason that an authorisation backend gives.
    BackendSays(&'static str),
    /// Is cut, on a connection whose secret may have expired.
    MayHideExpiry,
}

const TRANSIENT_QUEUES: Text = Text::Starts("Feature `transient_nonexcl_queues`");
const LOW_ON_DISK: Text = Text::Starts("Server low on disk space");

/// The first matching row counts. An error without a row is temporary.
#[rustfmt::skip]
const TABLE: &[(ReplyCode, Text, Verdict)] = &[
    (ReplyCode::NOT_FOUND, Text::Ends("' not found"), Verdict::Gone),
    // The queue exists, but its node or its process is down.
    (ReplyCode::NOT_FOUND, Text::Starts("home node '"), Verdict::Unavailable),
    (ReplyCode::NOT_FOUND, Text::Starts("queue '"), Verdict::Unavailable),
    (ReplyCode::NOT_FOUND, Text::Starts("failed to perform operation"), Verdict::Unavailable),
    (ReplyCode::NOT_FOUND, Text::Any, Verdict::Gone),
    (ReplyCode::RESOURCE_LOCKED, Text::Any, Verdict::Locked),
    // Before 4.3, a connection outlives its token. The OAuth 2 backend reports no other error for a resource.
    (ReplyCode::ACCESS_REFUSED, Text::AfterUser(", backend rabbit_auth_backend_oauth2"), Verdict::Expired),
    (ReplyCode::ACCESS_REFUSED, Text::BackendSays("Provided JWT token has expired"), Verdict::Expired),
    // A backend that asks a server, such as LDAP, got no answer.
    (ReplyCode::ACCESS_REFUSED, Text::AfterUser(", backend "), Verdict::Unavailable),
    // The queue is in exclusive use. No other refusal begins with the queue.
    (ReplyCode::ACCESS_REFUSED, Text::Starts("queue '"), Verdict::Locked),
    (ReplyCode::ACCESS_REFUSED, Text::Starts("Queue '"), Verdict::Locked),
    // The next attempt knows more, because the connection asks with a short name meanwhile.
    (ReplyCode::ACCESS_REFUSED, Text::MayHideExpiry, Verdict::Unavailable),
    (ReplyCode::ACCESS_REFUSED, Text::Any, Verdict::Refused),
    // LavinMQ has no other sign of a full disk.
    (ReplyCode::PRECONDITION_FAILED, LOW_ON_DISK, Verdict::Unavailable),
    (ReplyCode::PRECONDITION_FAILED, Text::Any, Verdict::Refused),
    (ReplyCode::INTERNAL_ERROR, Text::Starts("Feature `"), Verdict::Refused),
    (ReplyCode::INTERNAL_ERROR, Text::Ends("feature flag is disabled"), Verdict::Refused),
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
        match self {
            Text::Any => true,
            Text::MayHideExpiry => closed.may_hide_expiry,
            Text::Starts(start) => closed.reason().starts_with(start),
            Text::Ends(end) => closed.reason().ends_with(end),
            Text::AfterUser(start) => closed.after_user().is_some_and(|it| it.starts_with(start)),
            Text::BackendSays(start) => closed.after_user().is_some_and(|it| {
                (it.split_once(": "))
                    .is_some_and(|it| it.1.trim_start_matches(['<', '"']).starts_with(start))
            }),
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
pub(super) fn may_have_caused(
    closed: &Closed,
    method: MethodId,
    queue: Option<&ShortStr<'_>>,
) -> bool {
    let fits_method = match closed.method {
        Some(failed) => failed == method,
        // The process of a channel has crashed.
        None => closed.code == ReplyCode::INTERNAL_ERROR,
    };
    // RabbitMQ removes line breaks from the name of a queue that it declares.
    let plain = |text: &str| text.replace(['\r', '\n'], "");
    let reason: String = plain(&closed.reason());
    let named = queue.zip(reason.split_once("queue '"));
    let fits_queue = named.is_none_or(|(queue, (_, rest))| {
        let fits = |rest: &str| begins_with_name(rest, &plain(&queue.to_string_lossy()));
        // Some texts have the word twice: "Cannot declare a queue 'queue 'q' in vhost '/''".
        fits(rest) || rest.strip_prefix("queue '").is_some_and(fits)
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

/// Whether the broker refuses all publishes and new queues until it has more disk space.
pub(super) fn is_low_on_disk(closed: &Closed) -> bool {
    closed.code == ReplyCode::PRECONDITION_FAILED && LOW_ON_DISK.matches(closed)
}

/// Whether a [`Verdict::Gone`] can be about a queue, and whether it can be about an exchange.
pub(super) fn gone_kinds(closed: &Closed) -> (bool, bool) {
    (
        !Text::Starts("no exchange '").matches(closed),
        !Text::Starts("no queue '").matches(closed),
    )
}

/// Returns the exchanges that a publish may have missed, if that is why the broker has closed a channel. `used` are those
/// that the channel has published to. The text only narrows them down.
pub(super) fn missed_exchanges(
    closed: &Closed,
    used: impl FnOnce() -> Vec<ShortStr<'static>>,
) -> Vec<ShortStr<'static>> {
    if !closed.is_about_a_publish() || closed.code != ReplyCode::NOT_FOUND {
        return Vec::new();
    }
    let reason: String = closed.reason();
    let named = (reason.split_once('\'')).filter(|it| it.0.eq_ignore_ascii_case("no exchange "));
    let fits = |name: &ShortStr<'_>| {
        named.is_none_or(|(_, rest)| begins_with_name(rest, &name.to_string_lossy()))
    };
    used().into_iter().filter(fits).collect()
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Expired, Gone, Locked, Refused, Unavailable};
    use super::*;

    fn closed(code: u16, text: &str, method: MethodId) -> Closed {
        Closed::by_server(ReplyCode(code), &text.try_into().unwrap(), method)
    }

    #[test]
    fn the_errors_of_brokers_have_their_verdicts() {
        #[rustfmt::skip]
        let errors = [
            (404, "NOT_FOUND - no queue 'q' in vhost '/'", Gone),
            (404, "NOT_FOUND - no exchange 'q' in vhost '/'", Gone),
            (404, "NOT_FOUND - home node 'a@b' of durable queue 'q' in vhost '/' is down or inaccessible", Unavailable),
            (404, "NOT_FOUND - queue 'q' in vhost '/' process is stopped by supervisor", Unavailable),
            (404, "NOT_FOUND - queue 'q' in vhost '/' has crashed and failed to restart", Unavailable),
            (404, "NOT_FOUND - failed to perform operation on queue 'q' in vhost '/' due to timeout", Unavailable),
            (405, "RESOURCE_LOCKED - cannot obtain exclusive access to locked queue 'q' in vhost '/'", Locked),
            (403, "ACCESS_REFUSED - queue 'q' in vhost '/' in exclusive use", Locked),
            (403, "ACCESS_REFUSED - write access to exchange 'q' in vhost '/' refused for user 'u'", Refused),
            (403, "ACCESS_REFUSED - access to queue 'q' in vhost '/' refused for user 'u', backend rabbit_auth_backend_oauth2 returned an e...", Expired),
            (403, "ACCESS_REFUSED - access to queue 'q' in vhost '/' refused for user 'u' by backend b: Provided JWT token has expired at", Expired),
            (403, "ACCESS_REFUSED - access to queue 'q' in vhost '/' refused for user 'u', backend ldap returned an error: timeout", Unavailable),
            (406, "PRECONDITION_FAILED - inequivalent arg 'durable' for queue 'q' in vhost '/'", Refused),
            (503, "COMMAND_INVALID - unknown exchange type 'q'", Refused),
            (506, "RESOURCE_ERROR - queue 'q' in vhost '/' does not have a running local replica", Unavailable),
            (540, "NOT_IMPLEMENTED - basic.get not supported by stream queues queue 'q' in vhost '/'", Refused),
            (541, "INTERNAL_ERROR - Feature `queue_master_locator` is deprecated.", Refused),
            (541, "INTERNAL_ERROR - timed out consuming from quorum queue 'q' in vhost '/'", Unavailable),
            (541, "INTERNAL_ERROR - Could not add binding due to timeout", Unavailable),
            (541, "INTERNAL_ERROR - Cannot declare a queue 'queue 'q' in vhost '/'' of type 't' on node 'n': the corresponding feature flag is disabled", Refused),
            (320, "CONNECTION_FORCED - shutdown", Unavailable),
            (999, "", Unavailable),
            // GarageMQ
            (404, "NOT_FOUND - queue 'q' not found", Gone),
            // LavinMQ
            (406, "PRECONDITION_FAILED - Server low on disk space, can not create queue", Unavailable),
            (404, "NOT_FOUND - Queue 'q' not declared", Gone),
            (404, "NOT_FOUND - No exchange 'q' in vhost '/'", Gone),
            (403, "ACCESS_REFUSED - Queue 'q' in vhost '/' in exclusive use", Locked),
            (403, "ACCESS_REFUSED - User 'u' doesn't have permissions to queue 'q'", Refused),
        ];
        // The queue is named after each phrase of each error, with its quotes.
        let tails = errors
            .iter()
            .flat_map(|it| (0..it.1.len()).map(|at| &it.1[at..]));
        for name in tails.chain(["q", "заказ"]) {
            for (code, text, verdict) in errors {
                let text = text.replace("'q'", &format!("'{name}'"));
                let closed = closed(code, &text[..text.len().min(255)], MethodId::QUEUE_DECLARE);
                assert!(
                    text.len() > 255 || Verdict::of_close(&closed) == verdict,
                    "{text}"
                );
            }
        }
    }

    #[test]
    fn a_text_only_narrows_down_the_missing_exchange() {
        let used = || {
            ["a", "b"]
                .map(|it| ShortStr::try_from(it).unwrap())
                .to_vec()
        };
        for (text, missed) in [
            ("NOT_FOUND - no exchange 'a' in vhost '/'", &used()[..1]),
            ("NOT_FOUND - No exchange 'b' in vhost '/'", &used()[1..]),
            ("unknown destination", &used()[..]),
        ] {
            let closed = closed(404, text, MethodId::BASIC_PUBLISH);
            assert_eq!(missed_exchanges(&closed, used), missed, "{text}");
        }
    }

    #[test]
    fn a_close_accuses_only_its_method_and_its_queue() {
        let (consume, get) = (MethodId::BASIC_CONSUME, MethodId::BASIC_GET);
        let may_have_caused = |closed: &Closed, method, queue: &str| {
            may_have_caused(closed, method, Some(&queue.try_into().unwrap()))
        };
        let named = closed(541, "INTERNAL_ERROR - queue 'a' timeout", consume);
        assert!(may_have_caused(&named, consume, "a"));
        assert!(!may_have_caused(&named, consume, "b") && !may_have_caused(&named, get, "a"));
        let quoting = closed(
            541,
            "INTERNAL_ERROR - queue 'queue 'b' or queue 'a...",
            consume,
        );
        assert!(
            may_have_caused(&quoting, consume, "queue 'b' or queue 'abc")
                && !may_have_caused(&quoting, consume, "a")
        );
        let crash = closed(541, "INTERNAL_ERROR", MethodId::default());
        assert!(may_have_caused(&crash, get, "b"));
        assert!(!may_have_caused(
            &closed(320, "shutdown", consume),
            consume,
            "a"
        ));
    }
}
