//! The cheapest ways to publish a message that need not wait, for `Publisher`.

use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};

use super::channel::ConfirmChannel;
use super::confirm::Confirm;
use crate::driver::{ChannelCore, PublishSpan, Role, Unwritten};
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
            role: Role::Follower,
        }
    }

    /// Publishes a message if it can be sent without waiting. Otherwise the caller tries again.
    #[inline]
    pub(crate) fn try_send(
        &self,
        unsent: &mut Unsent,
        unwritten: &mut Option<Unwritten>,
    ) -> Option<Confirm> {
        let span: PublishSpan = PublishSpan::begin(self.core.id().number, unsent);
        match self.core.publish_into(unsent, unwritten) {
            Ok(Some(seq)) => Some(Confirm::new(&self.core, seq, span)),
            Ok(None) | Err(_) => {
                span.postponed();
                None
            }
        }
    }
}

struct Direct<'c, 'u> {
    core: &'c ChannelCore,
    unsent: &'u mut Unsent,
    sent: Option<(PublishSeq, PublishSpan)>,
    role: Role,
}

impl Direct<'_, '_> {
    #[inline]
    fn send(&mut self, waker: &Waker) -> Result<(), NotSent> {
        let span: PublishSpan = PublishSpan::begin(self.core.id().number, self.unsent);
        // The waker goes in with the message, so the lock is taken once and not four times.
        match self.core.publish_and_wait(self.unsent, waker) {
            Ok((seq, role)) => {
                self.sent = Some((seq, span));
                self.role = role;
                if role == Role::Leader {
                    waker.wake_by_ref();
                }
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

    #[inline]
    fn stop_leading(&mut self) {
        if std::mem::replace(&mut self.role, Role::Follower) == Role::Leader {
            self.core.release_burst();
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
        self.stop_leading();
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
            self.stop_leading();
            self.core.forget_publish(seq);
        }
    }
}
