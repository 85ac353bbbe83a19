//! Tells a limit that the operator has set from a fault of the broker.
//!
//! RabbitMQ has no reply code for it: it uses 530 and 406, as for many mistakes of clients. Only
//! the text tells them apart.

use amqp_codec::{Method, ReplyCode, ShortStr};

use crate::output::escape;
use crate::wire::extension::SWITCHED_OFF;
use crate::wire::failure::Failure;

/// The broker's text as one line, if this method closes something because a limit is reached.
pub(crate) fn reached(method: &Method<'_>) -> Option<String> {
    let (code, text): (ReplyCode, &ShortStr<'_>) = match method {
        Method::ConnectionClose(close) => (close.reply_code, &close.reply_text),
        Method::ChannelClose(close) => (close.reply_code, &close.reply_text),
        _ => return None,
    };
    let text: String = text.to_string_lossy().into_owned();
    let is_refusal: bool = [ReplyCode::NOT_ALLOWED, ReplyCode::PRECONDITION_FAILED].contains(&code);
    (is_refusal && is_named_in(&text)).then(|| escape::line(&text))
}

/// The broker's text as one line, if this method refuses a message because of `max_message_size`.
///
/// Only a heavy check has this excuse. Waiting for room does not help, and to other checks and
/// commands the refusal is a result.
pub(crate) fn message_size(method: &Method<'_>) -> Option<String> {
    let Method::ChannelClose(close) = method else {
        return None;
    };
    let text = close.reply_text.to_string_lossy();
    let is_too_large = text.starts_with("PRECONDITION_FAILED - message size ");
    is_too_large.then(|| escape::line(&text))
}

/// A queue type that the operator has switched off, such as with `queue_types.quorum.enabled`.
#[derive(Debug, Clone)]
pub(crate) struct SwitchedOff {
    pub(crate) queue_type: &'static str,
    /// The broker's text as one line.
    text: String,
}

impl SwitchedOff {
    /// RabbitMQ refuses the declaration as an internal error, and blames a feature flag.
    pub(crate) fn by(method: &Method<'_>) -> Option<Self> {
        const CAUSE: &str = "': the corresponding feature flag is disabled";
        let Method::ConnectionClose(close) = method else {
            return None;
        };
        let text = close.reply_text.to_string_lossy();
        let names = text.strip_prefix("INTERNAL_ERROR - Cannot declare a queue ")?;
        let (_, rest) = names.split_once("' of type 'rabbit_")?;
        let (name, node) = rest.split_once("_queue' on node '")?;
        let queue_type = ["classic", "quorum", "stream"]
            .into_iter()
            .find(|known| *known == name)?;
        // A long name of the node cuts off the cause.
        (node.ends_with(CAUSE) || node.ends_with("...")).then(|| Self {
            queue_type,
            text: escape::line(&text),
        })
    }

    pub(crate) fn failure(&self) -> Failure {
        let expected = format!("a {} queue", self.queue_type);
        Failure::unimplemented(expected, SWITCHED_OFF).detail(&self.text)
    }
}

/// The broker's text, if the transcript of a generated conversation has such a close.
pub(crate) fn reached_in(transcript: &str) -> Option<&str> {
    transcript
        .lines()
        .filter(|line| line.trim_start().starts_with("server"))
        .filter_map(|line| line.split_once(" reply_text=\"")?.1.rsplit_once('"'))
        .map(|(text, _)| text)
        .find(|text| is_named_in(text))
}

/// Whether a text says that there are too many connections, channels, consumers, queues or
/// exchanges.
pub(crate) fn is_named_in(text: &str) -> bool {
    const AFTER_THE_NAMES: [&str; 3] = [
        ") is reached",
        "has reached the maximum allowed",
        "of consumers per channel",
    ];
    // Only the limits on queues and exchanges begin like this. A long name cuts off the rest.
    const BEFORE_THE_NAMES: &str = "PRECONDITION_FAILED - cannot declare ";
    let end: &str = text.rsplit('\'').next().unwrap_or(text);
    text.starts_with(BEFORE_THE_NAMES) || AFTER_THE_NAMES.iter().any(|words| end.contains(words))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_type_is_switched_off_even_if_the_cause_is_cut_off() {
        let queue = "INTERNAL_ERROR - Cannot declare a queue 'queue 'q' in vhost '/''";
        for (rest, expected) in [
            (
                "of type 'rabbit_stream_queue' on node 'rabbit@rabbitmq-serv...",
                Some("stream"),
            ),
            (
                "of type 'rabbit_stream_queue' on node 'rabbit@a': timeout",
                None,
            ),
            ("on node 'rabbit@rabbitmq-serv...", None),
        ] {
            let close = amqp_codec::connection::Close {
                reply_code: ReplyCode::INTERNAL_ERROR,
                reply_text: format!("{queue} {rest}").try_into().unwrap(),
                ..Default::default()
            };
            let switched_off = SwitchedOff::by(&close.into());
            assert_eq!(switched_off.map(|it| it.queue_type), expected, "{rest}");
        }
    }

    #[test]
    fn the_texts_of_rabbitmq() {
        for text in [
            "NOT_ALLOWED - access to vhost 'v' refused for user 'u': connection limit (10) is reached",
            "NOT_ALLOWED - connection refused: node connection limit (10) is reached",
            "NOT_ALLOWED - number of channels opened for user 'u' has reached the maximum allowed user limit of 200",
            "NOT_ALLOWED - number of channels opened on node 'rabbit@a' has reached the maximum allowed limit of 500",
            "NOT_ALLOWED - connection refused for user 'u': user connection limit (10) is reached",
            "PRECONDITION_FAILED - cannot declare queue 'q': queue limit in cluster (10) is reached",
            "PRECONDITION_FAILED - cannot declare exchange 'x' in vhost 'v': exchange limit of 10 is reached",
            "NOT_ALLOWED - reached maximum (10) of consumers per channel",
            "PRECONDITION_FAILED - cannot declare queue 'q': queue limit in vhost 'v' (10) is reached",
            "PRECONDITION_FAILED - cannot declare queue 'qqqqqqqq...",
        ] {
            assert!(is_named_in(text), "{text}");
        }
        for text in [
            "NOT_ALLOWED - vhost 'connection limit (1) is reached' not found",
            "NOT_ALLOWED - number of channels opened (1) has reached the negotiated channel_max (1)",
            "PRECONDITION_FAILED - inequivalent arg 'durable' for queue 'q' in vhost 'v'",
        ] {
            assert!(!is_named_in(text), "{text}");
        }
    }
}
