//! Handles what the server sends about consumers, as the table in [`crate::proto::consumers`] says.

use amqp_codec::{Method, ReplyCode, ShortStr, basic};

use super::life::Past;
use super::{Channel, Shared};
use crate::error::{CloseCause, Violation};
use crate::proto::consumers::Consumer;
use crate::proto::delivery::{Delivery, Recipient};
use crate::proto::event::Event;
use crate::proto::held_back::QueueIndex;
use crate::proto::ids::ConsumerId;
use crate::proto::publishes::PublishData;
use crate::proto::queue_types::KnownType;
use crate::proto::rpc::{Deadline, Rpc};

/// Who gets a delivery, and the queue for which it has to be settled, unless it needs no ack.
type Route = (Recipient, Option<QueueIndex>);

/// What has arrived before a consume-ok, and may belong to that consumer.
#[derive(Debug, Default)]
pub(super) struct Early {
    /// The consumer tag of each delivery. The last delivery may not be complete yet.
    tags: Vec<ShortStr<'static>>,
    deliveries: Vec<Delivery>,
    /// The memory that `deliveries` and their tags occupy.
    bytes: usize,
    /// The tag in a cancel from the server.
    cancelled: Option<ShortStr<'static>>,
}

impl<P: PublishData> Channel<P> {
    /// Handles basic.deliver. Returns who gets the message, and whether it needs an ack.
    // Without `always` here and on `deliver`, a delivery exceeds its limit of instructions.
    #[inline(always)]
    pub(super) fn route(
        &mut self,
        deliver: &basic::Deliver<'_>,
    ) -> Result<(Recipient, bool), Violation> {
        if self.past == Past::MayDeliver {
            // The earlier channel may have had the same consumer tag, but its delivery tags leave a gap.
            if deliver.delivery_tag > self.highest_tag.saturating_add(1) {
                return Ok((self.route_to_the_past(), false));
            }
            self.highest_tag = self.highest_tag.max(deliver.delivery_tag);
        }
        let tag: &ShortStr<'_> = &deliver.consumer_tag;
        let (recipient, acks_to): Route = match self.consumers.running(tag.as_bytes()) {
            Some(consumer) => (consumer.recipient(), consumer.acks_to()),
            None => self.route_early_or_late(tag),
        };
        if let Some(queue) = acks_to {
            self.unsettled.insert(deliver.delivery_tag, queue)?;
        }
        Ok((recipient, acks_to.is_some()))
    }

    #[cold]
    fn route_early_or_late(&mut self, tag: &ShortStr<'_>) -> Route {
        let Some(starting) = self.starting_consumer(tag) else {
            return self.route_late(tag);
        };
        let recipient: Recipient = starting.recipient();
        let early: &mut Early = self.early.get_or_insert_default();
        early.tags.push(tag.clone().into_owned());
        (recipient, None)
    }

    fn route_late(&mut self, tag: &ShortStr<'_>) -> Route {
        match self.consumers.ended(tag.as_bytes()) {
            Some(ended) => (ended.recipient(), ended.acks_to()),
            None if self.past == Past::Unused => {
                self.consumers.may_have_had_stream = true;
                (Recipient::Nobody, Some(QueueIndex::NONE))
            }
            None => (self.route_to_the_past(), None),
        }
    }

    /// Discards a delivery of an earlier channel. A nack for it would hit one of this channel.
    #[cold]
    fn route_to_the_past(&mut self) -> Recipient {
        self.unsettled.lose_track();
        Recipient::Nobody
    }

    /// Returns the consumer that waits for its consume-ok, if that can name this tag.
    fn starting_consumer(&self, tag: &ShortStr<'_>) -> Option<&Consumer> {
        let rpc: &Rpc = self.rpcs.awaited()?;
        let is_possible: bool = match rpc.consumer_tag.is_empty() {
            true => self.consumers.ended(tag.as_bytes()).is_none(),
            false => rpc.consumer_tag == *tag,
        };
        rpc.consumer.as_ref().filter(|_| is_possible)
    }

    /// Handles a complete delivery.
    #[inline(always)]
    pub(super) fn deliver(
        &mut self,
        recipient: Recipient,
        delivery: Delivery,
        shared: &mut Shared<P>,
    ) -> Result<(), Violation> {
        match recipient {
            Recipient::Consumer { id, is_first }
                if !is_first && !self.unsettled.is_recovering() =>
            {
                shared.events.delivered(id, delivery);
            }
            Recipient::Consumer { id, .. } => self.deliver_with_care(id, delivery, shared),
            Recipient::Undecided => self.keep_early(delivery, shared),
            Recipient::Nobody => {
                if self.requeue_dropped(&delivery, shared) {
                    self.charge_held_reply(&basic::Nack::default(), shared)?;
                }
            }
        }
        Ok(())
    }

    /// Handles the first delivery of a consumer, or one that arrives before recover-ok.
    #[cold]
    fn deliver_with_care(&mut self, id: ConsumerId, delivery: Delivery, shared: &mut Shared<P>) {
        let needs_ack: bool = delivery.tag().needs_ack;
        let queue_type: Option<KnownType> = self.consumers.learn_type(id, &delivery);
        // After recover-ok, a queue delivers the message again. A stream does not, and nothing tells
        // whether its tag is still valid.
        if !needs_ack || !self.unsettled.is_recovering() {
            shared.events.delivered(id, delivery);
        } else if shared.broker.recover_skips_streams && queue_type == Some(KnownType::Stream) {
            self.close_because(
                ReplyCode::PRECONDITION_FAILED,
                CloseCause::RecoverOnStream,
                shared,
            );
        }
    }

    /// Keeps a delivery until consume-ok, within the bounds of a consumer's buffer.
    #[cold]
    fn keep_early(&mut self, delivery: Delivery, shared: &mut Shared<P>) {
        const OVERHEAD: usize = size_of::<(ShortStr<'_>, Delivery)>() + u8::MAX as usize;
        let budget: usize = shared.bounds.limits.undelivered_bytes;
        let prefetch: usize = self.prefetch.unwrap_or(0).into();
        let early: &mut Early = self.early.get_or_insert_default();
        early.bytes = early
            .bytes
            .saturating_add(delivery.size())
            .saturating_add(OVERHEAD);
        early.deliveries.push(delivery);
        if early.bytes > budget && early.deliveries.len() > prefetch {
            let cause = CloseCause::ConsumerOverflow { budget };
            self.close_because(ReplyCode::RESOURCE_ERROR, cause, shared);
        }
    }

    pub(super) fn recv_consume_ok(
        &mut self,
        ok: &basic::ConsumeOk<'_>,
        method: &Method<'_>,
        shared: &mut Shared<P>,
    ) -> Result<(), Violation> {
        let tag: ShortStr<'static> = ok.consumer_tag.clone().into_owned();
        let is_running: bool = self.consumers.running(tag.as_bytes()).is_some();
        // A tag may be reused if a cancel is already queued for the consumer that had the tag.
        let is_taken: bool = is_running && !self.rpcs.cancels(&tag);
        let rpc: Option<&Rpc> = self.rpcs.awaited_for(&tag).filter(|_| !is_taken);
        let Some(Rpc {
            consumer: Some(consumer),
            request,
            ..
        }) = rpc
        else {
            // RabbitMQ 3.10 and 4.0 answer twice if a quorum queue is replaced during the consume.
            return match is_running {
                true => Ok(()),
                false => Err(self.unexpected(method.id())),
            };
        };
        let id: Option<ConsumerId> = request.map(ConsumerId);
        self.consumers.start(tag.clone(), consumer.clone(), id);
        let early: Early = *self.early.take().unwrap_or_default();
        let is_cancelled: bool = early.cancelled.as_ref() == Some(&tag);
        // The request stays in the queue meanwhile, so that a violation fails it.
        self.hand_out_early(early, &tag, shared)?;
        let rpc: Rpc = self.take_answered_rpc(method.id())?;
        if !rpc.is_wanted() {
            self.rpcs.push_first(self.cancel_rpc(None, tag.clone()));
        }
        self.reply_as_is(&rpc, method, shared);
        if is_cancelled {
            self.cancelled_by_server(&tag, shared);
        }
        Ok(())
    }

    fn hand_out_early(
        &mut self,
        early: Early,
        started: &ShortStr<'_>,
        shared: &mut Shared<P>,
    ) -> Result<(), Violation> {
        let is_reused: bool = self.consumers.ended(started.as_bytes()).is_some();
        for (tag, mut delivery) in early.tags.into_iter().zip(early.deliveries) {
            // On RabbitMQ, only a stream delivers early, and only other queues deliver late.
            let is_own: bool = tag == *started && (!is_reused || delivery.may_be_from_stream());
            let (recipient, acks_to): Route = match self.consumers.running(tag.as_bytes()) {
                Some(consumer) if is_own => (consumer.recipient(), consumer.acks_to()),
                Some(_) | None => self.route_late(&tag),
            };
            if let Some(queue) = acks_to {
                delivery.require_ack();
                self.unsettled
                    .insert_overtaken(delivery.tag().number(), queue)?;
                self.unsettled.note_if_too_large(&delivery, &self.consumers);
            } else if !is_own {
                // Another broker may have meant the new consumer, so no later ack may cover it.
                self.unsettled.lose_track();
            }
            self.deliver(recipient, delivery, shared)?;
        }
        Ok(())
    }

    pub(super) fn recv_cancel_ok(
        &mut self,
        ok: &basic::CancelOk<'_>,
        method: &Method<'_>,
        shared: &mut Shared<P>,
    ) -> Result<(), Violation> {
        let tag: &ShortStr<'_> = &ok.consumer_tag;
        if !self.rpcs.awaited_for(tag).is_some_and(Rpc::is_cancel) {
            // RabbitMQ 3.10 and 4.0 answer twice if a quorum queue is deleted during the cancel.
            return match self.consumers.ended(tag.as_bytes()) {
                Some(_) => Ok(()),
                None => Err(self.unexpected(method.id())),
            };
        }
        let rpc: Rpc = self.take_answered_rpc(method.id())?;
        if let (Some(consumer), Deadline::Missed) = (self.end_consumer(tag), rpc.deadline) {
            shared.events.push_back(Event::LateCancelOk(consumer));
        }
        self.reply_as_is(&rpc, method, shared);
        Ok(())
    }

    pub(super) fn recv_cancel(
        &mut self,
        cancel: &basic::Cancel<'_>,
        shared: &mut Shared<P>,
    ) -> Result<(), Violation> {
        let tag: &ShortStr<'_> = &cancel.consumer_tag;
        let running: Option<&Consumer> = self.consumers.running(tag.as_bytes());
        if let Some(consumer) = running.or_else(|| self.starting_consumer(tag)) {
            shared.queue_types.doubt(&consumer.queue);
        }
        if running.is_none() {
            if self.starting_consumer(tag).is_some() {
                self.early.get_or_insert_default().cancelled = Some(tag.clone().into_owned());
            }
        } else if cancel.no_wait {
            self.cancelled_by_server(tag, shared);
        } else if let Some(id) = self.end_consumer(tag) {
            self.report_cancel(id, tag, shared);
        }
        if !cancel.no_wait {
            let consumer_tag: ShortStr<'_> = tag.as_borrowed();
            let ok = basic::CancelOk { consumer_tag };
            self.respond(&ok, shared);
            self.charge_held_reply(&ok, shared)?;
        }
        Ok(())
    }

    /// Cancels the consumer in turn. After a consumer timeout, RabbitMQ 4.3 goes on delivering to
    /// it until the client does that.
    fn cancelled_by_server(&mut self, tag: &ShortStr<'_>, shared: &mut Shared<P>) {
        if let Some(id) = self
            .consumers
            .running(tag.as_bytes())
            .and_then(Consumer::id)
        {
            self.forget_consumer(id, shared);
            self.report_cancel(id, tag, shared);
        }
    }

    fn report_cancel(&self, id: ConsumerId, tag: &ShortStr<'_>, shared: &mut Shared<P>) {
        let event: Event<P> = Event::ConsumerCancelled(self.id, id, tag.clone().into_owned());
        shared.events.push_back(event);
    }

    /// Ends a consumer. Returns its id, unless the program has dropped it.
    fn end_consumer(&mut self, tag: &ShortStr<'_>) -> Option<ConsumerId> {
        let consumer: Consumer = self.consumers.end(tag.as_bytes())?;
        let prefetch: u16 = self.prefetch.unwrap_or(0);
        match consumer.queue_type {
            KnownType::Stream => self.unsettled.note_stream(),
            KnownType::Quorum | KnownType::WasQuorum => self
                .held_back
                .quorum_consumer_ended(consumer.queue_index, prefetch),
            KnownType::Unknown | KnownType::Classic | KnownType::ClassicOrQuorum => {}
        }
        consumer.id()
    }
}
