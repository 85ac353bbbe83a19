//! Synchronous methods that wait for their replies.

use std::task::{Poll, Waker};
use std::time::Instant;

use amqp_codec::MethodId;

use super::State;
use crate::driver::later::Wakeup;
use crate::error::UsageError;
use crate::proto::{ChannelId, ConsumerId, Reply, RequestError, RequestId};

/// A request whose caller has not taken the reply yet.
#[derive(Default)]
pub(super) struct RequestSlot {
    answer: Option<Result<Reply, RequestError>>,
    waker: Option<Waker>,
    /// The time at which the request times out.
    deadline: Option<Instant>,
    /// Whether the request has timed out.
    expired: bool,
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

    /// Sets the deadline of a request. The connection's task enforces the deadline, because only that task knows
    /// whether a reply has arrived but is still unread.
    pub(in crate::driver) fn set_request_deadline(
        &mut self,
        request: RequestId,
        deadline: Instant,
    ) {
        if let Some(slot) = self.requests.get_mut(&request) {
            slot.deadline = Some(deadline);
            self.request_deadlines.insert((deadline, request));
        }
    }

    /// Polls for the reply to a request. Returns `Ready(None)` if the request has timed out.
    pub(in crate::driver) fn poll_request(
        &mut self,
        request: RequestId,
        wakeup: &mut Wakeup<'_>,
    ) -> Poll<Option<Result<Reply, RequestError>>> {
        let Some(slot) = self.requests.get_mut(&request) else {
            return Poll::Pending;
        };
        if slot.answer.is_some() {
            let slot = self.take_request(request);
            return Poll::Ready(slot.and_then(|slot| slot.answer));
        }
        if slot.expired {
            return Poll::Ready(None);
        }
        wakeup.store(&mut slot.waker, &mut self.later);
        Poll::Pending
    }

    fn take_request(&mut self, request: RequestId) -> Option<RequestSlot> {
        let slot = self.requests.remove(&request)?;
        if let Some(deadline) = slot.deadline {
            self.request_deadlines.remove(&(deadline, request));
        }
        Some(slot)
    }

    /// Returns the earliest deadline among the connection's own timers and all requests.
    pub(in crate::driver) fn poll_timeout(&self) -> Option<Instant> {
        let request_deadline = self.request_deadlines.first().map(|(at, _)| *at);
        let deadlines = [self.conn.poll_timeout(), request_deadline];
        deadlines.into_iter().flatten().min()
    }

    /// Handles deadlines up to `now`. Wakes the callers of requests that were not answered in time.
    pub(in crate::driver) fn handle_timeout(&mut self, now: Instant) {
        self.conn.handle_timeout(now);
        while let Some(&(at, request)) = self.request_deadlines.first()
            && at <= now
        {
            self.request_deadlines.pop_first();
            if let Some(slot) = self.requests.get_mut(&request) {
                slot.expired = true;
                self.later.wake(slot.waker.take());
            }
        }
    }

    /// Registers a request that cancels a consumer.
    pub(in crate::driver) fn add_cancel(&mut self, request: RequestId, consumer: ConsumerId) {
        self.cancels.insert(request, consumer);
        self.raise_consumer_budget(consumer);
    }

    /// Abandons a request whose caller no longer waits, even if the reply has arrived. Releases what the caller would
    /// have received: requeues the delivery, cancels the consumer, or closes the channel.
    pub(in crate::driver) fn abandon_request(&mut self, request: RequestId, channel: ChannelId) {
        let Some(mut slot) = self.take_request(request) else {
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
