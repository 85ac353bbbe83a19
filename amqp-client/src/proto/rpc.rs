//! The synchronous methods of one channel. Only one is on the wire at a time.

#![expect(
    clippy::arithmetic_side_effects,
    reason = "counts methods that were sent and not answered"
)]

use std::collections::VecDeque;

use amqp_codec::{MethodId, ShortStr};

use super::ids::RequestId;

/// A synchronous method that waits for its turn or for its reply.
#[derive(Debug)]
pub(super) struct Rpc {
    /// The caller's request. `None` if the client sent the method by itself, or if the caller gave up. The client still
    /// waits for the reply, so that later replies match their methods. If the caller gave up an open, consume or get,
    /// the client undoes that method after the reply.
    pub(super) request: Option<RequestId>,
    /// The id of the method, used to match a reply or an error to this entry.
    pub(super) method: MethodId,
    /// For consume and get: whether deliveries need no ack.
    pub(super) no_ack: bool,
    /// For consume: the prefetch of the consumer. For qos: that of the whole channel.
    pub(super) prefetch: Option<u16>,
    /// For consume and cancel: the consumer tag. Empty if the server chooses it.
    pub(super) consumer_tag: ShortStr<'static>,
    /// The encoded method frame. Empty once it is sent.
    pub(super) frame: Vec<u8>,
}

/// The method to send next.
pub(super) struct ToSend {
    pub(super) method: MethodId,
    /// For basic.consume: the prefetch to set before the consumer starts. For basic.qos: the prefetch of the whole
    /// channel.
    pub(super) prefetch: Option<u16>,
    pub(super) frame: Vec<u8>,
}

/// What happened to a request whose caller gave up.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Abandoned {
    /// It was not sent.
    Unsent(MethodId),
    /// It was sent, or is a cancel that will be sent. Its reply will be ignored.
    Unanswered(MethodId),
}

/// The queue of synchronous methods. Each is sent when the one before it has been answered, because RabbitMQ may answer
/// pipelined methods of one channel out of order (queue.delete-ok before consume-ok).
#[derive(Debug, Default)]
pub(super) struct RpcQueue {
    /// If `in_flight` is set, the front method was sent and waits for its reply.
    queue: VecDeque<Rpc>,
    in_flight: bool,
    /// The number of unanswered basic.qos that the client sent to set a consumer's prefetch. They are not in `queue`.
    prefetches: usize,
}

impl RpcQueue {
    /// Adds a method. The caller then sends [`next`](Self::next).
    pub(super) fn push(&mut self, rpc: Rpc) {
        self.queue.push_back(rpc);
    }

    /// Adds a method before all others, to undo the effect of the reply that has just arrived.
    pub(super) fn push_first(&mut self, rpc: Rpc) {
        debug_assert!(!self.in_flight, "a reply has just come");
        self.queue.push_front(rpc);
    }

    /// Returns the method to send now. `None` while an earlier method is unanswered.
    pub(super) fn next(&mut self) -> Option<ToSend> {
        if self.in_flight {
            return None;
        }
        let front = self.queue.front_mut()?;
        self.in_flight = true;
        Some(ToSend {
            method: front.method,
            prefetch: front.prefetch,
            frame: std::mem::take(&mut front.frame),
        })
    }

    /// A basic.qos for a consumer was sent.
    pub(super) fn prefetch_sent(&mut self) {
        self.prefetches += 1;
    }

    /// Handles basic.qos-ok. Returns `true` if it answers a basic.qos that the client sent for a consumer. No caller
    /// waits for that reply.
    ///
    /// A qos-ok does not say which basic.qos it answers. The client therefore counts each qos-ok against `prefetches`
    /// first. A qos-ok goes to a caller only when `prefetches` is 0.
    pub(super) fn recv_prefetch_ok(&mut self) -> bool {
        let answers = self.prefetches > 0;
        self.prefetches -= usize::from(answers);
        answers
    }

    /// The method that was sent and is not answered.
    pub(super) fn awaited(&self) -> Option<&Rpc> {
        self.queue.front().filter(|_| self.in_flight)
    }

    /// The last queued method that starts or cancels the consumer with this tag.
    pub(super) fn last_of_consumer(&self, consumer_tag: &ShortStr<'_>) -> Option<&Rpc> {
        let about = |rpc: &&Rpc| rpc.consumer_tag == *consumer_tag;
        self.queue.iter().rev().find(about)
    }

    /// Whether a queued method cancels the consumer with this tag.
    pub(super) fn cancels(&self, consumer_tag: &ShortStr<'_>) -> bool {
        let cancel = |rpc: &Rpc| rpc.method == MethodId::BASIC_CANCEL;
        self.queue
            .iter()
            .any(|rpc| cancel(rpc) && rpc.consumer_tag == *consumer_tag)
    }

    /// Returns the method that this reply answers, if any.
    pub(super) fn recv_reply(&mut self, reply: MethodId) -> Option<Rpc> {
        let expected = self.awaited()?.method.replies().contains(&reply);
        if !expected {
            return None;
        }
        self.in_flight = false;
        self.queue.pop_front()
    }

    /// Gives up a request.
    pub(super) fn abandon(&mut self, request: RequestId) -> Option<Abandoned> {
        let index = self
            .queue
            .iter()
            .position(|rpc| rpc.request == Some(request))?;
        let rpc = self.queue.get_mut(index)?;
        // A cancel stays queued. A dropped consumer, or a later consume with the same tag, may rely on the cancel.
        if (index == 0 && self.in_flight) || rpc.method == MethodId::BASIC_CANCEL {
            rpc.request = None;
            return Some(Abandoned::Unanswered(rpc.method));
        }
        let rpc = self.queue.remove(index)?;
        Some(Abandoned::Unsent(rpc.method))
    }

    /// Removes all methods. Returns the requests that wait for a reply, with their methods.
    pub(super) fn fail_all(&mut self) -> impl Iterator<Item = (RequestId, MethodId)> + use<> {
        self.in_flight = false;
        std::mem::take(&mut self.queue)
            .into_iter()
            .filter_map(|rpc| Some((rpc.request?, rpc.method)))
    }
}
