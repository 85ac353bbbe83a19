//! The operations that a consumer's handle performs on the connection's state.

use std::task::{Context, Poll};

use amqp_codec::{MethodId, ShortStr, basic};
use tracing::{Instrument, Level};

use super::call::Call;
use super::event::Event;
use super::handle::{ChannelCore, View};
use super::state::{Bounds, ConsumerEnd, DeliveryBatch, State};
use super::trace;
use crate::error::{Error, MessageTooLarge, UsageError};
use crate::outcome::UnknownReason;
use crate::proto::{ConsumerId, Delivery, Reply, RequestId};

impl ChannelCore {
    /// Gets one message, and the number of messages left in the queue.
    pub(crate) async fn get(&self, get: &basic::Get<'_>) -> Result<Option<(Delivery, u32)>, Error> {
        let span = trace::receive_span(self.id(), &get.queue);
        let reply = async {
            let call = self.send(|view, request| view.get(request, get))?;
            Ok::<Reply, Error>(call.answer(MethodId::BASIC_GET).await?)
        };
        match reply.instrument(span.clone()).await {
            Ok(Reply::Got(Some(got))) => {
                trace::received(&span, &got.0);
                Ok(Some(got))
            }
            Ok(_) => Ok(None),
            Err(error) => {
                trace::fail(&span, &format!("{:?}", error.kind()));
                Err(error)
            }
        }
    }

    /// Starts a consumer. `send` sends basic.consume. `taken` will hold the deliveries that the consumer's handle has
    /// taken from the connection's state but has not yielded yet.
    pub(crate) fn start_consumer(
        &self,
        send: impl FnOnce(&mut View<'_>, RequestId) -> Result<(), UsageError>,
        bounds: &Bounds,
        taken: &DeliveryBatch,
    ) -> Result<(ConsumerId, Call), UsageError> {
        let call = self.start_call(send, |state, request| {
            state.add_consumer(self.slot(), ConsumerId(request), bounds, taken);
        })?;
        Ok((ConsumerId(call.request()), call))
    }

    /// Starts a consumer without waiting for a reply.
    pub(crate) fn start_consumer_no_wait(
        &self,
        send: impl FnOnce(&mut View<'_>, ConsumerId) -> Result<(), UsageError>,
        bounds: &Bounds,
        taken: &DeliveryBatch,
    ) -> Result<ConsumerId, UsageError> {
        self.shared().with(|state| {
            let id = ConsumerId(state.conn.next_request());
            let channel = state.conn.channel(self.id());
            let sent = channel.and_then(|mut view| send(&mut view, id));
            sent.map_err(|error| state.with_close_reason(self.slot(), error))?;
            state.add_consumer(self.slot(), id, bounds, taken);
            Ok(id)
        })
    }

    /// Cancels a consumer. Returns `None` if the consumer was already cancelled.
    pub(crate) fn cancel_consumer(
        &self,
        consumer: ConsumerId,
        tag: ShortStr<'static>,
    ) -> Result<Option<Call>, UsageError> {
        if self.shared().read(|state| state.is_cancelled(consumer)) {
            return Ok(None);
        }
        let send = |view: &mut View<'_>, request| view.cancel(request, tag);
        self.start_call(send, |state, request| state.add_cancel(request, consumer))
            .map(Some)
    }

    pub(crate) fn cancel_once(&self, consumer: ConsumerId, tag: ShortStr<'static>) {
        self.shared()
            .with(|state| state.cancel_once(self.id(), consumer, tag));
    }

    /// Cancels a consumer if its channel has so many unsettled deliveries, or has ended. The lock
    /// keeps any ack from coming between the count and the cancel.
    pub(crate) fn cancel_if_unsettled(
        &self,
        consumer: ConsumerId,
        tag: ShortStr<'static>,
        deliveries: usize,
    ) -> bool {
        self.shared().with(|state| {
            if matches!(state.conn.channel(self.id()), Ok(view) if view.unsettled() < deliveries) {
                return false;
            }
            state.cancel_once(self.id(), consumer, tag);
            true
        })
    }

    /// Returns the next delivery, and moves further deliveries to the consumer's [`DeliveryBatch`] buffer,
    /// which must be empty.
    pub(crate) fn poll_deliveries(
        &self,
        consumer: ConsumerId,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Delivery, ConsumerEnd>> {
        self.shared().poll(cx, |state: &mut State, wakeup| {
            state.poll_deliveries(consumer, wakeup)
        })
    }

    pub(crate) fn report_too_large(&self, message: MessageTooLarge) {
        let event = Event::MessageTooLarge {
            channel: self.id(),
            message,
        };
        self.shared()
            .with(|state| state.emit_event(Level::WARN, event));
    }

    /// Removes a consumer after its handle has told the program that the consumer has ended.
    pub(crate) fn forget_consumer(&self, consumer: ConsumerId) {
        self.shared().with(|state| state.forget_consumer(consumer));
    }

    /// Cancels a consumer that the program has dropped.
    pub(crate) fn drop_consumer(&self, consumer: ConsumerId) {
        self.shared().with(|state| state.drop_consumer(consumer));
    }

    pub(crate) fn why_unconfirmed(&self) -> UnknownReason {
        self.shared().read(State::why_unconfirmed)
    }

    pub(crate) fn requeue_unread(&self, consumer: ConsumerId) {
        self.shared().with(|state| state.requeue_unread(consumer));
    }
}
