//! Waiting for the reply to a synchronous method.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use amqp_codec::{MethodId, Request};
use tracing::Instrument;

use super::state::Shared;
use super::trace::{fail, rpc_span};
use crate::error::{Closed, Error, Initiator, Operation, UsageError};
use crate::proto::{ChannelId, Reply, RequestError, RequestId};

/// A future for the reply to a synchronous method that has been sent or queued. Dropping the `Call` abandons the
/// request, and releases any resource that the reply provides. For example, a new consumer is cancelled, and a message
/// from basic.get is requeued.
pub(crate) struct Call {
    shared: Arc<Shared>,
    request: RequestId,
    channel: ChannelId,
    done: bool,
}

impl Call {
    pub(crate) fn new(shared: Arc<Shared>, request: RequestId, channel: ChannelId) -> Self {
        Call {
            shared,
            request,
            channel,
            done: false,
        }
    }

    pub(crate) fn request(&self) -> RequestId {
        self.request
    }

    /// Creates a call on channel 0. Abandoning such a call does not need to release any resource.
    pub(crate) fn of_connection(shared: Arc<Shared>, request: RequestId) -> Self {
        // No channel has this id.
        let no_channel = ChannelId {
            connection: 0,
            incarnation: 0,
            number: 0,
        };
        Call::new(shared, request, no_channel)
    }

    /// Waits for the reply to the method `M`, and converts it to `M::Reply`.
    pub(crate) async fn reply<M: Request>(self) -> Result<M::Reply, Error> {
        let method = match self.answer(M::ID).await? {
            Reply::Method(method) => method.try_into().ok(),
            _ => None,
        };
        // The conversion cannot fail, because the `proto` state machine has matched the reply to its request.
        method.ok_or_else(|| UsageError::WrongMode.into())
    }

    /// Waits until the request is answered, fails or times out.
    pub(crate) async fn answer(self, method: MethodId) -> Result<Reply, RequestError> {
        let span = rpc_span(self.channel, Operation::Reply(method));
        let answer = self.instrument(span.clone()).await;
        match &answer {
            Ok(_) => {}
            Err(RequestError::ChannelClosed { .. }) => fail(&span, "ChannelClosed"),
            Err(RequestError::ConnectionClosed { .. }) => fail(&span, "ConnectionClosed"),
            Err(RequestError::Usage(_)) => fail(&span, "Usage"),
            Err(RequestError::TimedOut { .. } | RequestError::ConnectionStalled { .. }) => {
                fail(&span, "Timeout")
            }
            Err(RequestError::MessageTooLarge(_)) => fail(&span, "MessageTooLarge"),
        }
        answer
    }
}

impl Future for Call {
    type Output = Result<Reply, RequestError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let request = self.request;
        let answer = self
            .shared
            .poll(cx, |state, wakeup| state.poll_request(request, wakeup));
        self.done = answer.is_ready();
        answer
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        if !self.done {
            self.shared
                .with(|state| state.abandon_request(self.request, self.channel));
        }
    }
}

/// Returns the result of closing the connection. The result is `Ok` only if the client started the close and the
/// connection ended cleanly.
pub(crate) fn close_result(closed: Arc<Closed>) -> Result<(), Error> {
    match (closed.initiator, &closed.cause) {
        (Initiator::Client, None) => Ok(()),
        _ => Err(UsageError::ConnectionClosed(closed).into()),
    }
}
