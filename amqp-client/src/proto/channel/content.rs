//! Assembles and handles messages from the server: deliveries, replies to basic.get, and returned messages.
//!
//! The bytes of a partly received message are charged to (counted against) the connection's `assembly_bytes` limit.

use amqp_codec::content::{Announced, Content, Property, SmallContent};
use amqp_codec::{Limits, MethodId, ReplyCode, ShortStr, basic};
use bytes::Bytes;

use super::{Channel, Mode, Shared};
use crate::error::{RequestError, Violation};
use crate::message::{Message, Publication, RETURN_NUMBER, as_return_number};
use crate::outcome::{FollowedBy, Returned};
use crate::proto::delivery::{Delivery, DeliveryHead, DeliveryTag, Origin, Settle, short};
use crate::proto::event::{Event, Reply};
use crate::proto::publishes::{IncomingReturn, PublishData, ReturnOf};
use crate::proto::unsettled::Delivered;

/// Content headers up to this size are not charged to `assembly_bytes`.
const SMALL_HEADER: usize = 1024;

impl<P: PublishData> Channel<P> {
    pub(super) fn recv_return_method(
        &mut self,
        returned: &basic::Return<'_>,
    ) -> Result<(), Violation> {
        let next_seq = match &self.mode {
            Mode::Confirm(publishes) => publishes.next_seq().0,
            Mode::Plain | Mode::Selecting(_) | Mode::Tx(_) => 0,
        };
        let origin = Origin::Return {
            code: returned.reply_code,
            next_seq,
        };
        let strings = [
            &returned.exchange,
            &returned.routing_key,
            &returned.reply_text,
        ];
        let head = DeliveryHead {
            tag: 0,
            needs_ack: false,
            redelivered: false,
            origin,
        };
        Ok(self
            .incoming
            .start(head, &strings.map(ShortStr::as_bytes))?)
    }

    /// Handles a delivery whose method, header and body arrived together. Has the same effect as
    /// [`recv_deliver`](Self::recv_deliver), [`recv_header`](Self::recv_header) and [`recv_body`](Self::recv_body).
    ///
    /// A fast consumer of small messages needs this step: it saves 5 to 10% of the CPU time.
    #[inline]
    pub(super) fn recv_whole_delivery(
        &mut self,
        deliver: &basic::Deliver<'_>,
        content: &SmallContent<'_>,
        shared: &mut Shared<P>,
    ) -> Result<(), Violation> {
        self.incoming.expect_method()?;
        let (recipient, needs_ack) = self.route(deliver)?;
        let tag = DeliveryTag {
            channel: self.id,
            tag: deliver.delivery_tag,
            needs_ack,
        };
        let content = Content::from_small((), &delivery_strings(deliver), content);
        let delivery = Delivery::new(tag, deliver.redelivered, content);
        self.deliver(recipient, delivery, shared)
    }

    pub(super) fn recv_deliver(&mut self, deliver: &basic::Deliver<'_>) -> Result<(), Violation> {
        let (recipient, needs_ack) = self.route(deliver)?;
        let head = DeliveryHead {
            tag: deliver.delivery_tag,
            needs_ack,
            redelivered: deliver.redelivered,
            origin: Origin::Consumer(recipient),
        };
        Ok(self.incoming.start(head, &delivery_strings(deliver))?)
    }

    pub(super) fn recv_get_ok(&mut self, ok: &basic::GetOk<'_>) -> Result<(), Violation> {
        let get = self.rpcs.awaited();
        let Some(get) = get.filter(|rpc| rpc.method == MethodId::BASIC_GET) else {
            return Err(self.unexpected(MethodId::BASIC_GET_OK));
        };
        self.highest_tag = self.highest_tag.max(ok.delivery_tag);
        let needs_ack: bool = !get.no_ack;
        if needs_ack {
            self.unsettled.insert(ok.delivery_tag, get.queue_index)?;
        }
        let origin = Origin::Get {
            message_count: ok.message_count,
        };
        let strings = [ok.exchange.as_bytes(), ok.routing_key.as_bytes()];
        let head = DeliveryHead {
            tag: ok.delivery_tag,
            needs_ack,
            redelivered: ok.redelivered,
            origin,
        };
        Ok(self.incoming.start(head, &strings)?)
    }

    pub(super) fn recv_header(
        &mut self,
        payload: &[u8],
        offset: u64,
        shared: &mut Shared<P>,
    ) -> Result<(), Violation> {
        let announced = Announced::decode(payload).map_err(|fault| fault.shifted(offset))?;
        if self.must_skip(announced.body_size, shared) {
            return self.skip_from_header(announced, payload, shared);
        }
        let content = self
            .incoming
            .header(announced, payload, &shared.bounds.decoding)?;
        match content {
            Some(content) => self.recv_content(content, shared)?,
            None => {
                self.missing_body_bytes = announced.body_size;
                if payload.len() > SMALL_HEADER {
                    self.charge_assembly(payload.len(), shared)?;
                }
            }
        }
        Ok(())
    }

    pub(super) fn recv_body(
        &mut self,
        payload: &[u8],
        source: Option<&Bytes>,
        shared: &mut Shared<P>,
    ) -> Result<(), Violation> {
        if payload.is_empty() && shared.bounds.has_lenient_body_frames && self.incoming.is_idle() {
            return Ok(());
        }
        // The last body frame is not charged to `assembly_bytes`, because it completes the message.
        let missing_body_bytes = self.missing_body_bytes.saturating_sub(payload.len() as u64);
        if missing_body_bytes > 0 {
            self.charge_assembly(payload.len(), shared)?;
            self.missing_body_bytes = missing_body_bytes;
        }
        // Only one incomplete body may have a buffer that is larger than what was charged for it.
        let may_reuse: bool =
            missing_body_bytes == 0 || shared.bounds.assembling == self.assembling;
        let content: Option<Content<DeliveryHead>> = match may_reuse {
            true => self
                .incoming
                .body_in(payload, source, &mut shared.buffers.bodies)?,
            false => self.incoming.body(payload, source)?,
        };
        if let Some(content) = content {
            shared.buffers.start_deadline(shared.now);
            self.missing_body_bytes = 0;
            if self.assembling > 0 {
                self.release_assembly(shared);
            }
            self.recv_content(content, shared)?;
        }
        Ok(())
    }

    /// Charges `bytes` of an incomplete message to `assembly_bytes`. Fails if the limit would be exceeded.
    #[cold]
    fn charge_assembly(&mut self, bytes: usize, shared: &mut Shared<P>) -> Result<(), Violation> {
        let max = shared.bounds.limits.assembly_bytes;
        let assembling = shared.bounds.assembling.saturating_add(bytes);
        if assembling > max {
            return Err(Violation::TooMuchInAssembly { max });
        }
        shared.bounds.assembling = assembling;
        self.assembling = self.assembling.saturating_add(bytes);
        Ok(())
    }

    /// Stops charging the current message to `assembly_bytes`, because the message is complete or discarded.
    pub(super) fn release_assembly(&mut self, shared: &mut Shared<P>) {
        self.missing_body_bytes = 0;
        let released_bytes = std::mem::take(&mut self.assembling);
        shared.bounds.assembling = shared.bounds.assembling.saturating_sub(released_bytes);
    }

    /// Handles a complete message.
    fn recv_content(
        &mut self,
        content: Content<DeliveryHead>,
        shared: &mut Shared<P>,
    ) -> Result<(), Violation> {
        match content.method.origin {
            Origin::Consumer(recipient) => {
                let delivery = Delivery::from_content(self.id, content);
                self.deliver(recipient, delivery, shared)
            }
            Origin::Get { message_count } => {
                let delivery = Delivery::from_content(self.id, content);
                self.recv_get_content(delivery, message_count, shared)
            }
            Origin::Return { code, next_seq } => {
                self.recv_return(code, next_seq, content, shared);
                Ok(())
            }
        }
    }

    /// Requeues a delivery that the program has dropped, unless the delivery is already settled. A stream queue keeps
    /// its messages after delivery, so a delivery from a stream is only marked as settled locally. Returns whether a
    /// nack was sent.
    pub(in crate::proto) fn requeue_dropped(
        &mut self,
        delivery: &Delivery,
        shared: &mut Shared<P>,
    ) -> bool {
        let DeliveryTag { tag, needs_ack, .. } = delivery.tag();
        let Some(delivered) = needs_ack.then(|| self.unsettled.settle(tag)).flatten() else {
            return false;
        };
        // RabbitMQ before 4.0 closes the connection (540) if the client nacks a message from a stream.
        let should_requeue = !self.consumers.may_be_from_stream(delivery);
        match should_requeue {
            true => self.requeue(delivered, shared),
            false => {
                self.unsettled.lose_track();
                self.unsettled.note_stream();
            }
        }
        should_requeue
    }

    /// Sends a nack to requeue a delivery that the program has dropped. In a transaction, also records the tag, because
    /// a rollback undoes the nack and the client must send it again.
    pub(super) fn requeue(&mut self, delivery: Delivered, shared: &mut Shared<P>) {
        if let Mode::Tx(transaction) = &mut self.mode
            && !transaction.requeued(delivery)
        {
            self.unsettled.lose_track();
        }
        self.sent.settlement();
        let how: Settle = Settle::Nack { requeue: true };
        self.held_back.begin_settlement();
        self.held_back.settled(delivery.queue, how, &shared.broker);
        let nack = basic::Nack {
            delivery_tag: delivery.tag,
            requeue: true,
            ..Default::default()
        };
        // Unlike an ack, it loses nothing by overtaking a deferred publish.
        self.send_behind(None, &nack, shared);
    }

    pub(super) fn recv_get_content(
        &mut self,
        delivery: Delivery,
        message_count: u32,
        shared: &mut Shared<P>,
    ) -> Result<(), Violation> {
        let rpc = self.take_answered_rpc(MethodId::BASIC_GET_OK)?;
        if self.rpcs.renew_deadlines() {
            self.ask_for_deadlines(shared);
        }
        match rpc.request {
            Some(request) if delivery.is_too_large() => {
                let error = RequestError::MessageTooLarge(Box::new(delivery.to_too_large()));
                shared.events.push_back(Event::Reply(request, Err(error)));
            }
            Some(request) => {
                let got = Reply::Got(Some((delivery, message_count)));
                shared.events.push_back(Event::Reply(request, Ok(got)));
            }
            None => {
                self.requeue_dropped(&delivery, shared);
            }
        }
        self.send_next_rpc(shared);
        Ok(())
    }

    fn recv_return(
        &mut self,
        code: ReplyCode,
        next_seq: u64,
        content: Content<DeliveryHead>,
        shared: &mut Shared<P>,
    ) {
        let mut number = None;
        let mut has_own_number = false;
        if let Mode::Confirm(publishes) = &mut self.mode {
            let incoming = IncomingReturn {
                code,
                text: short(content.string(2)).into_owned(),
                number: return_number(&content, &shared.bounds.decoding),
                id: content.raw_properties().short_str(Property::MessageId),
                route: [content.string(0), content.string(1)],
                body: content.body(),
                next_seq,
            };
            has_own_number = publishes.adds_return_numbers();
            number = match publishes.recv_return(incoming, &mut shared.report(self.id)) {
                ReturnOf::Open => return,
                ReturnOf::Settled(seq) => Some(seq.0),
                ReturnOf::Unknown => None,
            };
        }
        let mut returned = unclaimed_return(code, number, content);
        if has_own_number {
            returned.publication.message.remove_return_number();
        }
        let unclaimed = match &mut self.mode {
            Mode::Tx(transaction) => transaction.returned(returned),
            Mode::Plain | Mode::Selecting(_) | Mode::Confirm(_) => Some(returned),
        };
        if let Some(returned) = unclaimed {
            let event = Event::Returned(self.id, Box::new(returned));
            shared.events.push_back(event);
        }
    }
}

/// Returns the exchange and the routing key, which are stored with the delivery.
#[inline]
fn delivery_strings<'a>(deliver: &'a basic::Deliver<'_>) -> [&'a [u8]; 2] {
    [deliver.exchange.as_bytes(), deliver.routing_key.as_bytes()]
}

/// Returns the publish sequence number from the [`RETURN_NUMBER`] header of a returned message. Returns `None` if that
/// header is missing, or if an earlier header is malformed.
fn return_number(content: &Content<DeliveryHead>, limits: &Limits) -> Option<u64> {
    let number = content
        .raw_properties()
        .header(RETURN_NUMBER.as_bytes(), limits)?;
    as_return_number(&number)
}

/// Builds the [`Returned`] for a basic.return that matches no publish in flight. The result contains the message as the
/// broker sent it.
fn unclaimed_return(
    code: ReplyCode,
    number: Option<u64>,
    content: Content<DeliveryHead>,
) -> Returned {
    let owned = |index| short(content.string(index)).into_owned();
    let (exchange, routing_key, text) = (owned(0), owned(1), owned(2));
    let message = Message::verbatim(content.to_body(), &content.properties()).mandatory();
    Returned {
        code,
        text,
        publication: Publication {
            exchange,
            routing_key,
            message,
        },
        number,
        followed_by: FollowedBy::Nothing,
    }
}
