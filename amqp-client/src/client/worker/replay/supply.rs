//! Gets the messages of a replay, many with each round trip.
//!
//! A consumer would be as quick, but its cancel can cross deliveries, which costs them their place
//! and can count as a failure. Nothing tells the size of a message before it comes, so the sizes of
//! the last ones decide how many gets are under way.

use std::collections::VecDeque;
use std::future::ready;
use std::pin::Pin;
use std::task::Poll;

use amqp_codec::ShortStr;

use super::ROUND_BYTES;
use crate::api::{Channel, Delivery, Got};
use crate::boxed::Boxed;
use crate::client::consume::saved_copy;
use crate::client::publish::deadline::poll_once;
use crate::error::Error;

/// The most messages of a round, and the most gets that are under way. If large messages follow
/// small ones, so many of them arrive.
const ROUND_MESSAGES: usize = 32;

/// On a slow link, the replies to other calls wait behind the messages that are under way.
const BYTES_UNDER_WAY: usize = 512 << 10;

pub(super) struct Supply<'c> {
    channel: &'c Channel,
    queue: ShortStr<'static>,
    gets: VecDeque<Boxed<'c, Result<Option<Got>, Error>>>,
    /// The messages of the last round that the replay has not taken yet.
    pub(super) arrived: VecDeque<Got>,
    /// The rounds grow from one message, so that an early failure touches few.
    round_len: usize,
    /// The size of the largest message in the last round.
    largest: usize,
}

impl<'c> Supply<'c> {
    pub(super) fn new(channel: &'c Channel, queue: ShortStr<'static>) -> Self {
        Supply {
            channel,
            queue,
            gets: VecDeque::new(),
            arrived: VecDeque::new(),
            round_len: 1,
            largest: 0,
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
            let wanted = left.saturating_sub(self.arrived.len());
            self.send_gets(fitting.clamp(1, self.round_len).min(wanted))
                .await;

            let Some(got) = self.receive().await? else {
                break;
            };
            bytes += got.delivery.size();
            self.largest = self.largest.max(got.delivery.size());
            self.arrived.push_back(got);
        }
        self.round_len = (2 * self.arrived.len()).clamp(1, ROUND_MESSAGES);
        Ok(())
    }

    /// Returns the messages that the replay has not taken. A requeue might drop one of them.
    pub(super) async fn finish(mut self) -> Vec<Delivery> {
        while !self.gets.is_empty() {
            // After an error, the close of the channel puts the message back.
            let got = self.receive().await;
            self.arrived.extend(got.ok().flatten());
        }
        self.arrived.into_iter().map(|got| got.delivery).collect()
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

    /// Returns `None` if the queue was empty, or no get is under way.
    async fn receive(&mut self) -> Result<Option<Got>, Error> {
        let Some(get) = self.gets.pop_front() else {
            return Ok(None);
        };
        let mut got = get.await?;
        if let Some(got) = &mut got {
            saved_copy::restore_route(got.delivery.message_mut(), &self.queue);
        }
        Ok(got)
    }
}
