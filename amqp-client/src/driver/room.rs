//! Waiting on a channel: until a message can be published, for confirms, and for the end of the channel.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::handle::ChannelCore;
use super::state::State;
use crate::error::{Closed, NotSent, PublishError};
use crate::message::Unsent;
use crate::proto::{PublishSeq, RoomNeeded};

impl ChannelCore {
    /// Publishes a message that was refused for a temporary reason, as soon as there is room. Gives up after `wait`.
    pub(crate) async fn publish_within(
        self: Arc<Self>,
        mut unsent: Unsent,
        mut reason: NotSent,
        wait: Duration,
    ) -> Result<Option<PublishSeq>, PublishError> {
        let until = Instant::now().checked_add(wait);
        let is_over = || until.is_some_and(|until| until <= Instant::now());
        let need = RoomNeeded::from(&unsent.publication().message);
        let mut place = Place::new(&self, State::forget_room);
        while reason.is_temporary() && !is_over() {
            let room = poll_fn(|cx| {
                self.shared().poll(cx, |state, wakeup| {
                    state.poll_room(self.slot(), &mut place.key, need, &mut reason, wakeup)
                })
            });
            let found = match until {
                Some(until) => timeout_at(until, room).await.is_ok(),
                None => {
                    room.await;
                    true
                }
            };
            if !found {
                break;
            }
            // Another task may have taken the room.
            match self.publish(&mut unsent) {
                Ok(published) => return Ok(published),
                Err(why) => reason = why,
            }
        }
        Err(PublishError::new(reason, unsent.take()))
    }

    /// Waits until every publish up to this one has its outcome.
    pub(crate) async fn settled(&self, seq: PublishSeq) {
        let mut place = Place::new(self, State::forget_settled);
        poll_fn(|cx| {
            self.shared().poll(cx, |state, wakeup| {
                state.poll_settled(self.slot(), &mut place.key, seq, wakeup)
            })
        })
        .await;
    }

    /// Waits until the channel has ended.
    pub(crate) async fn ended(&self) -> Arc<Closed> {
        let mut place = Place::new(self, State::forget_end);
        poll_fn(|cx| {
            self.shared().poll(cx, |state, wakeup| {
                state.poll_end(self.slot(), &mut place.key, wakeup)
            })
        })
        .await
    }
}

/// An entry in the channel's list of waiting futures. Dropping it removes the entry.
struct Place<'a> {
    channel: &'a ChannelCore,
    key: Option<u64>,
    forget: fn(&mut State, usize, u64),
}

impl<'a> Place<'a> {
    fn new(channel: &'a ChannelCore, forget: fn(&mut State, usize, u64)) -> Self {
        Place {
            channel,
            key: None,
            forget,
        }
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        if let Some(key) = self.key {
            let slot = self.channel.slot();
            self.channel
                .shared()
                .with(|state| (self.forget)(state, slot, key));
        }
    }
}
