//! The future of a publish's outcome.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use crate::driver::{ChannelCore, PublishSpan};
use crate::outcome::Outcome;
use crate::proto::PublishSeq;

/// A future of the [`Outcome`] of a publish. It always completes, at the latest when the confirm timeout expires or the
/// connection ends.
///
/// Dropping it does not affect the publish, which counts toward the in-flight limits until it is settled. If the broker
/// returns the message of a dropped `Confirm`, read the message from [`returns`](super::Channel::returns).
///
/// # Cancel safety
/// If you await `&mut confirm` and cancel the wait, you can await it again. Dropping the `Confirm` loses the outcome.
#[must_use = "only the outcome says whether the broker has the message"]
pub struct Confirm {
    /// `None` after the outcome was taken.
    waiting: Option<Waiting>,
    seq: PublishSeq,
}

/// The state of a [`Confirm`] that still waits for its outcome.
struct Waiting {
    core: Arc<ChannelCore>,
    span: PublishSpan,
}

impl Confirm {
    #[inline]
    pub(super) fn new(core: &Arc<ChannelCore>, seq: PublishSeq, span: PublishSpan) -> Self {
        let core = core.clone();
        Confirm {
            waiting: Some(Waiting { core, span }),
            seq,
        }
    }

    /// The number of the publish on its channel: 1 for the first after confirm.select.
    pub fn sequence_number(&self) -> u64 {
        self.seq.0
    }

    #[inline]
    fn complete(&mut self, outcome: &Outcome) {
        if let Some(Waiting { core, span }) = self.waiting.take() {
            span.end(core.id().number, self.seq, outcome);
        }
    }
}

impl Waiting {
    /// The program has dropped the confirm.
    #[cold]
    fn forget(self, seq: PublishSeq) {
        self.core.forget_publish(seq);
    }
}

impl Future for Confirm {
    type Output = Outcome;

    /// # Panics
    /// If polled again after it has completed.
    // Without `always` the compiler does not inline this, which costs 20 instructions for each publish.
    #[inline(always)]
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Outcome> {
        let Waiting { core, .. } = self
            .waiting
            .as_ref()
            .expect("a confirm is not polled after it has completed");
        // Nearly every publish is acked.
        if core.take_acked(self.seq) {
            self.complete(&Outcome::Acked);
            return Poll::Ready(Outcome::Acked);
        }
        let polled = core.poll_outcome(self.seq, cx);
        if let Poll::Ready(outcome) = &polled {
            self.complete(outcome);
        }
        polled
    }
}

impl Drop for Confirm {
    #[inline]
    fn drop(&mut self) {
        // Nearly every confirm has completed.
        if let Some(waiting) = self.waiting.take() {
            waiting.forget(self.seq);
        }
    }
}

impl fmt::Debug for Confirm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Confirm").field(&self.seq.0).finish()
    }
}
