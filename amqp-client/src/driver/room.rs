//! The channel operations that wait for room to publish, for confirms, or for the end of the channel.
//!
//! A channel has *room* for a message if the message fits within the in-flight limits and the outgoing buffer, and the
//! broker does not block publishing.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::handle::ChannelCore;
use super::state::{Settled, State};
use crate::error::{Closed, NotSent, PublishError};
use crate::message::Unsent;
use crate::proto::{PublishSeq, RoomNeeded};

impl ChannelCore {
    /// Retries a publish that failed for a temporary reason, as soon as there is room. Gives up after `wait`.
    pub(crate) async fn publish_within(
        self: Arc<Self>,
        mut unsent: Unsent,
        mut reason: NotSent,
        wait: Duration,
    ) -> Result<Option<PublishSeq>, PublishError> {
        let until = Instant::now().checked_add(wait);
        let has_timed_out = || until.is_some_and(|until| until <= Instant::now());
        let need = RoomNeeded::from(&unsent.publication().message);
        let mut guard = WaitGuard::new(&self, State::forget_room);
        while reason.is_temporary() && !has_timed_out() {
            let room = poll_fn(|cx| {
                self.shared().poll(cx, |state, wakeup| {
                    state.poll_room(self.slot(), &mut guard.key, need, &mut reason, wakeup)
                })
            });
            let in_time = match until {
                Some(until) => timeout_at(until, room).await.is_ok(),
                None => {
                    room.await;
                    true
                }
            };
            if !in_time {
                break;
            }
            // The publish can fail again, because another task may have used the room first.
            match self.publish(&mut unsent) {
                Ok(published) => return Ok(published),
                Err(why) => reason = why,
            }
        }
        Err(PublishError::new(reason, unsent.take()))
    }

    /// Waits until the outcomes have come, or the channel has ended.
    pub(crate) async fn settled(&self, outcomes: Settled) {
        let mut guard = WaitGuard::new(self, State::forget_settled);
        poll_fn(|cx| {
            self.shared().poll(cx, |state, wakeup| {
                state.poll_settled(self.slot(), &mut guard.key, outcomes, wakeup)
            })
        })
        .await;
    }

    /// Waits until the channel has ended.
    pub(crate) async fn ended(&self) -> Arc<Closed> {
        let mut guard = WaitGuard::new(self, State::forget_end);
        poll_fn(|cx| {
            self.shared().poll(cx, |state, wakeup| {
                state.poll_end(self.slot(), &mut guard.key, wakeup)
            })
        })
        .await
    }
}

/// A guard that removes a future from the channel's wait queue on drop.
struct WaitGuard<'a> {
    channel: &'a ChannelCore,
    key: Option<u64>,
    forget: fn(&mut State, usize, u64),
}

impl<'a> WaitGuard<'a> {
    fn new(channel: &'a ChannelCore, forget: fn(&mut State, usize, u64)) -> Self {
        WaitGuard {
            channel,
            key: None,
            forget,
        }
    }
}

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        if let Some(key) = self.key {
            let slot = self.channel.slot();
            self.channel
                .shared()
                .with(|state| (self.forget)(state, slot, key));
        }
    }
}
