//! Gets the messages of a replay, many with each round trip.
//!
//! A consumer would be as quick, but its cancel can cross deliveries, which costs them their place
//! and can count as a failure. Nothing tells the size of a message before it comes, so the sizes of
//! one round decide how many gets follow.

use std::collections::VecDeque;
use std::future::{poll_fn, ready};
use std::task::Poll;

use amqp_codec::ShortStr;

use super::ROUND_BYTES;
use crate::api::{Channel, Delivery, Got};
use crate::boxed::Boxed;
use crate::client::consume::saved_copy;
use crate::error::Error;

/// The most gets that are under way. If large messages follow small ones, so many of them arrive.
const MAX_GETS: usize = 32;

pub(super) struct Supply<'c> {
    channel: &'c Channel,
    queue: ShortStr<'static>,
    /// The gets that were sent, and whose messages are not taken yet.
    gets: VecDeque<Boxed<'c, Result<Option<Got>, Error>>>,
    /// The sizes of the messages of the last round.
    sizes: Vec<usize>,
    /// Whether a get has found the queue empty in that round.
    was_empty: bool,
}

impl<'c> Supply<'c> {
    pub(super) fn new(channel: &'c Channel, queue: ShortStr<'static>) -> Self {
        Supply {
            channel,
            queue,
            gets: VecDeque::new(),
            sizes: Vec::new(),
            was_empty: false,
        }
    }

    /// Begins a round, for at most `left` messages.
    pub(super) async fn ask(&mut self, left: u64) {
        self.send_gets(left).await;
        self.sizes.clear();
        self.was_empty = false;
    }

    /// Asks for the next round while the last one is moved, if there is room for both.
    pub(super) async fn ask_ahead(&mut self, left: u64) {
        if !self.is_round_full() && !self.was_empty {
            self.send_gets(left).await;
        }
    }

    /// Returns `None` at the end of the round.
    pub(super) async fn next_of_round(&mut self) -> Result<Option<Got>, Error> {
        while !self.is_round_full()
            && let Some(get) = self.gets.pop_front()
        {
            let Some(mut got) = get.await? else {
                self.was_empty = true;
                continue;
            };
            saved_copy::restore_route(got.delivery.message_mut(), &self.queue);
            self.sizes.push(got.delivery.size());
            return Ok(Some(got));
        }
        Ok(None)
    }

    /// Returns the messages that no round has taken. A requeue might drop one of them.
    pub(super) async fn finish(mut self) -> Vec<Delivery> {
        let mut rest = Vec::new();
        while !self.gets.is_empty() {
            self.sizes.clear();
            // The replay has failed already, and reports that first error.
            if let Ok(Some(got)) = self.next_of_round().await {
                rest.push(got.delivery);
            }
        }
        rest
    }

    fn is_round_full(&self) -> bool {
        self.sizes.iter().sum::<usize>() >= ROUND_BYTES
    }

    /// The rounds grow from one message, so that an early failure touches few.
    async fn send_gets(&mut self, left: u64) {
        let largest = self.sizes.iter().max().map_or(1, |size| (*size).max(1));
        let wanted = (2 * self.sizes.len())
            .min(ROUND_BYTES.div_ceil(largest))
            .clamp(1, MAX_GETS)
            .min(left.try_into().unwrap_or(usize::MAX));
        while self.gets.len() < wanted {
            let mut get: Boxed<'c, _> = Box::pin(self.channel.get(self.queue.clone()));
            // The first poll sends the get.
            if let Poll::Ready(got) = poll_fn(|cx| Poll::Ready(get.as_mut().poll(cx))).await {
                get = Box::pin(ready(got));
            }
            self.gets.push_back(get);
        }
    }
}
