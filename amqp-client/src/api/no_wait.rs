//! Methods without a reply.

use std::sync::Arc;

use amqp_codec::{MethodFields, MethodId, ShortStr, TooLong, exchange, queue};

use super::{Consume, Consumer};
use crate::declare::Destination;
use crate::declare::{
    Binding, ExchangeDeclare, ExchangeDelete, QueueDeclare, QueueDelete, checked,
};
use crate::driver::ChannelCore;
use crate::error::UsageError;

/// Sends methods with the no-wait flag, so the server does not reply. [`Channel::no_wait`](super::Channel::no_wait)
/// returns this type.
///
/// The calls are not async. When a call returns `Ok`, the method is in the outgoing buffer:
///
/// - The server processes the method after everything that was sent earlier on the channel, including publishes and
///   acks, and before everything that is sent later. It also follows the synchronous calls that are still
///   queued behind an unanswered call.
/// - If a later synchronous call on the same channel succeeds, the method has taken effect.
/// - If the server refuses the method, it closes the channel. [`Channel::close_reason`](super::Channel::close_reason)
///   and the errors of later calls name the refused method. Publishes that are still unconfirmed when the channel
///   closes have an unknown outcome.
///
/// queue.unbind and basic.qos do not have a no-wait flag.
///
/// ```no_run
/// use amqp_client::{Binding, Connection, QueueDeclare};
///
/// # async fn example(connection: Connection) -> Result<(), amqp_client::Error> {
/// let channel = connection.open_channel().await?;
/// // Creates a thousand bindings in one round trip.
/// channel.queue_declare(QueueDeclare::new("orders").durable()).await?;
/// for customer in 0..1000 {
///     let binding = Binding::queue("orders").to("amq.topic");
///     channel.no_wait().bind(binding.key(format!("order.{customer}")))?;
/// }
/// // If this succeeds, all bindings exist. Otherwise the error names the method that was refused.
/// channel.queue_declare(QueueDeclare::new("orders").passive()).await?;
/// # Ok(())
/// # }
/// ```
///
/// # Errors
/// Each call makes the same checks as its counterpart on `Channel`. An invalid call returns a [`UsageError`] and sends
/// nothing.
#[derive(Clone, Copy)]
pub struct NoWait<'c> {
    core: &'c Arc<ChannelCore>,
}

impl<'c> NoWait<'c> {
    pub(super) fn new(core: &'c Arc<ChannelCore>) -> Self {
        NoWait { core }
    }

    fn send(self, method: &impl MethodFields) -> Result<(), UsageError> {
        self.core.with(|view| view.send(method))
    }

    /// [`Channel::exchange_declare`](super::Channel::exchange_declare) without a reply. If a passive declaration finds
    /// no exchange, the server closes the channel.
    ///
    /// # Errors
    /// Fails if the name is reserved or too long, if the exchange is the default exchange, if an argument is invalid,
    /// or if the channel is not open.
    pub fn exchange_declare(self, declare: ExchangeDeclare) -> Result<(), UsageError> {
        self.send(&exchange::Declare {
            no_wait: true,
            ..checked::exchange_declare(&declare)?
        })
    }

    /// [`Channel::exchange_delete`](super::Channel::exchange_delete) without a reply.
    ///
    /// # Errors
    /// Fails if the name is reserved or too long, if the exchange is the default exchange, or if the channel is not
    /// open.
    pub fn exchange_delete(self, delete: ExchangeDelete) -> Result<(), UsageError> {
        self.send(&exchange::Delete {
            no_wait: true,
            ..checked::exchange_delete(&delete)?.clone()
        })
    }

    /// [`Channel::queue_declare`](super::Channel::queue_declare) without a reply. If the name is empty, the client does
    /// not learn the name that the server chooses. Later methods can refer to the queue with an empty name, until
    /// another queue is declared on the channel.
    ///
    /// # Errors
    /// Fails if the name is reserved or too long, if an argument is invalid, or if the channel is not open.
    pub fn queue_declare(self, declare: QueueDeclare) -> Result<(), UsageError> {
        self.send(&queue::Declare {
            no_wait: true,
            ..checked::queue_declare(&declare)?
        })
    }

    /// [`Channel::bind`](super::Channel::bind) without a reply.
    ///
    /// # Errors
    /// Fails if a name or key is too long, if the exchange is the default exchange, if an argument is invalid, or if
    /// the channel is not open.
    pub fn bind(self, binding: Binding) -> Result<(), UsageError> {
        match checked::binding(binding)? {
            (Destination::Queue, bind) => self.send(&queue::Bind {
                no_wait: true,
                ..checked::queue_bind(bind)
            }),
            (Destination::Exchange, bind) => self.send(&exchange::Bind {
                no_wait: true,
                ..bind
            }),
        }
    }

    /// [`Channel::unbind`](super::Channel::unbind) without a reply. Supports only exchange-to-exchange bindings.
    ///
    /// # Errors
    /// Like [`bind`](Self::bind). A queue binding fails with [`UsageError::NeedsAnswer`], because queue.unbind always
    /// has a reply.
    pub fn unbind(self, binding: Binding) -> Result<(), UsageError> {
        match checked::binding(binding)? {
            (Destination::Queue, _) => Err(UsageError::NeedsAnswer(MethodId::QUEUE_UNBIND)),
            (Destination::Exchange, bind) => self.send(&exchange::Unbind {
                no_wait: true,
                ..checked::exchange_unbind(bind)
            }),
        }
    }

    /// [`Channel::queue_purge`](super::Channel::queue_purge) without a reply.
    ///
    /// # Errors
    /// Fails if the name is too long or the channel is not open.
    pub fn queue_purge<'a>(
        self,
        queue: impl TryInto<ShortStr<'a>, Error: Into<TooLong>>,
    ) -> Result<(), UsageError> {
        self.send(&queue::Purge {
            no_wait: true,
            ..checked::queue_purge(queue)?
        })
    }

    /// [`Channel::queue_delete`](super::Channel::queue_delete) without a reply.
    ///
    /// # Errors
    /// Fails if the name is too long or the channel is not open.
    pub fn queue_delete(self, delete: QueueDelete) -> Result<(), UsageError> {
        self.send(&queue::Delete {
            no_wait: true,
            ..delete.method()?.clone()
        })
    }

    /// [`Channel::consume`](super::Channel::consume) without a reply. The consumer must have a [tag](Consume::tag). If
    /// the server refuses the consumer, it closes the channel, and the consumer's stream ends with the server's error.
    ///
    /// [`Consumer::cancel_no_wait`] cancels a consumer without waiting.
    ///
    /// # Errors
    /// Fails if the tag is missing or in use, if a name is too long, if an argument is invalid, or if the channel is
    /// not open. A tag is in use until its consumer is cancelled or dropped. For a tag that the channel has used before,
    /// the client leaves out the no-wait flag, so that the reply separates the deliveries of the two consumers.
    pub fn consume(self, consume: Consume) -> Result<Consumer, UsageError> {
        Consumer::start_no_wait(self.core, consume)
    }
}

impl std::fmt::Debug for NoWait<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NoWait")
            .field("channel", &self.core.id().number)
            .finish_non_exhaustive()
    }
}
