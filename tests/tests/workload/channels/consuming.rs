//! The steps that start, read and end consumers.

use std::time::Duration;

use amqp_client::error::UsageError;
use amqp_client::{Consume, Consumer, Error, StreamOffset};
use amqp_tests::Version;
use futures_util::FutureExt as _;
use tokio::time::timeout;

use super::actor::usage_error;
use super::session::{Mode, Session};
use super::steps::Step;
use crate::ledger::Id;
use crate::operator::IDLE;
use crate::queues::{Kind, Queue, Usage};
use crate::verdict::ensure;

/// More acks than a channel sends to a quorum queue before it holds them back.
const BACKLOG: usize = 60;

/// A consumer, and what it must get.
pub(super) struct Reader {
    consumer: Consumer,
    queue: Queue,
    has_acks: bool,
    /// The offset of the next delivery from a stream, if it is known.
    next_offset: Option<i64>,
}

impl<M: Mode> Session<'_, M> {
    pub(super) async fn consume(&mut self) -> Result<(), Error> {
        let queue = self.actor.pick_queue();
        let tag = self.actor.rng.choice(["", "", "a", "b"]).unwrap();
        self.start(queue, tag).await
    }

    /// Replaces a consumer at once with one that has the same queue and tag.
    pub(super) async fn restart(&mut self) -> Result<(), Error> {
        let Some(Reader {
            mut consumer,
            queue,
            ..
        }) = self.take_reader(|_| true)
        else {
            return Ok(());
        };
        let tag = consumer.tag().to_string_lossy().into_owned();
        self.ack_all()?;
        self.actor.may_drop(consumer.cancel()).await?;
        drop(consumer);
        self.start(queue, if tag.starts_with("amq.") { "" } else { &tag })
            .await
    }

    async fn start(&mut self, queue: Queue, tag: &str) -> Result<(), Error> {
        // `catch_up` needs the only consumer of a private queue.
        self.readers
            .retain(|reader| reader.queue != queue || queue.usage != Usage::Private);
        // On 3.10, a tag that comes back to a quorum queue can crash the channel. After our
        // channel.close nothing reports that crash, and no close-ok comes (fact 63).
        let is_repeated = !self.tags.insert((queue.clone(), tag.to_owned()));
        let may_crash = (self.seed.version, queue.kind) == (Version::V3_10, Kind::Quorum);
        let tag = if is_repeated && may_crash { "" } else { tag };
        let rng = &mut self.actor.rng;
        let mut consume = Consume::new(&queue.name)
            .tag(tag)
            .prefetch(rng.choice([1, 5, 50, 200]).unwrap());
        let (mut has_acks, mut next_offset) = (true, None);
        if queue.kind == Kind::Stream {
            self.has_read_stream = true;
            (consume, next_offset) = match rng.u8(..4) {
                // Without an offset, the client cannot know in time that it must refuse a recover.
                0 if !self.actor.mix.steps.contains(&Step::Recover) => (consume, None),
                0 => (consume.stream_offset(StreamOffset::Next), None),
                1 => (consume.stream_offset(StreamOffset::Last), None),
                _ => (consume.stream_offset(StreamOffset::First), Some(0)),
            };
        } else if queue.usage == Usage::Disposable && rng.bool() {
            self.seed.ledger.excuse(&queue);
            (consume, has_acks) = (consume.no_ack(), false);
        }
        let started = match !tag.is_empty() && rng.u8(..3) == 0 {
            true => self
                .channel
                .no_wait()
                .consume(consume)
                .map(Some)
                .map_err(Error::from),
            false => self.actor.may_drop(self.channel.consume(consume)).await,
        };
        match started {
            Ok(Some(consumer)) => self.readers.push(Reader {
                consumer,
                queue,
                has_acks,
                next_offset,
            }),
            Ok(None) => {}
            Err(error) => match usage_error(&error) {
                Some(UsageError::ConsumerTagInUse(_)) => {}
                _ => return Err(error),
            },
        }
        Ok(())
    }

    /// Reads what comes soon, and acks it or keeps it.
    pub(super) async fn read(&mut self) -> Result<(), Error> {
        let Some(mut reader) = self.take_reader(|_| true) else {
            return Ok(());
        };
        for _ in 0..self.actor.rng.choice([1, 5, 50]).unwrap() {
            match timeout(Duration::from_millis(2), self.next(&mut reader)).await {
                Ok(Ok(Some(_))) => {}
                Ok(Ok(None)) => {
                    return ensure(reader.queue.usage == Usage::Disposable, || {
                        format!("a consumer of {} has ended", reader.queue.name)
                    });
                }
                Ok(Err(error)) => return Err(error),
                Err(_) => break,
            }
        }
        self.readers.push(reader);
        match self.actor.rng.bool() {
            true => self.ack_all(),
            false => Ok(()),
        }
    }

    /// Publishes a message that no other consumer can take away, and reads towards it. A stalled
    /// consumer makes this hang.
    pub(super) async fn catch_up(&mut self) -> Result<(), Error> {
        let Some(mut reader) = self.take_reader(|reader| match reader.queue.usage {
            Usage::Private => true,
            Usage::Kept => reader.next_offset.is_some(),
            Usage::Disposable => false,
        }) else {
            return Ok(());
        };
        let (last, message) = self.message(&reader.queue, 16);
        let sent = self
            .channel
            .publish("", &reader.queue.name, message)
            .await?;
        self.track(&reader.queue, last, sent);
        let mut waits = 0;
        while waits < 5 {
            let mut next = self.next(&mut reader).now_or_never();
            if next.is_none() {
                waits += 1;
                self.ack_all()?;
                self.commit().await?;
                next = Some(self.next(&mut reader).await);
            }
            let id = next.transpose()?.flatten();
            if id.ok_or_else(|| Error::other("the consumer has ended"))? == last {
                break;
            }
        }
        self.readers.push(reader);
        Ok(())
    }

    pub(super) async fn cancel(&mut self) -> Result<(), Error> {
        match self.take_reader(|_| true) {
            Some(reader) => self.read_to_end(reader).await,
            None => Ok(()),
        }
    }

    pub(super) async fn cancel_during_delete(&mut self) -> Result<(), Error> {
        let Some(reader) = self.take_reader(|reader| reader.queue.usage == Usage::Disposable)
        else {
            return Ok(());
        };
        let (seed, queue) = (self.seed.clone(), reader.queue.clone());
        let cancel = async {
            for _ in 0..self.actor.rng.choice([0, 50]).unwrap() {
                let (_, message) = self.message(&queue, 16);
                let sent = self.channel.publish("", &queue.name, message).await?;
                self.forget(sent);
            }
            self.actor.pause().await;
            self.read_to_end(reader).await
        };
        let (replaced, cancelled) = tokio::join!(seed.operator.replace(&queue), cancel);
        replaced.and(cancelled)
    }

    /// Stops as a service does: cancels a busy consumer, finishes its backlog, and then cancels an
    /// idle consumer of another queue, whose reply proves nothing about those acks.
    pub(super) async fn wind_down(&mut self) -> Result<(), Error> {
        // Redeliveries would show the client that it is a quorum queue, and so make it careful.
        let queue = Queue::private(Kind::Quorum);
        self.seed.operator.declare(&queue).await?;
        let mut idle = self.channel.consume(Consume::new(IDLE)).await?;
        for _ in 0..BACKLOG {
            let (id, message) = self.message(&queue, 16);
            let sent = self.channel.publish("", &queue.name, message).await?;
            self.track(&queue, id, sent);
        }
        self.commit().await?;
        let consume = Consume::new(&queue.name).prefetch(200);
        let mut busy = Reader {
            consumer: self.channel.consume(consume).await?,
            queue,
            has_acks: true,
            next_offset: None,
        };
        for _ in 0..BACKLOG {
            let next = self.next(&mut busy).await?;
            ensure(next.is_some(), || "the consumer has ended".into())?;
        }
        self.read_to_end(busy).await?;
        self.ack_singly()?;
        self.commit().await?;
        idle.cancel().await
    }

    async fn read_to_end(&mut self, mut reader: Reader) -> Result<(), Error> {
        match self.actor.rng.u8(..4) {
            0 => reader.consumer.cancel_no_wait()?,
            _ => _ = self.actor.may_drop(reader.consumer.cancel()).await?,
        }
        while self.next(&mut reader).await?.is_some() {}
        Ok(())
    }

    pub(super) async fn get(&mut self) -> Result<(), Error> {
        let queue = self.actor.pick_queue();
        if queue.allows_get()
            && let Some(Some(got)) = self.actor.may_drop(self.channel.get(&queue.name)).await?
        {
            let id = self.seed.ledger.deliver(&queue, &got.delivery)?;
            self.deliveries.hold(id, queue.kind, &got.delivery);
        }
        Ok(())
    }

    /// Checks the next delivery, and holds it until a step settles it.
    async fn next(&mut self, reader: &mut Reader) -> Result<Option<Id>, Error> {
        let Some(delivery) = reader.consumer.next().await.transpose()? else {
            return Ok(None);
        };
        let id = self.seed.ledger.deliver(&reader.queue, &delivery)?;
        if reader.queue.kind == Kind::Stream {
            let offset = delivery
                .header("x-stream-offset")
                .unwrap()
                .as_i64()
                .unwrap();
            let expected = reader.next_offset.replace(offset + 1).unwrap_or(offset);
            ensure(offset == expected, || {
                format!("{:?} got offset {offset}, not {expected}", reader.consumer)
            })?;
        }
        if reader.has_acks {
            self.deliveries.hold(id, reader.queue.kind, &delivery);
        }
        Ok(Some(id))
    }

    /// Removes a random one of the readers that fit.
    pub(super) fn take_reader(&mut self, fits: impl Fn(&Reader) -> bool) -> Option<Reader> {
        self.actor.rng.shuffle(&mut self.readers);
        let index = self.readers.iter().position(fits)?;
        Some(self.readers.swap_remove(index))
    }
}
