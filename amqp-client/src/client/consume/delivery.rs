//! A message that the application holds, and the ways to settle it.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use amqp_codec::ShortStr;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::life::{Life, Phase};
use super::source::{Source, Taken};
use crate::client::session::shared::Shared;
use crate::driver::{process_span, settle_span};
use crate::error::OneLine;
use crate::{api, proto};

/// A message from a queue. Settle it with [`ack`](Self::ack), [`requeue`](Self::requeue),
/// [`requeue_as_failed`](Self::requeue_as_failed) or [`reject`](Self::reject). A message from a stream can only be
/// acked. `Delivery` dereferences to [`proto::Delivery`], which provides the body and the properties.
///
/// Dropping a delivery does not settle it. The broker keeps the message for this consumer, and delivers it again after
/// the channel has closed. When such messages fill the prefetch limit, the subscription is
/// [stalled](crate::client::NotReady::Stalled). [`Consume::requeue_dropped`](crate::Consume::requeue_dropped) prevents
/// that, except on a stream.
#[must_use = "a delivery stays with this consumer until it is settled"]
pub struct Delivery {
    message: api::Delivery,
    /// The offset, if the message is from a stream.
    offset: Option<u64>,
    source: Arc<Source>,
    client: Arc<Shared>,
    since: Instant,
    fate: Mutex<Fate>,
    /// See [`keep_if_from_stream`](Self::keep_if_from_stream).
    is_kept: bool,
    attempt: AtomicU32,
}

/// The result of an ack, requeue or reject. The program does not need to treat any variant as an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Settled {
    /// The ack or nack is on its way to the broker. If the connection is lost or the delivery times out before it
    /// arrives, the broker redelivers the message.
    Sent,
    /// The call came too late: the channel of the delivery has closed, or RabbitMQ 4.3 or later has cancelled its
    /// consumer. If the queue still exists, the message is delivered again, perhaps to another consumer.
    ComesAgain,
    /// Nothing was sent, because the delivery was already settled or needs no ack.
    NotOutstanding,
    /// Nothing was sent, because a stream cannot requeue or reject. The message stays in the stream. The subscription
    /// moves past it when the delivery is acked or dropped.
    Unsupported,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Ack,
    Requeue,
    RequeueAsFailed,
    Reject,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    Held { on_drop: Option<Verdict> },
    Settled(Verdict),
    TakenBack,
}

impl Delivery {
    pub(super) fn new(client: Arc<Shared>, source: Arc<Source>, (message, offset): Taken) -> Self {
        client
            .recorder
            .deliver(message.redelivered(), source.needs_acks());
        let fate = if source.needs_acks() {
            let requeues = source.consume.requeue_dropped && !source.is_stream();
            Fate::Held {
                on_drop: requeues.then_some(Verdict::Requeue),
            }
        } else {
            source.move_past(offset);
            source.life(Life::release);
            Fate::Settled(Verdict::Ack)
        };
        Delivery {
            message,
            offset,
            source,
            client,
            since: Instant::now(),
            fate: Mutex::new(fate),
            is_kept: false,
            attempt: AtomicU32::new(1),
        }
    }

    /// Tells the broker that the message was processed (basic.ack).
    pub fn ack(&self) -> Settled {
        self.settle(Verdict::Ack)
    }

    /// Acks a message that the application had already processed, and counts it in
    /// [`Metrics::duplicates`](crate::client::Metrics::duplicates).
    pub fn ack_duplicate(&self) -> Settled {
        self.client.recorder.duplicate();
        self.ack()
    }

    /// Puts the message back into its queue, to be delivered again (basic.nack with `requeue`). RabbitMQ 4.3 does not
    /// count this against the delivery limit of a quorum queue; earlier versions do.
    pub fn requeue(&self) -> Settled {
        self.settle(Verdict::Requeue)
    }

    /// Puts the message back into its queue, as a failed delivery (basic.reject with `requeue`). On every version of
    /// RabbitMQ, a quorum queue drops or dead-letters the message when the failures exceed its
    /// [delivery limit](crate::QueueDeclare::delivery_limit). A classic queue has no such limit.
    pub fn requeue_as_failed(&self) -> Settled {
        self.settle(Verdict::RequeueAsFailed)
    }

    /// Removes the message from its queue (basic.reject without `requeue`). The message is dead-lettered if the queue
    /// has a dead-letter exchange.
    pub fn reject(&self) -> Settled {
        self.settle(Verdict::Reject)
    }

    /// The number of this attempt of a [`Worker`](crate::client::Worker) to handle the message: 1 at first, 2 for the
    /// first retry, and so on. A redelivery by the broker does not count. Outside a worker it is 1.
    pub fn attempt(&self) -> u32 {
        self.attempt.load(Ordering::Relaxed)
    }

    /// Creates a span for processing the message. With the feature `opentelemetry`, the span belongs to the trace in
    /// which the message was published.
    pub fn process_span(&self) -> tracing::Span {
        process_span(&self.message, self.queue())
    }

    /// Consumes the delivery and returns its body. The delivery cannot be settled afterwards, so this method is meant
    /// for consumers that do not send acks.
    pub fn into_body(mut self) -> Bytes {
        if let Fate::Held { on_drop } = self.fate.get_mut() {
            on_drop.take_if(|verdict| *verdict == Verdict::Requeue);
        }
        drop(self.message.acker());
        self.message.message_mut().take_body()
    }

    /// Whether the message is still the application's to settle.
    pub(super) fn is_outstanding(&self) -> bool {
        let is_held = matches!(*self.fate.lock(), Fate::Held { .. });
        is_held && (self.is_kept || !self.source.is_revoked())
    }

    /// Makes the holder responsible for a message from a stream, even after its consumer has ended. The subscription
    /// does not deliver it again.
    pub(super) fn keep_if_from_stream(&mut self) {
        self.source.move_past(self.offset);
        self.is_kept = self.is_from_stream();
    }

    /// Leaves the message to another consumer. A stream has none that would get it.
    pub(super) fn give_up(&self) {
        if self.requeue() == Settled::Unsupported {
            self.client.report_loss(self.queue(), Some(1));
        }
    }

    pub(in crate::client) fn was_requeued(&self) -> bool {
        matches!(
            *self.fate.lock(),
            Fate::Settled(Verdict::Requeue | Verdict::RequeueAsFailed)
        )
    }

    pub(super) fn is_from_stream(&self) -> bool {
        self.source.is_stream()
    }

    pub(super) fn set_attempt(&self, attempt: u32) {
        self.attempt.store(attempt, Ordering::Relaxed);
    }

    /// Records that the handler has failed. `kind` is one of a few fixed words.
    pub(in crate::client) fn record_failure(&self, _kind: &'static str) {}

    pub(super) fn set_route(&mut self, exchange: &ShortStr<'_>, routing_key: &ShortStr<'_>) {
        self.message.message_mut().set_route(exchange, routing_key);
    }

    fn queue(&self) -> &ShortStr<'static> {
        &self.source.consume.method.queue
    }

    fn settle(&self, verdict: Verdict) -> Settled {
        let operation = match verdict {
            Verdict::Ack => "ack",
            Verdict::Requeue | Verdict::RequeueAsFailed => "requeue",
            Verdict::Reject => "reject",
        };
        let _span = settle_span(&self.message, self.queue(), operation).entered();
        if let Err(settled) = self.claim(verdict) {
            if settled == Settled::Unsupported {
                tracing::warn!(queue = %OneLine(self.queue()), offset = self.offset, "a stream cannot {operation} a message");
            }
            return settled;
        }
        let settled = if self.send(verdict) {
            self.source.move_past(self.offset);
            Settled::Sent
        } else if self.is_kept {
            Settled::NotOutstanding
        } else {
            *self.fate.lock() = Fate::TakenBack;
            self.client.count_late_settlement();
            Settled::ComesAgain
        };
        self.client.recorder.settle(self.since.elapsed());
        // This comes last, because the owner may cancel the consumer and close the channel at once.
        self.source.life(|life| {
            life.has_acked |= (verdict, settled) == (Verdict::Ack, Settled::Sent);
            life.release();
        });
        settled
    }

    /// The first verdict that the queue supports is final. Fails with the result for any other.
    fn claim(&self, verdict: Verdict) -> Result<(), Settled> {
        let mut fate = self.fate.lock();
        match &mut *fate {
            Fate::Settled(_) => Err(Settled::NotOutstanding),
            Fate::TakenBack => Err(Settled::ComesAgain),
            Fate::Held { on_drop } if verdict != Verdict::Ack && self.is_from_stream() => {
                *on_drop = Some(Verdict::Ack);
                Err(Settled::Unsupported)
            }
            Fate::Held { .. } => {
                *fate = Fate::Settled(verdict);
                Ok(())
            }
        }
    }

    /// Returns whether the verdict was sent.
    fn send(&self, verdict: Verdict) -> bool {
        let Delivery {
            source, message, ..
        } = self;
        if source.is_revoked() {
            // The broker does not say which deliveries have timed out. The requeue makes `ComesAgain` true for all.
            let _ = message.requeue();
            return false;
        }
        // Otherwise the ack would fetch the next message, and the next single active consumer would overtake that one.
        if source.consume.prefetch == 1
            && matches!(verdict, Verdict::Ack | Verdict::Reject)
            && source.life(|life| life.phase() == Phase::Draining)
        {
            source.cancel();
        }
        let sent = match verdict {
            Verdict::Ack => message.ack(),
            Verdict::Requeue => message.requeue(),
            Verdict::RequeueAsFailed => message.requeue_as_failed(),
            Verdict::Reject => message.reject(),
        };
        sent.is_ok()
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        let fate = *self.fate.get_mut();
        match fate {
            Fate::Held {
                on_drop: Some(verdict),
            } if self.is_outstanding() => _ = self.settle(verdict),
            Fate::Held { .. } => {
                if !self.source.life(Life::abandon) {
                    self.client.recorder.taken_back(1);
                }
                self.source.life(Life::release);
            }
            Fate::Settled(_) | Fate::TakenBack => {}
        }
    }
}

impl Deref for Delivery {
    type Target = proto::Delivery;

    fn deref(&self) -> &proto::Delivery {
        &self.message
    }
}

impl fmt::Debug for Delivery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.message.fmt(f)
    }
}
