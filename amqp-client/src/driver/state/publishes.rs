//! Publishes, and the futures that wait for their outcomes.

use std::task::{Poll, Waker};
use std::time::Instant;

use amqp_codec::ShortStr;

use super::{Shared, State};
use crate::driver::later::Wakeup;
use crate::error::NotSent;
use crate::message::{Message, Publication, Unsent};
use crate::outcome::{Outcome, UnknownReason};
use crate::proto::{AwaitedPublish, ChannelId, PublishData, PublishId, PublishSeq, PublishState};

/// The waker of the future that waits for the outcome of a publish.
#[derive(Debug, Default)]
pub(crate) struct OutcomeWaker(pub(super) Option<Waker>);

impl PublishData for OutcomeWaker {
    #[inline]
    fn wants_event(&self) -> bool {
        self.0.is_some()
    }
}

impl Shared {
    /// The time of the last ack or nack, or else of the connection's start.
    pub(crate) fn confirmed_at(&self) -> Instant {
        self.read(|state| state.conn.confirmed_at())
    }

    /// `visit` runs under the lock of the connection.
    pub(crate) fn for_each_awaited_publish(&self, visit: impl FnMut(AwaitedPublish<'_>)) {
        self.read(|state| state.conn.awaited_publishes().for_each(visit));
    }
}

impl State {
    /// Publishes a message if that is possible without waiting. `slot` is the index of the channel in `channels`.
    // Otherwise its parts may not be inlined, and each publish takes 50 more instructions.
    #[inline(never)]
    pub(in crate::driver) fn publish(
        &mut self,
        id: &ChannelId,
        slot: usize,
        unsent: &mut Unsent,
    ) -> Result<Option<PublishSeq>, NotSent> {
        let reason = match self.conn.channel(*id) {
            Ok(mut view) => match view.publish_unsent(unsent, OutcomeWaker::default) {
                Ok(seq) => return Ok(seq),
                Err(reason) => reason,
            },
            Err(error) => error.into(),
        };
        Err(self.explain_not_sent(slot, reason))
    }

    /// Stores the waker for the outcome of a publish that has just been made.
    #[inline]
    pub(in crate::driver) fn wait_for_outcome(
        &mut self,
        channel: &ChannelId,
        seq: PublishSeq,
        waker: &mut Option<Waker>,
    ) {
        if let Some(waiting) = self.conn.pack(channel, seq) {
            waiting.0 = waker.take();
        }
    }

    #[cold]
    fn explain_not_sent(&self, slot: usize, reason: NotSent) -> NotSent {
        match reason {
            NotSent::Usage(error) => NotSent::Usage(self.with_close_reason(slot, error)),
            NotSent::Full | NotSent::Unconfirmed { .. } | NotSent::Blocked => reason,
        }
    }

    /// Polls for the outcome of a publish, and removes the outcome from the state once it is ready.
    #[inline]
    pub(in crate::driver) fn poll_outcome(
        &mut self,
        channel: &ChannelId,
        seq: PublishSeq,
        wakeup: &mut Wakeup<'_>,
    ) -> Poll<Outcome> {
        match self.conn.publish_state(channel, seq) {
            PublishState::Settled(outcome) => Poll::Ready(self.explain_timeout(outcome)),
            PublishState::Open(waker) => {
                wakeup.store(&mut waker.0, &mut self.later);
                Poll::Pending
            }
            PublishState::Missing => Poll::Ready(untracked()),
        }
    }

    /// Takes the outcome of a publish. If it has none yet, returns a copy of its message.
    pub(in crate::driver) fn outcome_or_copy(
        &mut self,
        channel: &ChannelId,
        seq: PublishSeq,
    ) -> Result<Outcome, Box<Publication>> {
        if let Some((publication, _)) = self.conn.open_publish(channel, seq) {
            return Err(Box::new(publication.clone()));
        }
        Ok(match self.conn.publish_state(channel, seq) {
            PublishState::Settled(outcome) => self.explain_timeout(outcome),
            PublishState::Open(_) | PublishState::Missing => untracked(),
        })
    }

    #[inline]
    fn explain_timeout(&self, mut outcome: Outcome) -> Outcome {
        if let Outcome::Unknown {
            reason: reason @ UnknownReason::TimedOut,
            ..
        } = &mut outcome
        {
            *reason = self.why_unconfirmed();
        }
        outcome
    }

    /// Discards the outcome of a publish whose `Confirm` was dropped. If the broker returns the message, the message
    /// goes to the channel's `Returns` stream.
    pub(in crate::driver) fn forget_publish(&mut self, id: PublishId) {
        let waker = self.conn.forget(id);
        self.later.drop(waker.0);
    }
}

/// Returns a fallback outcome for a publish that the state machine does not know. This function should be unreachable,
/// because each publish has a single handle, which takes the outcome only once.
#[cold]
fn untracked() -> Outcome {
    debug_assert!(false, "a publish without a record");
    let publication = Publication {
        exchange: ShortStr::EMPTY,
        routing_key: ShortStr::EMPTY,
        message: Message::new(""),
    };
    Outcome::Unknown {
        publication: Box::new(publication),
        reason: UnknownReason::Untracked,
    }
}
