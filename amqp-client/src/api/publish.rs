//! Publishing, in every mode.

use std::pin::Pin;
use std::task::{Context, Poll};

use amqp_codec::{ShortStr, TooLong};

use super::channel::{Channel, Mode};
use super::names::owned;
use crate::driver::PublishSpan;
use crate::error::{NotSent, PublishError};
use crate::message::{Message, Publication, Unsent};
use crate::proto::PublishSeq;

impl<M: Mode> Channel<M> {
    /// Publishes a message to an exchange (basic.publish). The default exchange, `""`, routes to the queue that the routing
    /// key names.
    ///
    /// Waits while too many publishes have no confirm yet, while the outgoing buffer is full, and while the broker has
    /// blocked the connection. It waits at most 30 seconds, or as long as
    /// [`ConfirmOptions::wait`](crate::ConfirmOptions::wait) says. Waiting tasks are woken in the order of
    /// their calls, but a new publish may overtake them.
    ///
    /// When this returns, the message is in the outgoing buffer. A program that ends before
    /// [`Connection::close`](super::Connection::close) has returned may lose it.
    ///
    /// In confirm mode the result is a [`Confirm`](super::Confirm), a future of the outcome. It can be awaited at once
    /// or later, and a program can keep many of them. In other modes there is no outcome. The stream from
    /// [`returns`](Self::returns) then yields the mandatory messages that no queue took.
    ///
    /// ```no_run
    /// use amqp_client::{ConfirmChannel, Message, Outcome};
    ///
    /// # async fn example(channel: ConfirmChannel) -> Result<(), amqp_client::Error> {
    /// let order = Message::new("{}").persistent().mandatory();
    /// let confirm = channel.publish("orders", "order.created", order).await?;
    /// assert_eq!(confirm.await, Outcome::Acked);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The channel or connection is closed, the message cannot be sent, or there was no room in time. Nothing was sent,
    /// and the error has the message.
    ///
    /// # Cancel safety
    /// Dropping the future before it has completed sends nothing.
    #[inline]
    pub fn publish<'e, 'k, E, K>(
        &self,
        exchange: E,
        routing_key: K,
        message: Message,
    ) -> Publish<'_, M>
    where
        E: TryInto<ShortStr<'e>>,
        K: TryInto<ShortStr<'k>>,
        TooLong: From<E::Error> + From<K::Error>,
    {
        let mut refused = None;
        let publication = Publication {
            exchange: owned("exchange", exchange, &mut refused),
            routing_key: owned("routing key", routing_key, &mut refused),
            message,
        };
        Publish {
            channel: self,
            unsent: Unsent::new(publication),
            slow: refused.map(|error| Box::new(Slow::Refused((*error).into()))),
        }
    }

    /// Publishes a message again, to the same exchange and routing key. For messages that were returned, nacked or not
    /// sent.
    ///
    /// # Errors
    /// Like [`publish`](Self::publish).
    ///
    /// # Cancel safety
    /// Like [`publish`](Self::publish).
    #[inline]
    pub fn publish_again(&self, publication: Publication) -> Publish<'_, M> {
        Publish {
            channel: self,
            unsent: Unsent::new(publication),
            slow: None,
        }
    }

    /// Publishes a message if it can be sent at once.
    ///
    /// # Errors
    /// Like [`publish`](Self::publish). It does not wait, but fails with
    /// [`NotSent::Full`](crate::error::NotSent::Full) or [`NotSent::Blocked`](crate::error::NotSent::Blocked).
    pub fn try_publish<'e, 'k, E, K>(
        &self,
        exchange: E,
        routing_key: K,
        message: Message,
    ) -> Result<M::Sent, PublishError>
    where
        E: TryInto<ShortStr<'e>>,
        K: TryInto<ShortStr<'k>>,
        TooLong: From<E::Error> + From<K::Error>,
    {
        let Publish {
            mut unsent, slow, ..
        } = self.publish(exchange, routing_key, message);
        if let Some(Slow::Refused(reason)) = slow.map(|slow| *slow) {
            return Err(PublishError::new(reason, unsent.take()));
        }
        self.send(&mut unsent)
            .map_err(|reason| PublishError::new(reason, unsent.take()))
    }

    /// Publishes a message if it can be sent at once. Otherwise the message stays in `unsent`.
    #[inline]
    pub(crate) fn send(&self, unsent: &mut Unsent) -> Result<M::Sent, NotSent> {
        let span = PublishSpan::begin(self.core.id().number, unsent);
        match self.core.publish(unsent) {
            Ok(published) => Ok(M::sent(&self.core, published, span)),
            Err(reason) => {
                span.refused();
                Err(reason)
            }
        }
    }
}

/// The future of [`Channel::publish`].
#[must_use = "nothing is sent before it is awaited"]
pub struct Publish<'c, M> {
    channel: &'c Channel<M>,
    unsent: Unsent,
    /// Set if the message could not be sent at once.
    slow: Option<Box<Slow>>,
}

enum Slow {
    Refused(NotSent),
    Waiting(Pin<Box<Waiting>>, PublishSpan),
}

type Waiting = dyn Future<Output = Result<Option<PublishSeq>, PublishError>> + Send;

impl<M: Mode> Future for Publish<'_, M> {
    type Output = Result<M::Sent, PublishError>;

    /// # Panics
    /// If polled again after it has completed.
    #[inline]
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = &mut *self;
        if this.slow.is_some() {
            return this.poll_slowly(cx);
        }
        let core = &this.channel.core;
        let span = PublishSpan::begin(core.id().number, &mut this.unsent);
        match core.publish(&mut this.unsent) {
            Ok(published) => Poll::Ready(Ok(M::sent(core, published, span))),
            Err(reason) => {
                this.refused(reason, span);
                this.poll_slowly(cx)
            }
        }
    }
}

impl<M: Mode> Publish<'_, M> {
    /// Sets `slow` after the first attempt to send has failed. If the reason is temporary, stores a future that waits
    /// for room. Otherwise stores the reason.
    #[cold]
    fn refused(&mut self, reason: NotSent, span: PublishSpan) {
        let Channel { core, mode } = self.channel;
        let slow = match reason.is_temporary() {
            true => {
                let unsent = Unsent::new(self.unsent.take());
                let published = core.clone().publish_within(unsent, reason, mode.wait());
                Slow::Waiting(Box::pin(published), span)
            }
            false => {
                span.refused();
                Slow::Refused(reason)
            }
        };
        self.slow = Some(Box::new(slow));
    }

    #[cold]
    fn poll_slowly(&mut self, cx: &mut Context<'_>) -> Poll<Result<M::Sent, PublishError>> {
        let published = match self.slow.as_deref_mut() {
            Some(Slow::Waiting(waiting, _)) => Some(std::task::ready!(waiting.as_mut().poll(cx))),
            Some(Slow::Refused(_)) | None => None,
        };
        // After this, `unsent` is empty and another poll panics.
        Poll::Ready(match (self.slow.take().map(|slow| *slow), published) {
            (Some(Slow::Waiting(_, span)), Some(Ok(published))) => {
                Ok(M::sent(&self.channel.core, published, span))
            }
            (Some(Slow::Waiting(_, span)), Some(Err(error))) => {
                span.refused();
                Err(error)
            }
            (Some(Slow::Refused(reason)), _) => Err(PublishError::new(reason, self.unsent.take())),
            (Some(Slow::Waiting(..)) | None, _) => return Poll::Pending,
        })
    }
}
