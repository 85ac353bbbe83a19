//! Declares and deletes exchanges, queues and bindings.

use super::ChannelView;
use crate::declare::{
    Binding, Destination, ExchangeDeclare, ExchangeDelete, QueueDeclare, QueueDelete, checked,
};
use crate::error::UsageError;
use crate::proto::ids::RequestId;
use crate::proto::publishes::PublishData;

/// # Declarations
///
/// Each of these is a [`call`](Self::call), whose reply is a [`Reply::Method`](crate::proto::Reply::Method).
impl<P: PublishData> ChannelView<'_, P> {
    /// Declares an exchange.
    ///
    /// # Errors
    /// The channel is not open, the builder was given an invalid value, or the name is empty or reserved.
    pub fn exchange_declare(
        &mut self,
        request: RequestId,
        declare: ExchangeDeclare,
    ) -> Result<(), UsageError> {
        self.call(request, &checked::exchange_declare(&declare)?)
    }

    /// Deletes an exchange.
    ///
    /// # Errors
    /// The channel is not open, or the name is too long, empty or reserved.
    pub fn exchange_delete(
        &mut self,
        request: RequestId,
        delete: ExchangeDelete,
    ) -> Result<(), UsageError> {
        self.call(request, checked::exchange_delete(&delete)?)
    }

    /// Declares a queue. The reply is a queue.declare-ok, with the queue's name and its counts.
    ///
    /// # Errors
    /// The channel is not open, the builder was given an invalid value, or the name is reserved.
    pub fn queue_declare(
        &mut self,
        request: RequestId,
        declare: QueueDeclare,
    ) -> Result<(), UsageError> {
        self.call(request, &checked::queue_declare(&declare)?)
    }

    /// Deletes a queue.
    ///
    /// # Errors
    /// The channel is not open, or the name is too long.
    pub fn queue_delete(
        &mut self,
        request: RequestId,
        delete: QueueDelete,
    ) -> Result<(), UsageError> {
        self.call(request, delete.method()?)
    }

    /// Binds a queue or an exchange to an exchange.
    ///
    /// # Errors
    /// The channel is not open, the builder was given an invalid value, or the binding names the default exchange.
    pub fn bind(&mut self, request: RequestId, binding: Binding) -> Result<(), UsageError> {
        match checked::binding(binding)? {
            (Destination::Queue, bind) => self.call(request, &checked::queue_bind(bind)),
            (Destination::Exchange, bind) => self.call(request, &bind),
        }
    }

    /// Removes a binding.
    ///
    /// # Errors
    /// Fails in the same cases as [`bind`](Self::bind).
    pub fn unbind(&mut self, request: RequestId, binding: Binding) -> Result<(), UsageError> {
        match checked::binding(binding)? {
            (Destination::Queue, bind) => self.call(request, &checked::queue_unbind(bind)),
            (Destination::Exchange, bind) => self.call(request, &checked::exchange_unbind(bind)),
        }
    }
}
