//! How far a delivery has come, as a pure state machine.

use crate::client::metrics::snapshot::Failure;

/// The result of an ack, requeue or reject. The program does not need to treat any variant as an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Settled {
    /// The ack or nack is on its way to the broker. If the connection is lost or the delivery times out before it
    /// arrives, the broker redelivers the message.
    Sent,
    /// The call came too late: the channel of the delivery has closed, or RabbitMQ 4.3 or later has cancelled its
    /// consumer. If the queue still exists, the message is delivered again, perhaps to another consumer.
    ComesAgain,
    /// Nothing was sent, because the delivery was already settled or needs no ack.
    NotOutstanding,
    /// Nothing was sent, because a stream cannot requeue or reject. The message stays in the stream. The subscription
    /// moves past it when the delivery is acked or dropped.
    Unsupported,
}

/// A way to settle a delivery. [`Delivery::verdict`](super::Delivery::verdict) returns it, and
/// [`TxDelivery::commit`](crate::client::TxDelivery::commit) takes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Verdict {
    /// [`ack`](super::Delivery::ack) or [`ack_duplicate`](super::Delivery::ack_duplicate).
    Ack,
    /// [`requeue`](super::Delivery::requeue).
    Requeue,
    /// [`requeue_as_failed`](super::Delivery::requeue_as_failed).
    RequeueAsFailed,
    /// [`reject`](super::Delivery::reject).
    Reject,
}

impl Verdict {
    pub(in crate::client) fn is_requeue(self) -> bool {
        matches!(self, Verdict::Requeue | Verdict::RequeueAsFailed)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fate {
    Held { on_drop: Option<Verdict> },
    Settled(Verdict),
    TakenBack,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Progress {
    pub(super) fate: Fate,
    /// The first sign that the message was not processed.
    pub(super) failure: Option<Failure>,
    /// See [`Delivery::keep`](super::Delivery::keep).
    pub(super) is_kept: bool,
}

impl Progress {
    pub(super) fn new(fate: Fate) -> Self {
        Progress {
            fate,
            failure: None,
            is_kept: false,
        }
    }

    /// Returns whether the caller must report the failure, because no settlement will.
    pub(super) fn fail(&mut self, failure: Failure) -> bool {
        let is_first = self.failure.is_none();
        self.failure.get_or_insert(failure);
        is_first && !matches!(self.fate, Fate::Held { .. })
    }

    /// The first verdict that the queue supports is final. Fails with the result for any other.
    pub(super) fn claim(
        &mut self,
        verdict: Verdict,
        is_from_stream: bool,
    ) -> Result<Self, Settled> {
        let on_drop = match &mut self.fate {
            Fate::Held { on_drop } => on_drop,
            Fate::Settled(_) => return Err(Settled::NotOutstanding),
            Fate::TakenBack => return Err(Settled::ComesAgain),
        };
        self.failure = self.failure.or(match verdict {
            Verdict::Ack => None,
            Verdict::Requeue | Verdict::RequeueAsFailed => Some(Failure::Requeued),
            Verdict::Reject => Some(Failure::Rejected),
        });
        if is_from_stream && verdict != Verdict::Ack {
            *on_drop = Some(Verdict::Ack);
            return Err(Settled::Unsupported);
        }
        self.fate = Fate::Settled(verdict);
        Ok(*self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_failure_is_reported_once() {
        let held = Progress::new(Fate::Held { on_drop: None });
        for verdict in [Verdict::Ack, Verdict::Reject] {
            let mut progress = held;
            assert!(!progress.fail(Failure::Panic));
            assert!(!progress.fail(Failure::Timeout));
            let claimed = progress.claim(verdict, false).map(|it| it.failure);
            assert_eq!(claimed, Ok(Some(Failure::Panic)));
            assert!(!progress.fail(Failure::Error));
        }
        for (verdict, is_news) in [(Verdict::Ack, true), (Verdict::Reject, false)] {
            let mut progress = held;
            assert!(progress.claim(verdict, false).is_ok());
            assert_eq!(progress.fail(Failure::Timeout), is_news);
        }
    }
}
