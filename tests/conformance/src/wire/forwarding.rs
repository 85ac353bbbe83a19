//! Keeps an operator's policy from forwarding test messages to the operator's queues.
//!
//! No client can see such a policy without sending a message through it. But on RabbitMQ an argument
//! overrides a policy, and an exchange that does not exist has the same effect as none. So each
//! declaration gets such an argument on its way out, whichever check or generator has made it.

use std::cell::Cell;

use amqp_codec::frame::FRAME_MIN_SIZE;
use amqp_codec::{Frame, Limits, Method, RawFrame, Table, connection};

/// What the name of the missing exchange ends with.
const NOWHERE: &str = "nowhere";
const DEAD_LETTER_EXCHANGE: &str = "x-dead-letter-exchange";
const DEAD_LETTER_KEY: &str = "x-dead-letter-routing-key";
const DEAD_LETTER_STRATEGY: &str = "x-dead-letter-strategy";
const ALTERNATE_EXCHANGE: &str = "alternate-exchange";

/// Changes nothing until the broker has said that it is RabbitMQ.
#[derive(Debug)]
pub(crate) struct Overrides {
    /// The exchange that nobody declares.
    nowhere: String,
    is_rabbitmq: Cell<bool>,
}

impl Overrides {
    /// The user must have the right to write to names that begin with `prefix`.
    pub(crate) fn new(prefix: &str) -> Self {
        Self {
            nowhere: format!("{prefix}{NOWHERE}"),
            is_rabbitmq: Cell::new(false),
        }
    }

    pub(crate) fn greeted(&self, start: &connection::Start<'_>) {
        self.is_rabbitmq.set(is_rabbitmq(start));
    }

    /// These bytes, with the arguments in each declaration. What is no frame stays as it is.
    pub(crate) fn apply(&self, mut bytes: &[u8]) -> Vec<u8> {
        let mut output = Vec::with_capacity(bytes.len());
        while self.is_rabbitmq.get()
            && let Ok(Some((raw, len))) = RawFrame::parse(bytes, &Limits::UNLIMITED)
        {
            let (frame, rest) = bytes.split_at(len);
            output.extend_from_slice(self.overridden(&raw).as_deref().unwrap_or(frame));
            bytes = rest;
        }
        output.extend_from_slice(bytes);
        output
    }

    /// `None` leaves the frame alone, as when a check is about its size or its malformed content.
    fn overridden(&self, raw: &RawFrame<'_>) -> Option<Vec<u8>> {
        let mut frame = raw.decode(&Limits::default()).ok()?;
        let Frame::Method { method, .. } = &mut frame else {
            return None;
        };
        match method {
            Method::QueueDeclare(declare) if !declare.passive => {
                self.override_dead_letters(&mut declare.arguments)?;
            }
            Method::ExchangeDeclare(declare) if !declare.passive => {
                let name = declare.exchange.as_bytes();
                let is_predeclared = name.is_empty() || name.starts_with(b"amq.");
                let arguments = &mut declare.arguments;
                if is_predeclared || arguments.contains_key(ALTERNATE_EXCHANGE) {
                    return None;
                }
                arguments.insert(ALTERNATE_EXCHANGE, &*self.nowhere).ok()?;
            }
            _ => return None,
        }

        let mut bytes = Vec::new();
        frame.encode(&mut bytes).ok()?;
        (bytes.len() <= FRAME_MIN_SIZE as usize).then_some(bytes)
    }

    fn override_dead_letters(&self, arguments: &mut Table<'_>) -> Option<()> {
        // A stream has no dead letters. A key without an exchange is refused, and must stay so.
        if arguments.get_str("x-queue-type") == Some("stream")
            || arguments.contains_key(DEAD_LETTER_EXCHANGE)
            || arguments.contains_key(DEAD_LETTER_KEY)
        {
            return None;
        }

        // Without an exchange this strategy has no effect. With a missing one, dead letters stay.
        if arguments.get_str(DEAD_LETTER_STRATEGY) == Some("at-least-once") {
            arguments.remove(DEAD_LETTER_STRATEGY);
            arguments
                .insert(DEAD_LETTER_STRATEGY, "at-most-once")
                .ok()?;
        }
        arguments.insert(DEAD_LETTER_EXCHANGE, &*self.nowhere).ok()
    }
}

pub(crate) fn is_rabbitmq(start: &connection::Start<'_>) -> bool {
    start.server_properties.get_str("product") == Some("RabbitMQ")
}

/// Whether RabbitMQ quotes an override, as it does if a second declaration has other arguments.
pub(crate) fn is_quoted_in(reply_text: &str) -> bool {
    let is_about_strategy = reply_text.contains(&format!("arg '{DEAD_LETTER_STRATEGY}'"));
    reply_text.contains(&format!(".{NOWHERE}'"))
        || is_about_strategy && reply_text.contains("'at-most-once'")
}
