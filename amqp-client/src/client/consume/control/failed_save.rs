//! Saves a message that has failed too often to wait in a worker, where each interruption counts
//! against its delivery limit.

use std::collections::VecDeque;

use super::Control;
use crate::boxed::Boxed;
use crate::client::consume::delivery::{Received, Verdict};
use crate::client::consume::shared_state::Unsaved;
use crate::client::consume::state::Occasion;
use crate::client::consume::task::save::own_channel::{self, Saving};

/// The save of a message that still has no copy.
pub(in crate::client) struct FailedSave<'a> {
    control: Control<'a>,
    received: &'a Received,
    last_attempt: Saving,
}

impl<'d> Control<'d> {
    /// Like [`save_before_waiting`](Self::save_before_waiting), for the one message that a worker
    /// holds after an interruption in an outage.
    pub(in crate::client) async fn save_in_outage(self) -> Option<FailedSave<'d>> {
        match self.source()?.is_for_outage {
            true => self.save_before_waiting().await,
            false => None,
        }
    }

    /// Replaces the message by a copy in its queue, if it has failed too often for a long wait. The
    /// delivery then counts as requeued.
    pub(in crate::client) async fn save_before_waiting(self) -> Option<FailedSave<'d>> {
        let received = self
            .delivery
            .received()
            .filter(|_| self.delivery.is_outstanding())?;
        if !received.limit().needs_copy(Occasion::Outage, self.delivery) {
            return None;
        }

        let saving = self.replace_by_copy(received).await;
        let unsaved = usize::from(!matches!(saving, Saving::Done));
        saving.log(received.queue(), 1, unsaved);
        FailedSave::of(self, received, saving)
    }

    fn replace_by_copy<'r>(self, received: &'r Received) -> Boxed<'r, Saving>
    where
        Self: 'r,
    {
        Box::pin(async move {
            let queue = received.queue();
            let mut unsaved = VecDeque::from([Unsaved::new(&received.message, queue)]);
            let limit = received.limit();
            let saving = own_channel::save_silently(&received.client, queue, &mut unsaved, &limit);
            let saving = saving.await;
            if unsaved.is_empty() {
                self.delivery.settle_by(Verdict::Requeue, |_| true);
            }
            saving
        })
    }
}

impl<'a> FailedSave<'a> {
    fn of(control: Control<'a>, received: &'a Received, saving: Saving) -> Option<Self> {
        match saving {
            Saving::Needless | Saving::Done => None,
            Saving::Failed(_) | Saving::TimedOut => Some(FailedSave {
                control,
                received,
                last_attempt: saving,
            }),
        }
    }

    /// Tries again if that can help. Logs no further failure, because an outage can last for hours.
    pub(in crate::client) async fn repeat(self) -> Option<Self> {
        if !self.last_attempt.is_worth_repeating() || !self.control.delivery.is_outstanding() {
            return Some(self);
        }

        let saving = self.control.replace_by_copy(self.received).await;
        if matches!(saving, Saving::Done) {
            saving.log(self.received.queue(), 1, 0);
        }
        FailedSave::of(self.control, self.received, saving)
    }

    /// Whether the broker has taken the message back as failed, against a limit that the client does
    /// not know. A loss at a known limit is reported like that of any other message.
    pub(in crate::client) fn may_have_cost_message(&self) -> bool {
        self.received
            .source()
            .is_some_and(|source| source.is_revoked() && source.counts_returns())
            && self.control.delivery.verdict().is_none()
            && self.received.limit().facts.delivery_limit.is_none()
            && !self.control.has_dead_letter_queue()
    }

    pub(in crate::client) fn report_loss(&self) {
        let received = self.received;
        received.client.report_loss(received.queue(), None);
    }
}
