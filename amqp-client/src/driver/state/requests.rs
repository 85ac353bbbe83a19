//! Synchronous methods that wait for their replies.

use std::task::{Poll, Waker};

use amqp_codec::{MethodId, ShortStr};

use super::State;
use crate::driver::later::Wakeup;
use crate::error::UsageError;
use crate::proto::{ChannelId, ConsumerId, Reply, RequestError, RequestId};

/// A request whose caller has not taken the reply yet.
#[derive(Default)]
pub(super) struct RequestSlot {
    answer: Option<Result<Reply, RequestError>>,
    waker: Option<Waker>,
}

impl RequestSlot {
    /// Stores the reply for the caller. Returns the caller's waker.
    pub(super) fn answer(&mut self, answer: Result<Reply, RequestError>) -> Option<Waker> {
        self.answer = Some(answer);
        self.waker.take()
    }
}

impl State {
    /// Registers a request and sends it. If `send` fails, removes the request again.
    pub(in crate::driver) fn request<R>(
        &mut self,
        send: impl FnOnce(&mut State, RequestId) -> Result<R, UsageError>,
    ) -> Result<(RequestId, R), UsageError> {
        let request = self.conn.next_request();
        self.requests.insert(request, RequestSlot::default());
        let sent = send(self, request);
        if sent.is_err() {
            self.requests.remove(&request);
        }
        sent.map(|sent| (request, sent))
    }

    /// Polls for the reply to a request.
    pub(in crate::driver) fn poll_request(
        &mut self,
        request: RequestId,
        wakeup: &mut Wakeup<'_>,
    ) -> Poll<Result<Reply, RequestError>> {
        let Some(slot) = self.requests.get_mut(&request) else {
            return Poll::Pending;
        };
        if let Some(answer) = slot.answer.take() {
            self.requests.remove(&request);
            return Poll::Ready(answer);
        }
        wakeup.store(&mut slot.waker, &mut self.later);
        Poll::Pending
    }

    /// Registers a request that cancels a consumer.
    pub(in crate::driver) fn add_cancel(&mut self, request: RequestId, consumer: ConsumerId) {
        self.cancels.insert(request, consumer);
        self.raise_consumer_budget(consumer);
    }

    /// Cancels a consumer, unless that has begun. A second cancel could hit its successor.
    pub(in crate::driver) fn cancel_once(
        &mut self,
        channel: ChannelId,
        consumer: ConsumerId,
        tag: ShortStr<'static>,
    ) {
        if self.is_cancelled(consumer) || self.cancels.values().any(|other| *other == consumer) {
            return;
        }
        let request: RequestId = self.conn.next_request();
        // If the channel is not open, the consumer ends with it.
        if let Ok(mut view) = self.conn.channel(channel)
            && view.cancel(request, tag).is_ok()
        {
            self.add_cancel(request, consumer);
        }
    }

    /// Abandons a request whose caller no longer waits, even if the reply has arrived. Releases what the caller would
    /// have received: requeues the delivery, cancels the consumer, or closes the channel.
    pub(in crate::driver) fn abandon_request(&mut self, request: RequestId, channel: ChannelId) {
        let Some(mut slot) = self.requests.remove(&request) else {
            return;
        };
        self.later.drop(slot.waker.take());
        if self.cancels.contains_key(&request) {
            return;
        }
        if let Ok(mut view) = self.conn.channel(channel) {
            match slot.answer {
                None => view.abandon(request),
                Some(Err(_) | Ok(Reply::Got(None))) => {}
                Some(Ok(Reply::Got(Some((delivery, _))))) => view.requeue_dropped(&delivery),
                Some(Ok(Reply::Channel(_) | Reply::Committed(_) | Reply::RolledBack(_))) => {
                    view.close_when_settled(None);
                }
                Some(Ok(Reply::Method(method))) => {
                    if let MethodId::CONFIRM_SELECT_OK | MethodId::TX_SELECT_OK = method.id() {
                        view.close_when_settled(None);
                    }
                }
            }
        }
        // If the request was a basic.consume, this call cancels the consumer and requeues its deliveries.
        self.drop_consumer(ConsumerId(request));
    }
}
