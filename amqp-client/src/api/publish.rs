//! Publishing on a channel in any mode: plain, confirm or transactional.

use std::pin::Pin;
use std::task::{Context, Poll};

use amqp_codec::{ShortStr, TooLong};

use super::channel::{Channel, Mode};
use crate::driver::{Patience, PublishSpan, Yielding};
use crate::error::{NotSent, PublishError};
use crate::message::{IdOrigin, Message, Publication, Unsent};
use crate::names::{owned, placeholder_error};
use crate::proto::PublishSeq;

impl<M: Mode> Channel<M> {
    /// Publishes a message to an exchange (basic.publish). The default exchange, `""`, routes the message to the queue
    /// whose name is the routing key.
    ///
    /// Waits while too many publishes are unconfirmed, while the outgoing buffer is full, or while the broker has
    /// blocked the connection. The wait is limited to 30 seconds, unless
    /// [`ConfirmOptions::wait`](crate::ConfirmOptions::wait) sets another limit. Waiting tasks are woken in the order
    /// of their calls, but a new publish may overtake them. A publish also lets the runtime run first if the program
    /// has kept the connection's task from running for a whole heartbeat interval.
    ///
    /// When the call succeeds, the message is in the outgoing buffer. The message may be lost if the program exits
    /// before [`flush`](Self::flush) or [`Connection::close`](super::Connection::close) returns.
    ///
    /// In confirm mode the result is a [`Confirm`](super::Confirm), a future that resolves to the outcome of the
    /// publish. You can await each `Confirm` immediately, or collect many and await them later. In other modes a
    /// publish has no outcome, and the stream from [`returns`](Self::returns) yields the mandatory messages that were
    /// unroutable.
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
    /// Fails if the channel or connection is closed, if the message is invalid, or if the wait described above times
    /// out. Nothing was sent, and the error contains the message.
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
        let mut name_error = None;
        let publication = Publication {
            exchange: owned("exchange", exchange, &mut name_error),
            routing_key: owned("routing key", routing_key, &mut name_error),
            message,
        };
        Publish {
            channel: self,
            unsent: Unsent::new(publication),
            slow_path: name_error.map(|error| Box::new(SlowPath::Refused((*error).into()))),
            yielding: Yielding::default(),
        }
    }

    /// Publishes a message again, with the same exchange and routing key. Use this method for messages that were
    /// returned, nacked or not sent.
    ///
    /// # Errors
    /// Like [`publish`](Self::publish).
    ///
    /// # Cancel safety
    /// Like [`publish`](Self::publish).
    #[inline]
    pub fn publish_again(&self, publication: Publication) -> Publish<'_, M> {
        let name_error = placeholder_error(&publication);
        Publish {
            channel: self,
            unsent: Unsent::new(publication),
            slow_path: name_error.map(|error| Box::new(SlowPath::Refused(error.into()))),
            yielding: Yielding::default(),
        }
    }

    /// Publishes a message if it can be sent without waiting.
    ///
    /// # Errors
    /// Fails in the same cases as [`publish`](Self::publish). Where `publish` would wait, this method fails with a
    /// reason such as [`NotSent::Full`](crate::error::NotSent::Full) or
    /// [`NotSent::Blocked`](crate::error::NotSent::Blocked).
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
            mut unsent,
            slow_path,
            ..
        } = self.publish(exchange, routing_key, message);
        if let Some(SlowPath::Refused(reason)) = slow_path.map(|slow_path| *slow_path) {
            return Err(PublishError::new(reason, unsent.take()));
        }
        self.mode.note_publish();
        let span: PublishSpan = PublishSpan::begin(self.core.id().number, &mut unsent);
        match self.core.publish(&mut unsent) {
            Ok(published) => Ok(M::sent(&self.core, published, span)),
            Err(reason) => {
                span.refused();
                Err(PublishError::new(reason, unsent.take()))
            }
        }
    }
}

/// The future returned by [`Channel::publish`].
#[must_use = "nothing is sent before it is awaited"]
pub struct Publish<'c, M> {
    channel: &'c Channel<M>,
    unsent: Unsent,
    /// The state of a publish that could not be sent immediately. `None` on the fast path.
    slow_path: Option<Box<SlowPath>>,
    yielding: Yielding,
}

enum SlowPath {
    Refused(NotSent),
    Waiting(Pin<Box<Waiting>>, PublishSpan),
}

type Waiting = dyn Future<Output = Result<Option<PublishSeq>, PublishError>> + Send;

impl<M: Mode> Future for Publish<'_, M> {
    type Output = Result<M::Sent, PublishError>;

    /// # Panics
    /// If polled again after it has completed.
    // Without `always`, this method is not inlined, which costs each publish a call.
    #[inline(always)]
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = &mut *self;
        if this.slow_path.is_some() {
            return this.poll_slow_path(cx);
        }
        let core = &this.channel.core;
        // This comes first, because a future that is dropped while it is pending must send nothing.
        std::task::ready!(
            this.yielding
                .poll(cx, Patience::Publishing, || Some(core.shared()))
        );
        this.channel.mode.note_publish();
        let span = PublishSpan::begin(core.id().number, &mut this.unsent);
        match core.publish(&mut this.unsent) {
            Ok(published) => Poll::Ready(Ok(M::sent(core, published, span))),
            Err(reason) => {
                this.enter_slow_path(reason, span);
                this.poll_slow_path(cx)
            }
        }
    }
}

impl<M: Mode> Publish<'_, M> {
    pub(crate) fn with_id_origin(mut self, id_origin: IdOrigin) -> Self {
        self.unsent.id_origin = id_origin;
        self
    }

    /// Sets `slow_path` after the first attempt to send has failed. If the reason is temporary, stores a future that
    /// waits until the message can be sent. Otherwise stores the reason.
    #[cold]
    fn enter_slow_path(&mut self, reason: NotSent, mut span: PublishSpan) {
        let Channel { core, mode } = self.channel;
        let slow_path = match reason.is_temporary() {
            true => {
                let mut unsent = Unsent::new(self.unsent.take());
                unsent.id_origin = self.unsent.id_origin;
                let published = core.clone().publish_within(unsent, reason, mode.wait());
                span.on_drop(Some("refused"));
                SlowPath::Waiting(Box::pin(published), span)
            }
            false => {
                span.refused();
                SlowPath::Refused(reason)
            }
        };
        self.slow_path = Some(Box::new(slow_path));
    }

    #[cold]
    fn poll_slow_path(&mut self, cx: &mut Context<'_>) -> Poll<Result<M::Sent, PublishError>> {
        let published = match self.slow_path.as_deref_mut() {
            Some(SlowPath::Waiting(waiting, _)) => {
                Some(std::task::ready!(waiting.as_mut().poll(cx)))
            }
            Some(SlowPath::Refused(_)) | None => None,
        };
        // Once the result is returned, `unsent` is empty, so another poll panics.
        Poll::Ready(
            match (self.slow_path.take().map(|slow_path| *slow_path), published) {
                (Some(SlowPath::Waiting(_, mut span)), Some(Ok(published))) => {
                    span.on_drop(None);
                    Ok(M::sent(&self.channel.core, published, span))
                }
                (Some(SlowPath::Waiting(_, span)), Some(Err(error))) => {
                    span.refused();
                    Err(error)
                }
                (Some(SlowPath::Refused(reason)), _) => {
                    Err(PublishError::new(reason, self.unsent.take()))
                }
                (Some(SlowPath::Waiting(..)) | None, _) => return Poll::Pending,
            },
        )
    }
}

impl<M> std::fmt::Debug for Publish<'_, M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Publish")
            .field("channel", self.channel)
            .finish_non_exhaustive()
    }
}
