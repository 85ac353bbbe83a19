//! What happens when a consumer's buffer exceeds its *budget*, which is its limit in bytes.
//!
//! By default the consumer then *stalls* the connection: the task stops reading the socket, and TCP
//! slows the broker down. Closing the channel would cost its messages a delivery attempt each, and
//! would lose those without acks.

use std::time::{Duration, Instant};

use amqp_codec::ReplyCode;
use tracing::Level;

use super::{Shared, State};
use crate::driver::event::Event;
use crate::error::{CloseCause, Error, Operation, RequestError};
use crate::outcome::UnknownReason;
use crate::proto::{ChannelId, ConsumerId};

/// What happens when a consumer's unread deliveries exceed its memory limit (its budget).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Overflow {
    /// Closes the channel of the consumer, with
    /// [`CloseCause::ConsumerOverflow`](crate::error::CloseCause::ConsumerOverflow). The connection
    /// and its other channels go on.
    ///
    /// **This can lose messages.** Without acks, those on their way are gone. A quorum queue counts
    /// the close against the delivery limit of each unsettled message.
    CloseChannel,
    /// Reads from the socket only as fast as the program takes this consumer's deliveries, which
    /// slows the broker down. All channels of the connection have to wait.
    ///
    /// While a call or a publish waits for its answer, the buffer may grow to twice the budget. If
    /// the answer is still out of reach at the deadline, the error names the stall as its cause.
    /// RabbitMQ ends a connection to which it cannot write for 30 seconds.
    #[default]
    StallConnection,
}

/// An [`Overflow`], or what takes its place while a consumer ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WhenFull {
    Stall,
    CloseChannel,
    /// The buffer stays as it is, and later deliveries go back to their queue.
    RequeueTheRest,
    /// Nobody will read the buffer.
    Empty,
}

impl From<Overflow> for WhenFull {
    fn from(overflow: Overflow) -> Self {
        match overflow {
            Overflow::CloseChannel => WhenFull::CloseChannel,
            Overflow::StallConnection => WhenFull::Stall,
        }
    }
}

impl Shared {
    pub(crate) fn is_stalled(&self) -> bool {
        self.read(State::is_stalled)
    }

    /// Whether a stall keeps the task from reading even for an answer.
    pub(crate) fn is_deaf(&self) -> bool {
        self.read(|state| !state.buffers_may_grow())
    }

    /// The error for an operation whose answer is overdue.
    pub(crate) fn timed_out(&self, operation: Operation, after: Duration) -> Error {
        match self.is_stalled() {
            true => Error::stalled(operation, after),
            false => Error::timeout(operation, after),
        }
    }
}

impl State {
    /// Handles a buffer that is above its budget.
    #[cold]
    pub(super) fn overflow(&mut self, consumer: ConsumerId) {
        let Some(slot) = self.consumers.get_mut(&consumer) else {
            return;
        };
        let Some(channel) = self.channels.get(slot.channel) else {
            return;
        };
        let (channel, budget): (ChannelId, usize) = (channel.id, slot.buffer.budget());
        match slot.when_full {
            WhenFull::Stall if self.stalling.contains(&consumer) => {}
            WhenFull::Stall => {
                self.stalling.push(consumer);
                self.later.wake(slot.watcher.take());
                if slot.buffer.record_stall() {
                    self.emit_event(Level::WARN, Event::Stalled { channel });
                }
            }
            WhenFull::CloseChannel => {
                if let Ok(mut view) = self.conn.channel(channel) {
                    let cause = CloseCause::ConsumerOverflow { budget };
                    view.close_because(ReplyCode::RESOURCE_ERROR, cause);
                }
            }
            WhenFull::RequeueTheRest => {
                if let Ok(mut view) = self.conn.channel(channel) {
                    view.forget_consumer(consumer);
                }
            }
            WhenFull::Empty if slot.buffer.needs_acks() => self.requeue_unread(consumer),
            WhenFull::Empty => slot.buffer.discard_queued(),
        }
    }

    #[inline]
    pub(in crate::driver) fn is_stalled(&self) -> bool {
        !self.stalling.is_empty()
    }

    /// Whether the task reads on despite a stall. The reader of the full buffer may be the one who
    /// waits for the answer.
    #[cold]
    pub(super) fn reads_on_for_an_answer(&self) -> bool {
        self.buffers_may_grow() && self.conn.awaits_an_answer()
    }

    fn buffers_may_grow(&self) -> bool {
        let mut slots = self.stalling.iter().filter_map(|id| self.consumers.get(id));
        slots.all(|slot| slot.buffer.may_grow_for_an_answer())
    }

    /// Ends the stall of a consumer that has room again, or gets no more deliveries.
    pub(super) fn unstall(&mut self, consumer: ConsumerId) {
        if let Some(index) = self.stalling.iter().position(|id| *id == consumer) {
            self.stalling.swap_remove(index);
            self.wake_to_read = true;
        }
    }

    /// Handles the deadlines up to `now`. During a stall, the broker's heartbeats wait unread.
    pub(in crate::driver) fn handle_timeout(&mut self, now: Instant) {
        if self.is_stalled() {
            self.conn.excuse_silence(now);
        }
        self.conn.handle_timeout(now);
    }

    /// The reason for a publish whose confirm is overdue.
    pub(in crate::driver) fn why_unconfirmed(&self) -> UnknownReason {
        match self.is_stalled() {
            true => UnknownReason::ConnectionStalled,
            false => UnknownReason::TimedOut,
        }
    }

    pub(super) fn why_unanswered(&self, error: RequestError) -> RequestError {
        match error {
            RequestError::TimedOut { method, after } if self.is_stalled() => {
                RequestError::ConnectionStalled { method, after }
            }
            error => error,
        }
    }

    /// Adds `Limits::undelivered_bytes` to the budget of a consumer that is about to end, because
    /// deliveries may still arrive before cancel-ok or close-ok.
    pub(super) fn raise_consumer_budget(&mut self, consumer: ConsumerId) {
        let extra_bytes: usize = self.conn.limits().undelivered_bytes;
        if let Some(slot) = self.consumers.get_mut(&consumer)
            && slot.buffer.raise_budget(extra_bytes)
        {
            self.unstall(consumer);
        }
    }

    /// Makes room for what a broken connection has left in the socket. Its last frames may say why
    /// it broke.
    pub(in crate::driver) fn make_room_for_last_frames(&mut self) {
        let consumers: Vec<ConsumerId> = self.consumers.keys().copied().collect();
        for consumer in consumers {
            self.raise_consumer_budget(consumer);
        }
    }

    /// Keeps a consumer from stalling the connection any more.
    pub(super) fn stall_no_more(&mut self, consumer: ConsumerId, instead: WhenFull) {
        if let Some(slot) = self.consumers.get_mut(&consumer) {
            slot.when_full = instead;
        }
        self.unstall(consumer);
    }

    /// Raises the budgets of all consumers of a channel that is about to close. An overflow then
    /// closes it at once, because a stalled connection would never read the close-ok.
    pub(in crate::driver) fn raise_consumer_budgets(&mut self, slot: usize) {
        for consumer in self.channels[slot].consumers.clone() {
            self.raise_consumer_budget(consumer);
            self.stall_no_more(consumer, WhenFull::CloseChannel);
        }
    }
}
