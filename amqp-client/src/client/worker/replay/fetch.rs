//! Fetches the messages of a replay, many with each round trip.
//!
//! A basic.get leaves the other consumers of a queue alone, and never asks for too many messages.
//! So [consumers](super::batch_consumer) take over only where basic.get is slow. Nothing tells the
//! size of a message before it comes, so the sizes of the last ones decide how many are under way.

use std::collections::VecDeque;
use std::future::ready;
use std::pin::Pin;
use std::task::Poll;

use amqp_codec::ShortStr;

use super::ROUND_BYTES;
use super::batch_consumer::BatchConsumer;
use crate::api::{Channel, Delivery, Got};
use crate::boxed::Boxed;
use crate::client::consume::saved_copy;
use crate::client::publish::deadline::poll_once;
use crate::error::{Error, ErrorKind};

/// The most gets that are under way. If large messages follow small ones, so many of them arrive.
const GETS_MAX: usize = 32;

/// The same for a consumer.
const BATCH_MAX: u16 = 256;
/// Fewer messages are not worth a consumer.
const BATCH_MIN: u16 = 4;

/// On a slow link, the replies to other calls wait behind the messages that are under way.
///
/// A larger message is a round of its own. If the broker refuses its copy, it confirms none that
/// went with it, and those would be sent twice.
const BYTES_UNDER_WAY: usize = 512 << 10;

/// A message, or the error for one that exceeds the client's own limit and stays with the broker.
pub(super) type Fetched = Result<Delivery, Error>;

pub(super) struct Fetcher<'c> {
    channel: &'c Channel,
    queue: ShortStr<'static>,
    pub(super) uses_consumers: bool,
    /// How many round trips the replay needs to settle a round. Fetching one may take as many.
    pub(super) trips_per_round: usize,
    gets: VecDeque<Boxed<'c, Result<Option<Got>, Error>>>,
    /// The messages that are here, but in no round yet.
    reserve: VecDeque<Fetched>,
    /// The messages of the last round that the replay has not taken yet.
    pub(super) arrived: VecDeque<Fetched>,
    /// The rounds grow from one message, so that an early failure touches few.
    round_len: usize,
    /// The size of the largest message in the last round.
    largest: usize,
    /// How many messages the queue had before the first get, once the broker has said that.
    pub(super) first_length: Option<u64>,
    /// How many messages were too large to receive.
    skipped: u64,
    /// How many messages the queue has probably left.
    remaining: usize,
    pub(super) has_found_empty: bool,
}

impl<'c> Fetcher<'c> {
    pub(super) fn new(channel: &'c Channel, queue: ShortStr<'static>) -> Self {
        Fetcher {
            channel,
            queue,
            uses_consumers: false,
            trips_per_round: 1,
            gets: VecDeque::new(),
            reserve: VecDeque::new(),
            arrived: VecDeque::new(),
            round_len: 1,
            largest: 0,
            first_length: None,
            skipped: 0,
            remaining: 0,
            has_found_empty: false,
        }
    }

    /// Waits for the messages of a round, and begins to ask for those of the next. Both together
    /// are at most `left`.
    pub(super) async fn fetch_round(&mut self, left: u64) -> Result<(), Error> {
        let left = usize::try_from(left).unwrap_or(usize::MAX);
        let largest_before = std::mem::take(&mut self.largest);
        let mut bytes = 0;
        while self.arrived.len() < self.round_len && bytes < ROUND_BYTES {
            let fitting = BYTES_UNDER_WAY / self.largest.max(largest_before).max(1);
            let wanted = left.saturating_sub(self.arrived.len() + self.reserve.len());
            self.replenish(fitting.max(1).min(wanted)).await?;

            let Some(next) = self.reserve.front() else {
                break;
            };
            let size = next.as_ref().map_or(0, |message| message.size());
            let goes_alone = size > BYTES_UNDER_WAY;
            self.largest = self.largest.max(size);
            if goes_alone && !self.arrived.is_empty() {
                break;
            }
            bytes += size;
            self.arrived.extend(self.reserve.pop_front());
            if goes_alone {
                break;
            }
        }
        self.round_len = (2 * self.arrived.len()).clamp(1, self.trips_per_round * GETS_MAX);
        Ok(())
    }

    /// Returns the messages that the replay has not taken. A requeue might drop one of them.
    pub(super) async fn take_rest(&mut self) -> Vec<Delivery> {
        // After an error, the close of the channel puts the message back.
        while self.receive_all().await.is_err() {}
        let all = self.arrived.drain(..).chain(self.reserve.drain(..));
        all.flatten().collect()
    }

    /// Waits until no get is under way.
    async fn receive_all(&mut self) -> Result<(), Error> {
        while !self.gets.is_empty() {
            let fetched = self.receive().await?;
            self.reserve.extend(fetched);
        }
        Ok(())
    }

    /// Asks for up to `count` messages. Leaves the reserve empty only if none is to come.
    async fn replenish(&mut self, count: usize) -> Result<(), Error> {
        if !self.reserve.is_empty() {
            return Ok(());
        }
        let batch = count.min(self.remaining).min(BATCH_MAX.into()) as u16;
        let takes_batch = self.uses_consumers && batch >= BATCH_MIN;
        if takes_batch && self.gets.is_empty() {
            return self.consume(batch).await;
        }

        if !takes_batch {
            let gets = count.min(self.round_len).min(GETS_MAX);
            self.send_gets(gets).await;
        }
        let fetched = self.receive().await?;
        self.reserve.extend(fetched);
        Ok(())
    }

    async fn consume(&mut self, count: u16) -> Result<(), Error> {
        let consumer = BatchConsumer::start(self.channel, &self.queue, count).await?;
        self.remaining = self.remaining.saturating_sub(count.into());
        let mut last = None;
        if !consumer.fill(self.channel).await {
            // The queue may only be slow. It answers a get after it has served the consumer.
            self.send_gets(1).await;
            last = self.receive().await?;
            consumer.fill(self.channel).await;
        }

        for message in consumer.finish().await? {
            let fetched = self.accept(message);
            self.reserve.push_back(fetched);
        }
        self.reserve.extend(last);
        Ok(())
    }

    /// Sends gets until so many are under way.
    async fn send_gets(&mut self, count: usize) {
        while self.gets.len() < count {
            let mut get: Boxed<'c, _> = Box::pin(self.channel.get(self.queue.clone()));
            // The first poll sends the get.
            if let Poll::Ready(got) = poll_once(Pin::new(&mut get)).await {
                get = Box::pin(ready(got));
            }
            self.gets.push_back(get);
        }
    }

    /// Waits for the oldest get. Returns `None` if the queue was empty, or no get is under way.
    async fn receive(&mut self) -> Result<Option<Fetched>, Error> {
        let Some(get) = self.gets.pop_front() else {
            return Ok(None);
        };
        match get.await {
            Ok(Some(got)) => {
                self.remaining = got.message_count as usize;
                let length = self.skipped + 1 + u64::from(got.message_count);
                self.first_length.get_or_insert(length);
                Ok(Some(self.accept(got.delivery)))
            }
            Ok(None) => {
                self.remaining = 0;
                self.has_found_empty = true;
                Ok(None)
            }
            Err(error) if error.kind() == ErrorKind::MessageTooLarge => {
                self.skipped += 1;
                Ok(Some(Err(error)))
            }
            Err(error) => Err(error),
        }
    }

    fn accept(&self, mut message: Delivery) -> Fetched {
        if message.is_too_large() {
            message.disarm();
            return Err(message.to_too_large().into());
        }
        saved_copy::restore_route(message.message_mut(), &self.queue);
        Ok(message)
    }
}
