use std::sync::Arc;
use std::time::Instant;

use amqp_codec::basic::Properties;
use amqp_codec::server::Message;
use amqp_codec::{ShortStr, queue};
use bytes::Bytes;

use super::access::Access;
use super::host::{Client, ConnectionId, Counts, QueueId, Sender, VirtualHost};
use super::link::{Host, Remote};
use super::refusal::Refusal;
use super::server::Shared;
use super::sync::PATIENCE;

/// A queue of a [`Broker`](super::Broker), for a test that looks into it or fills it.
#[derive(Debug, Clone)]
pub struct Queue {
    broker: Arc<Shared>,
    host: String,
    name: String,
}

/// The messages that [`Queue::wait_for`] waited for did not come.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{arrived} of {expected} messages came into the queue '{queue}' within {PATIENCE:?}")]
pub struct NotArrived {
    /// The queue.
    pub queue: String,
    /// How many messages had come.
    pub arrived: u64,
    /// How many messages were waited for.
    pub expected: u64,
}

/// The queue still had messages at the end of [`Queue::wait_until_empty`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the queue '{queue}' still has {ready} messages that are ready and {unacked} that are not acknowledged, after {PATIENCE:?}"
)]
pub struct NotEmpty {
    /// The queue.
    pub queue: String,
    /// How many messages are ready for delivery.
    pub ready: usize,
    /// How many messages were delivered and are not acknowledged.
    pub unacked: usize,
}

impl Queue {
    pub(super) fn new(broker: Arc<Shared>, host: &str, name: &str) -> Self {
        Self {
            broker,
            host: host.to_owned(),
            name: name.to_owned(),
        }
    }

    /// Declares the queue, durable and without arguments, unless it exists. Returns whether it exists now: an empty name, a
    /// name that begins with `amq.` and a virtual host that the broker does not have are refused.
    pub fn declare(&self) -> bool {
        let durable = queue::Declare {
            durable: true,
            ..Default::default()
        };
        self.exists() || self.declare_with(durable).is_ok()
    }

    /// Declares the queue with these settings, like a client. A service that declares it with others gets an error, 406.
    /// The name in `declare` is ignored.
    ///
    /// ```
    /// use amqp_codec::{queue::Declare, table};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let broker = amqp_broker::Broker::start().await?;
    /// broker.queue("orders").declare_with(Declare {
    ///     durable: true,
    ///     arguments: table! { "x-max-length" => 100, "x-overflow" => "reject-publish" },
    ///     ..Default::default()
    /// })?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The broker refuses the name or the settings, the queue exists with others, or there is no such virtual host.
    pub fn declare_with(&self, declare: queue::Declare<'_>) -> Result<(), Refusal> {
        let name = ShortStr::try_from(self.name.as_str());
        let queue = name.map_err(|error| Refusal::precondition(error.to_string()))?;
        if queue.is_empty() {
            // The broker would choose a name, which this value does not learn.
            return Err(Refusal::precondition("the name of the queue is empty"));
        }
        let declare = queue::Declare { queue, ..declare };
        self.change(|host, now| host.queue_declare(&test(), &declare, now))
            .unwrap_or_else(|| Err(Refusal::no_host(&self.host)))
            .map(drop)
    }

    /// Deletes the queue with its messages, and cancels its consumers. Returns whether it existed.
    pub fn delete(&self) -> bool {
        self.if_it_exists(|host, id, _| host.delete(id))
    }

    /// Removes the messages that are ready for delivery. Returns how many.
    pub fn purge(&self) -> usize {
        let purged = self.change(|host, now| {
            let id = host.queue_id(self.name.as_bytes());
            id.map_or(0, |id| host.purge(id, now))
        });
        purged.unwrap_or(0)
    }

    /// Makes the queue unavailable until [`make_available`](Self::make_available). Returns whether it exists. It keeps its
    /// messages, and new ones are nacked. What else clients see depends on its type:
    ///
    /// | type | as if | consumers | methods |
    /// |---|---|---|---|
    /// | classic | its node were down | are cancelled | get 404, also queue.declare |
    /// | quorum | it had no majority | get nothing | basic.consume, basic.get and queue.purge close the connection with 541 |
    /// | stream | it had no replica here | get nothing | basic.consume gets 406 |
    pub fn make_unavailable(&self) -> bool {
        self.if_it_exists(VirtualHost::make_unavailable)
    }

    /// Ends [`make_unavailable`](Self::make_unavailable). Returns whether the queue exists.
    pub fn make_available(&self) -> bool {
        self.if_it_exists(VirtualHost::make_available)
    }

    fn if_it_exists(&self, act: impl FnOnce(&mut VirtualHost<Remote>, QueueId, Instant)) -> bool {
        let acted = self.change(|host, now| {
            host.queue_id(self.name.as_bytes())
                .map(|id| act(host, id, now))
        });
        acted.flatten().is_some()
    }

    /// Puts a message with this body and no properties into the queue. Returns whether the queue exists and accepted
    /// the message.
    pub fn put(&self, body: impl Into<Bytes>) -> bool {
        let Ok(key) = ShortStr::try_from(self.name.as_str()) else {
            return false;
        };
        let message = Message::new(&ShortStr::EMPTY, &key, &Properties::EMPTY, body.into());
        self.put_message(message)
    }

    /// Puts a copy of a message into the queue. Returns whether the queue exists and accepted the message.
    pub fn put_message(&self, message: Message) -> bool {
        // The broker drops messages while it is locked. The end of the test's own body may run code that uses the broker.
        let message = Message::new(
            &message.exchange(),
            &message.routing_key(),
            &message.properties(),
            Bytes::copy_from_slice(message.body()),
        );
        let taken = self.change(|host, now| {
            let id = host.queue_id(self.name.as_bytes());
            let route = id.and_then(|id| host.address(id, message).ok());
            route.is_some_and(|route| host.put(&route, Sender::Patient, now) == 0)
        });
        taken == Some(true)
    }

    /// The messages that are ready for delivery, the next one first. They stay in the queue. Of a stream, all that it has.
    pub fn messages(&self) -> Vec<Message> {
        let Some(host) = self.host() else {
            return Vec::new();
        };
        host.look(|host| {
            let id = host.queue_id(self.name.as_bytes());
            id.map(|id| host.messages(id)).unwrap_or_default()
        })
    }

    /// Waits until this many messages have come into the queue since it was declared, whether they were consumed or not.
    /// Returns those that are ready for delivery. The queue need not exist yet.
    ///
    /// # Errors
    /// The messages did not come within ten seconds.
    pub async fn wait_for(&self, messages: u64) -> Result<Vec<Message>, NotArrived> {
        let arrived = || self.counts().map_or(0, |counts| counts.arrived);
        match self.wait_until(|| arrived() >= messages).await {
            true => Ok(self.messages()),
            false => Err(NotArrived {
                queue: self.name.clone(),
                arrived: arrived(),
                expected: messages,
            }),
        }
    }

    /// Waits until the queue has no message, and consumers have acknowledged all that they got. A queue that does not exist
    /// is empty. Call [`wait_for`](Self::wait_for) before if the messages are still on their way.
    ///
    /// # Errors
    /// The queue was not empty within ten seconds.
    pub async fn wait_until_empty(&self) -> Result<(), NotEmpty> {
        let is_empty = || (self.ready(), self.unacked()) == (0, 0);
        match self.wait_until(is_empty).await {
            true => Ok(()),
            false => Err(NotEmpty {
                queue: self.name.clone(),
                ready: self.ready(),
                unacked: self.unacked(),
            }),
        }
    }

    /// Waits until a condition on the queue holds. Returns false if it does not in time.
    async fn wait_until(&self, holds: impl Fn() -> bool) -> bool {
        let waiting = async {
            let Some(host) = self.host() else {
                return std::future::pending().await;
            };
            loop {
                let mut changed = std::pin::pin!(host.changed.notified());
                // Before the check, so that no change is missed.
                changed.as_mut().enable();
                if holds() {
                    return;
                }
                changed.await;
            }
        };
        tokio::time::timeout(PATIENCE, waiting).await.is_ok()
    }

    /// How many messages are ready for delivery.
    pub fn ready(&self) -> usize {
        self.counts().map_or(0, |counts| counts.ready)
    }

    /// How many messages were delivered and are not acknowledged.
    pub fn unacked(&self) -> usize {
        self.counts().map_or(0, |counts| counts.unacked)
    }

    /// How many consumers the queue has.
    pub fn consumers(&self) -> usize {
        self.counts().map_or(0, |counts| counts.consumers)
    }

    /// Whether the queue exists.
    pub fn exists(&self) -> bool {
        self.counts().is_some()
    }

    fn counts(&self) -> Option<Counts> {
        self.host()?.look(|host| {
            let id = host.queue_id(self.name.as_bytes())?;
            host.counts(id)
        })
    }

    fn host(&self) -> Option<&Host> {
        self.broker.hosts.get(&self.host).map(|host| &**host)
    }

    /// Changes the virtual host, if the broker has it.
    fn change<R>(&self, act: impl FnOnce(&mut VirtualHost<Remote>, Instant) -> R) -> Option<R> {
        let result = self.host()?.with(act);
        self.broker.look_at_memory();
        Some(result)
    }
}

/// The test as a client with all rights.
pub(super) fn test() -> Client {
    Client::new(ConnectionId::NONE, Access::everything())
}
