//! Gets the messages of a replay, many with each round trip.
//!
//! A consumer would be as quick, but its cancel can cross deliveries, which costs them their place
//! and can count as a failure. Nothing tells the size of a message before it comes, so the sizes of
//! the last ones decide how many gets follow.

use std::collections::VecDeque;
use std::future::{poll_fn, ready};
use std::task::Poll;

use amqp_codec::ShortStr;

use super::ROUND_BYTES;
use crate::api::{Channel, Delivery, Got};
use crate::boxed::Boxed;
use crate::client::consume::saved_copy;
use crate::error::Error;

/// The most messages of a round. If large messages follow small ones, so many arrive at once.
const ROUND_MESSAGES: usize = 32;

/// On a slow link, the replies to other calls wait behind the messages that are under way.
const BYTES_UNDER_WAY: usize = 512 << 10;

pub(super) struct Supply<'c> {
    channel: &'c Channel,
    queue: ShortStr<'static>,
    /// The gets that were sent, and whose messages are not taken yet.
    gets: VecDeque<Boxed<'c, Result<Option<Got>, Error>>>,
    /// The sizes of the messages of the round.
    sizes: Vec<usize>,
    /// The size of the largest message in the round before.
    largest_before: usize,
    /// How many more replies the round takes.
    room: usize,
}

impl<'c> Supply<'c> {
    pub(super) fn new(channel: &'c Channel, queue: ShortStr<'static>) -> Self {
        Supply {
            channel,
            queue,
            gets: VecDeque::new(),
            sizes: Vec::new(),
            largest_before: 0,
            room: 0,
        }
    }

    /// Begins a round, for at most `left` messages.
    pub(super) fn begin_round(&mut self, left: u64) {
        self.room = self.next_round_len(left);
        self.largest_before = self.largest();
        self.sizes.clear();
    }

    /// Returns `None` at the end of the round, or of the queue.
    pub(super) async fn next_of_round(&mut self) -> Result<Option<Got>, Error> {
        if self.room == 0 || self.is_round_full() {
            return Ok(None);
        }
        self.send_gets(self.room).await;
        self.room -= 1;

        let got = self.receive().await?;
        self.sizes
            .extend(got.as_ref().map(|got| got.delivery.size()));
        Ok(got)
    }

    /// Asks for the next round while the last one is moved, unless that one has ended early.
    pub(super) async fn ask_ahead(&mut self, left: u64) {
        if self.room == 0 && !self.is_round_full() {
            self.send_gets(self.next_round_len(left)).await;
        }
    }

    /// Returns the messages that no round has taken. A requeue might drop one of them.
    pub(super) async fn finish(mut self) -> Vec<Delivery> {
        let mut rest = Vec::new();
        while !self.gets.is_empty() {
            // After an error, the close of the channel puts the message back.
            if let Ok(Some(got)) = self.receive().await {
                rest.push(got.delivery);
            }
        }
        rest
    }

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

    fn is_round_full(&self) -> bool {
        self.sizes.iter().sum::<usize>() >= ROUND_BYTES
    }

    fn largest(&self) -> usize {
        self.sizes.iter().copied().max().unwrap_or(0)
    }

    /// The rounds grow from one message, so that an early failure touches few.
    fn next_round_len(&self, left: u64) -> usize {
        let len = (2 * self.sizes.len()).clamp(1, ROUND_MESSAGES);
        len.min(left.try_into().unwrap_or(usize::MAX))
    }

    /// Sends gets until `most` are under way, or fewer if the last messages were large.
    async fn send_gets(&mut self, most: usize) {
        let largest = self.largest().max(self.largest_before).max(1);
        let wanted = (BYTES_UNDER_WAY / largest).max(1).min(most);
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
