//! The steps that receive and settle messages.

use std::collections::BTreeMap;
use std::time::Duration;

use amqp_codec::{Table, table};
use tokio::time::{Instant, sleep};

use super::channel::Mode;
use super::{A_MESSAGE, Application, FIRST_CONSUMER, MESSAGES_MAX, Name, REPLY_TO, Seen, list};
use crate::difference::describe::{self, Details};
use crate::difference::kind::Class;
use crate::upgrade::argument::Argument;
use crate::upgrade::rules::QueueType;
use crate::upgrade::step::{Consumer, FAILURES_MAX, SHORT_TTL, Way};
use crate::wire::event::SILENCE;
use crate::wire::failure::Failure;
use crate::wire::shorthand::{method, short};

const RETRIES: u32 = 3;
/// A node can be told to put these on each message.
const STAMPS: [&str; 3] = ["timestamp", "timestamp_in_ms", "x-routed-by"];
/// The pause before a queue is asked again.
const AGAIN: Duration = Duration::from_millis(20);

/// How a message gets into the queue in which it waits for its retry.
#[derive(Clone, Copy)]
pub(super) enum Retry {
    ByRejecting,
    ByCopying,
}

impl Application {
    pub(super) async fn consume(&mut self, consumer: Consumer) -> Seen {
        let mut arguments = Table::EMPTY;
        if self.shape.is(QueueType::Stream) {
            arguments.insert("x-stream-offset", "first")?;
        }
        match consumer {
            Consumer::Ordinary | Consumer::WithoutAcks => {}
            Consumer::Priority(priority) => arguments.insert("x-priority", priority)?,
            Consumer::Timeout(millis) => arguments.insert("x-consumer-timeout", millis)?,
            Consumer::Offset(offset) => arguments.insert("x-stream-offset", offset.on_wire())?,
        }

        let consumer_tag = short(&char::from(b'A' + self.consumers).to_string());
        self.consumers += 1;
        let queue = self.queue.clone();
        let no_ack = matches!(consumer, Consumer::WithoutAcks);
        self.call(method!(basic::Consume {
            queue,
            consumer_tag,
            no_ack,
            arguments
        }))
        .await
    }

    pub(super) async fn consume_replies(&mut self) -> Seen {
        let consume = method!(basic::Consume {
            queue: REPLY_TO,
            consumer_tag: FIRST_CONSUMER,
            no_ack: true
        });
        self.call(consume).await
    }

    pub(super) async fn cancel(&mut self) -> Seen {
        let consumer_tag = FIRST_CONSUMER;
        self.call(method!(basic::Cancel { consumer_tag })).await
    }

    /// Holds the next message, and returns its name.
    pub(super) async fn receive(&mut self) -> Seen {
        let timeout = self.connection()?.patience();
        self.has_delivery_within(timeout).await?;
        let message = self.inbox.pop_front();
        let message = message.ok_or_else(|| Failure::new(A_MESSAGE, SILENCE))?;

        self.held.push(message.method.delivery_tag);
        self.last = message;
        Ok(describe::body(&self.last.body))
    }

    pub(super) async fn get(&mut self) -> Seen {
        let queue = self.queue.clone();
        self.call(method!(basic::Get { queue })).await?;
        self.receive().await
    }

    pub(super) fn inspect(&self) -> Details {
        let last = &self.last;
        let mut details = describe::content(&last.properties);
        let mut add = |name: &str, value| details.insert((Class::Delivery, name.to_owned()), value);
        add("redelivered", last.method.redelivered.to_string());
        add("exchange", format!("{:?}", last.method.exchange));
        add("routing-key", format!("{:?}", last.method.routing_key));

        details.retain(|(_, name), _| !STAMPS.contains(&name.as_str()));
        for value in details.values_mut() {
            *value = value.replace(&self.prefix, "");
        }
        details
    }

    pub(super) async fn work(&mut self, count: usize) -> Seen {
        let mut names = Vec::new();
        for _ in 0..count {
            names.push(self.receive().await?);
            self.settle(Way::Ack).await?;
        }
        Ok(format!("the consumer gets {}", names.join(", ")))
    }

    pub(super) async fn collect(&mut self) -> Seen {
        let mut shares = BTreeMap::<Name, Vec<String>>::new();
        while self.held.len() < MESSAGES_MAX.into() && self.has_more().await? {
            let tag = self.inbox[0].method.consumer_tag.clone();
            let message = self.receive().await?;
            shares.entry(tag).or_default().push(message);
        }

        let shares = shares
            .iter()
            .map(|(tag, messages)| format!("consumer {tag} gets {}", messages.join(" ")));
        Ok(list(&Vec::from_iter(shares), "no delivery"))
    }

    /// What the queue sends before its first answer reaches the application before the second.
    async fn has_more(&mut self) -> Result<bool, Failure> {
        if self.inbox.is_empty() {
            self.ask().await?;
            self.ask().await?;
        }
        self.has_delivery_within(self.quiet).await
    }

    pub(super) async fn settle(&mut self, way: Way) -> Seen {
        let multiple = self.held.len() > 1;
        let delivery_tag = self.held.drain(..).max().unwrap_or_default();
        let settlement = match way {
            Way::Ack => method!(basic::Ack { delivery_tag }),
            Way::Discard => method!(basic::Reject { delivery_tag }),
            Way::Reject => method! { basic::Reject { delivery_tag, requeue: true } },
            Way::Nack => method! { basic::Nack { delivery_tag, multiple, requeue: true } },
            Way::Recover => return self.call(method!(basic::Recover { requeue: true })).await,
            Way::Close => {
                self.reopen(Mode::Confirms).await?;
                return self.consume(Consumer::Ordinary).await;
            }
        };
        self.send(settlement).await
    }

    pub(super) async fn keep_failing(&mut self, way: Way) -> Seen {
        let limit = self.shape.arguments.get(&Argument::DeliveryLimit);
        let limit = limit.map(|limit| format!(", at the copy's limit of {limit}"));
        for deliveries in 1..=FAILURES_MAX {
            self.receive().await?;
            self.settle(way).await?;
            if !self.has_delivery_within(self.quiet).await? {
                // A quorum queue applies a settlement later, but before it takes another consumer.
                self.consume(Consumer::Ordinary).await?;
            }

            if !self.has_more().await? {
                self.dead_letters().await?;
                let end = self.held.first().map_or("dropped", |_| "dead-lettered");
                let limit = limit.unwrap_or_default();
                return Ok(format!("{end} after {deliveries} deliveries{limit}"));
            }
        }
        Ok(format!("delivered more than {FAILURES_MAX} times"))
    }

    pub(super) async fn retry(&mut self, retry: Retry) -> Seen {
        let arguments = table! {
            "x-message-ttl" => SHORT_TTL,
            "x-dead-letter-exchange" => "",
            "x-dead-letter-routing-key" => self.queue.clone(),
        };
        self.declare_helper(self.name("retries"), arguments).await?;

        for _ in 0..RETRIES {
            self.receive().await?;
            match retry {
                Retry::ByRejecting => self.settle(Way::Discard).await?,
                Retry::ByCopying => {
                    self.last.method.routing_key = self.name("retries");
                    self.publish(&self.last.clone()).await?;
                    self.settle(Way::Ack).await?
                }
            };
        }
        self.receive().await
    }

    /// They are read with basic.get, because a consumer would make `redelivered` depend on timing.
    pub(super) async fn dead_letters(&mut self) -> Seen {
        let deadline = Instant::now() + self.connection()?.patience();
        let mut names = Vec::new();
        while self.shape.has(Argument::DeadLetterExchange) && names.len() < MESSAGES_MAX.into() {
            let queue = self.name("dead-letters");
            self.call(method!(basic::Get { queue })).await?;
            match self.inbox.len() {
                0 if self.held.len() >= self.taken || Instant::now() >= deadline => break,
                0 => sleep(AGAIN).await,
                _ => names.push(self.receive().await?),
            }
        }
        Ok(format!("dead letters: {}", list(&names, "none")))
    }
}
