//! A publish and the wait for its outcome in one future, for the fast path of `Publisher`.

use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};

use super::channel::ConfirmChannel;
use crate::driver::{ChannelCore, PublishSpan};
use crate::error::NotSent;
use crate::message::Unsent;
use crate::outcome::Outcome;
use crate::proto::PublishSeq;

impl ConfirmChannel {
    /// Publishes a message if it can be sent without waiting, and waits for the outcome. Otherwise
    /// the message stays in `unsent`, and the caller tries again unless the reason is final.
    #[inline]
    pub(crate) fn send(
        &self,
        unsent: &mut Unsent,
    ) -> impl Future<Output = Result<Outcome, NotSent>> {
        Direct {
            core: &self.core,
            unsent,
            sent: None,
        }
    }
}

struct Direct<'c, 'u> {
    core: &'c ChannelCore,
    unsent: &'u mut Unsent,
    sent: Option<(PublishSeq, PublishSpan)>,
}

impl Direct<'_, '_> {
    #[inline]
    fn send(&mut self, waker: &Waker) -> Result<(), NotSent> {
        let span: PublishSpan = PublishSpan::begin(self.core.id().number, self.unsent);
        // The waker goes in with the message, so the lock is taken once and not four times.
        match self.core.publish_and_wait(self.unsent, waker) {
            Ok(seq) => {
                self.sent = Some((seq, span));
                Ok(())
            }
            Err(reason) => {
                match reason.is_temporary() {
                    true => span.postponed(),
                    false => span.refused(),
                }
                Err(reason)
            }
        }
    }
}

impl Future for Direct<'_, '_> {
    type Output = Result<Outcome, NotSent>;

    #[inline]
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Some((seq, _)) = self.sent else {
            self.send(cx.waker())?;
            return Poll::Pending;
        };
        let outcome: Outcome = match self.core.take_acked(seq) {
            true => Outcome::Acked,
            false => ready!(self.core.poll_outcome(seq, cx)),
        };
        if let Some((_, span)) = self.sent.take() {
            span.end(self.core.id().number, seq, &outcome);
        }
        Poll::Ready(Ok(outcome))
    }
}

impl Drop for Direct<'_, '_> {
    #[inline]
    fn drop(&mut self) {
        if let Some((seq, _)) = self.sent {
            self.core.forget_publish(seq);
        }
    }
}
