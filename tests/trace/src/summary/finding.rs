//! Which events of an observer get a line, and what it says.

use std::time::Duration;

use amqp_capture::Role;
use amqp_codec::observer::{Delivery, DeliveryState, Event, Message, Publish, PublishState, Side};

use crate::line::Line;
use crate::{Described, event};

/// A line of the summary. For a message, all but `what` is as in the line of its method frame.
#[derive(Debug)]
pub(super) struct Finding {
    pub(super) time: Duration,
    pub(super) connection: u64,
    pub(super) from: Role,
    pub(super) channel: u16,
    pub(super) what: Described,
}

impl Finding {
    pub(super) fn line(&self) -> Line<'_> {
        Line {
            time: self.time,
            connection: self.connection,
            sender: event::sender(self.from),
            channel: self.channel,
            frame: &self.what,
        }
    }
}

/// Where and when an observer reports something.
#[derive(Debug, Clone, Copy)]
pub(super) struct Moment {
    pub(super) connection: u64,
    pub(super) time: Duration,
    pub(super) after_gap: bool,
    /// The summary ends before the connection does, so what is open may yet be answered.
    pub(super) is_provisional: bool,
}

impl Moment {
    pub(super) fn finding(self, event: &Event) -> Option<Finding> {
        Some(match event {
            Event::PublishEnded(publish) => self.publish(self.publish_name(publish)?, publish),
            Event::DeliveryEnded(delivery) => {
                self.delivery(self.delivery_name(delivery)?, delivery)
            }
            Event::Returned(returned) => {
                let what = Described::named("returned")
                    .with("number", returned.number)
                    .with("reply_code", returned.reply_code.0);
                self.message(Side::Server, &returned.message, what)
            }
            Event::UnmatchedNack {
                channel,
                number,
                multiple,
                ..
            } => {
                let what = Described::named("unmatched-nack")
                    .with("number", *number)
                    .with("multiple", multiple.then_some(true));
                self.now(Side::Server, *channel, what)
            }
            Event::Closed(close) => {
                let name: &str = match close.channel {
                    0 => "connection-closed",
                    _ => "channel-closed",
                };
                let what = Described::named(name)
                    .with("reply_code", close.reply_code.0)
                    .with_string("reply_text", &close.reply_text)
                    .with("method", close.method.map(|method| method.to_string()));
                self.now(close.side, close.channel, what)
            }
            Event::InDoubt {
                channel,
                publishes,
                settlements,
                ..
            } => {
                let what = Described::named("in-doubt")
                    .with("publishes", *publishes)
                    .with("settlements", *settlements);
                self.now(Side::Client, *channel, what)
            }
            Event::Broken(breach) => {
                let text = format!("the {} {}", event::sender(role(breach.side)), breach.rule);
                let what = Described::event("broken-rule", "text", &text);
                self.now(breach.side, breach.channel, what)
            }
            _ => return None,
        })
    }

    fn publish_name(self, publish: &Publish) -> Option<&'static str> {
        use PublishState::{Nacked, Uncommitted, Unconfirmed, Unknown};
        match publish.state {
            Unconfirmed | Uncommitted if self.is_provisional => Some("pending-publish"),
            Unconfirmed => Some("unconfirmed"),
            Uncommitted => Some("uncommitted"),
            Nacked => Some("nacked"),
            // After a gap, this is the state of every message on the older channels.
            Unknown if !self.after_gap || publish.number.is_some() => Some("unknown-publish"),
            _ => None,
        }
    }

    fn delivery_name(self, delivery: &Delivery) -> Option<&'static str> {
        use DeliveryState::{Discarded, Unknown, Unsettled};
        match delivery.state {
            Unsettled if self.is_provisional => Some("pending-delivery"),
            Unsettled => Some("unsettled"),
            Discarded => Some("discarded"),
            Unknown if !self.after_gap || delivery.queue.is_some() => Some("unknown-delivery"),
            _ => None,
        }
    }

    pub(super) fn publish(self, name: &str, publish: &Publish) -> Finding {
        let what = Described::named(name)
            .with("number", publish.number)
            .with("after_ms", millis(self.age(&publish.message)));
        self.message(Side::Client, &publish.message, what)
    }

    fn delivery(self, name: &str, delivery: &Delivery) -> Finding {
        let what = Described::named(name)
            .with("delivery_tag", delivery.tag)
            .with("after_ms", millis(self.age(&delivery.message)))
            .with_string("queue", &delivery.queue)
            .with_string("consumer_tag", &delivery.consumer)
            .with("redelivered", delivery.redelivered.then_some(true));
        self.message(Side::Server, &delivery.message, what)
    }

    pub(super) fn age(self, message: &Message) -> Duration {
        self.time.saturating_sub(message.time)
    }

    fn message(self, side: Side, message: &Message, what: Described) -> Finding {
        // The size is also 0 if the header is missing.
        let size: Option<u64> = Some(message.body_size).filter(|&size| size > 0);
        let what: Described = what
            .with_string("exchange", &message.exchange)
            .with_string("routing_key", &message.routing_key)
            .with_string("message_id", &message.message_id)
            .with("body_size", size);
        Finding {
            time: message.time,
            ..self.now(side, message.channel, what)
        }
    }

    fn now(self, side: Side, channel: u16, what: Described) -> Finding {
        Finding {
            time: self.time,
            connection: self.connection,
            from: role(side),
            channel,
            what,
        }
    }
}

/// Milliseconds with three decimals.
pub(super) fn millis(time: Duration) -> f64 {
    time.as_micros() as f64 / 1000.0
}

fn role(side: Side) -> Role {
    match side {
        Side::Client => Role::Client,
        Side::Server => Role::Broker,
    }
}
