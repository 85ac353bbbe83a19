//! The commands of the broker to the connection.

use std::borrow::ToOwned;
use std::format;
use std::vec::Vec;

use super::{Blocked, Connection, by_id, put};
use crate::link::Outgoing;
use crate::server::channel::{Channel, Mode, Request, Slot};
use crate::server::fault::Fault;
use crate::server::unsettled::Delivery;
use crate::server::{
    ChannelId, Config, ConsumerId, Delivered, Event, Message, PublishId, Quirk, Redelivered,
};
use crate::{
    Method, MethodFields, MethodId, ReplyCode, ShortStr, Table, basic, channel, connection,
    content, frame,
};

/// The broker's commands. Those for a channel, consumer or publish that has ended do nothing.
impl<D> Connection<D> {
    /// Answers the channel's [`Event::Request`]. Nothing is sent if the client asked for no answer.
    ///
    /// An answer that does not belong to the request closes the connection with 541.
    pub fn reply<'a>(&mut self, channel: ChannelId, reply: impl Into<Method<'a>>) {
        let reply = reply.into();
        let id = reply.id();
        let Some(request) = self.take_request(channel, id) else {
            return;
        };
        let number = channel.number;
        let Some(open) = by_id(&mut self.channels, channel) else {
            return self.outgoing.write(|buf| put_any(0, reply, buf));
        };
        if let Method::QueueDeclareOk(declared) = &reply {
            open.last_queue = declared.queue.clone().into_owned();
        }
        if !request.no_wait {
            let backlog = &mut open.backlog;
            self.outgoing
                .frames(backlog, |buf| put_any(number, reply, buf));
        }
        match id {
            MethodId::TX_COMMIT_OK => self.commit(channel),
            MethodId::TX_ROLLBACK_OK => open.rollback(),
            _ => {}
        }
    }

    /// The request that a method answers. `None` if its channel has ended, or if the method answers nothing.
    fn take_request(&mut self, channel: ChannelId, reply: MethodId) -> Option<Request> {
        self.to_poll = true;
        let request = match channel {
            ChannelId::CONNECTION => self.request.take(),
            channel => by_id(&mut self.channels, channel)?.request.take(),
        };
        let answered = request.filter(|request| request.method.replies().contains(&reply));
        if answered.is_none() {
            let text = match request {
                Some(request) => format!("{} was answered with {reply}", request.method),
                None => format!("{reply} answers no request"),
            };
            self.close(reply, &Fault::new(ReplyCode::INTERNAL_ERROR, text));
        }
        answered
    }

    /// Settles the deliveries that the client has settled in the transaction.
    pub fn commit(&mut self, channel: ChannelId) {
        let open = by_id(&mut self.channels, channel);
        if let Some(Mode::Transaction(settled)) = open.map(|open| &mut open.mode) {
            for (method, outcome, mut taken) in std::mem::take(settled) {
                taken.sort_by_key(|(tag, _)| *tag);
                self.settled(channel.number, method, outcome, taken);
            }
        }
    }

    /// Answers basic.get with a message; `ready` messages are left in the queue. Without a message, reply with
    /// [`GetEmpty`](basic::GetEmpty).
    ///
    /// ```
    /// use std::collections::VecDeque;
    /// use amqp_codec::server::{ChannelId, Connection, Delivered, Message, Redelivered};
    /// use amqp_codec::basic;
    ///
    /// fn get(connection: &mut Connection<Message>, channel: ChannelId, queue: &mut VecDeque<(Message, Redelivered)>) {
    ///     let Some((message, redelivered)) = queue.pop_front() else {
    ///         return connection.reply(channel, basic::GetEmpty::default());
    ///     };
    ///     let ready = queue.len().try_into().unwrap_or(u32::MAX);
    ///     let keep = message.clone();
    ///     if let Delivered::Gone(message) = connection.reply_get(channel, &message, redelivered, ready, keep) {
    ///         queue.push_front((message, redelivered));
    ///     }
    /// }
    /// ```
    pub fn reply_get(
        &mut self,
        channel: ChannelId,
        message: &Message,
        Redelivered(redelivered): Redelivered,
        ready: u32,
        keep: D,
    ) -> Delivered<D> {
        let Some(request) = self.take_request(channel, MethodId::BASIC_GET_OK) else {
            return Delivered::Gone(keep);
        };
        let Some(channel) = by_id(&mut self.channels, channel) else {
            return Delivered::Gone(keep);
        };
        let delivery_tag = channel.unsettled.next_tag();
        let get_ok = basic::GetOk {
            delivery_tag,
            redelivered,
            exchange: message.exchange(),
            routing_key: message.routing_key(),
            message_count: ready,
            ..Default::default()
        };
        send_owed(&mut self.outgoing, &self.config, channel, &get_ok, message);
        if request.no_ack {
            return Delivered::Settled(keep);
        }
        let (consumer, kept) = (None, keep);
        let delivery = Delivery { consumer, kept };
        channel.unsettled.insert(delivery_tag, delivery);
        Delivered::Unsettled
    }

    /// Answers [`Event::Consume`]. The consumer has no room for deliveries before.
    pub fn accept_consumer(&mut self, consumer: ConsumerId) {
        let Some(channel) = by_id(&mut self.channels, consumer.channel) else {
            return;
        };
        let Some(accepted) = channel.consumers.get(consumer.serial) else {
            return;
        };
        let consumer_tag = accepted.tag.clone();
        let waited_for = channel.consumers.accept(consumer.serial);
        self.reply(consumer.channel, basic::ConsumeOk { consumer_tag });
        if waited_for {
            self.events.push_back(Event::Room { consumer });
        }
    }

    /// Closes the channel with a soft reply code, or the connection with a hard one ([`ReplyCode::is_hard`]). On
    /// [`ChannelId::CONNECTION`] it is always the connection.
    ///
    /// The reply text is the name of the code and `text`, cut to 255 bytes: `NOT_FOUND - no queue 'orders' in vhost
    /// '/'`.
    pub fn fail(&mut self, channel: ChannelId, code: ReplyCode, text: &str) {
        let method = match channel {
            ChannelId::CONNECTION => MethodId::default(),
            channel => match by_id(&mut self.channels, channel) {
                Some(channel) => channel.method,
                None => return,
            },
        };
        self.raise(channel.number, method, &Fault::new(code, text));
        self.to_poll = true;
    }

    /// Confirms a publish: the broker has taken responsibility for the message. Confirms are collected until the next
    /// [`take_output`](Self::take_output), and sent in as few acks as possible. Does nothing if the channel is not in
    /// confirm mode.
    pub fn confirm(&mut self, publish: PublishId) {
        self.settle_publish(publish, true);
    }

    /// Rejects a publish with basic.nack: the broker has not taken the message. Otherwise like [`confirm`](Self::confirm).
    pub fn reject(&mut self, publish: PublishId) {
        self.settle_publish(publish, false);
    }

    fn settle_publish(&mut self, publish: PublishId, is_ack: bool) {
        let channel = by_id(&mut self.channels, publish.channel);
        if let Some(Mode::Confirm(confirms)) = channel.map(|channel| &mut channel.mode)
            && confirms.settle(publish.number, is_ack)
        {
            self.confirming.insert(publish.channel.number);
            self.one_confirmed();
        }
    }

    fn one_confirmed(&mut self) {
        let unconfirmed = &mut self.counts.unconfirmed;
        self.to_poll |= *unconfirmed >= self.config.unconfirmed_max;
        *unconfirmed = unconfirmed.saturating_sub(1);
    }

    /// Returns a message with basic.return and a code such as [`ReplyCode::NO_ROUTE`]. Confirm the publish afterwards.
    pub fn return_message(&mut self, publish: PublishId, code: ReplyCode, message: &Message) {
        let Some(channel) = by_id(&mut self.channels, publish.channel) else {
            return;
        };
        // Clients may attach a return to the next ack, so that ack must not be for an earlier publish.
        channel.flush_confirms(&mut self.outgoing);
        let returned = basic::Return {
            reply_code: code,
            reply_text: ShortStr::cut(code.name().unwrap_or("returned")),
            exchange: message.exchange(),
            routing_key: message.routing_key(),
        };
        send_owed(
            &mut self.outgoing,
            &self.config,
            channel,
            &returned,
            message,
        );
    }

    /// Whether [`deliver`](Self::deliver) would send a message with a body of this size now.
    pub fn has_room(&self, consumer: ConsumerId, body_len: usize) -> bool {
        let Some(Slot::Open(channel)) = self.channels.get(&consumer.channel.number) else {
            return false;
        };
        let to = channel.consumers.get(consumer.serial);
        channel.id == consumer.channel
            && to.is_some_and(|to| channel.consumers.has_room(to))
            && self.outgoing.has_room(&channel.backlog, body_len)
    }

    /// Delivers a message to a consumer, if it has room.
    pub fn deliver(
        &mut self,
        consumer: ConsumerId,
        message: &Message,
        Redelivered(redelivered): Redelivered,
        keep: D,
    ) -> Delivered<D> {
        let serial = consumer.serial;
        let Some(channel) = by_id(&mut self.channels, consumer.channel) else {
            return Delivered::Gone(keep);
        };
        let Some(to) = channel.consumers.get(serial) else {
            return Delivered::Gone(keep);
        };
        let room_in_output = self
            .outgoing
            .has_room(&channel.backlog, message.body().len());
        if !room_in_output || !channel.consumers.has_room(to) {
            channel.consumers.wait(serial);
            if !room_in_output {
                self.starved.insert(consumer);
            }
            return Delivered::NoRoom(keep);
        }
        let delivery_tag = channel.unsettled.next_tag();
        let deliver = basic::Deliver {
            consumer_tag: to.tag.as_borrowed(),
            delivery_tag,
            redelivered,
            exchange: message.exchange(),
            routing_key: message.routing_key(),
            ..Default::default()
        };
        let number = consumer.channel.number;
        send(
            &mut self.outgoing,
            &self.config,
            &mut channel.backlog,
            number,
            &deliver,
            message,
        );
        if to.no_ack {
            return Delivered::Settled(keep);
        }
        channel.consumers.delivered(serial);
        let (consumer, kept) = (Some(serial), keep);
        let delivery = Delivery { consumer, kept };
        channel.unsettled.insert(delivery_tag, delivery);
        Delivered::Unsettled
    }

    /// Takes a consumer's room for a message that the broker delivers later, for example when it has read the message from
    /// a disk. Until [`release`](Self::release), the message counts for the prefetch. Ask [`has_room`](Self::has_room)
    /// before.
    pub fn reserve(&mut self, consumer: ConsumerId) {
        if let Some(channel) = by_id(&mut self.channels, consumer.channel) {
            channel.consumers.delivered(consumer.serial);
        }
    }

    /// Gives back the room that [`reserve`](Self::reserve) took. Call it immediately before [`deliver`](Self::deliver), or
    /// if the message is not delivered.
    pub fn release(&mut self, consumer: ConsumerId) {
        if let Some(channel) = by_id(&mut self.channels, consumer.channel) {
            let reserved = std::iter::once(consumer.serial);
            let gained = channel.consumers.settled(reserved);
            self.have_room(consumer.channel, gained);
            self.to_poll = true;
        }
    }

    /// Ends a consumer, for example because its queue was deleted. Sends basic.cancel to clients that announce
    /// `consumer_cancel_notify`.
    pub fn cancel(&mut self, consumer: ConsumerId) {
        let notify = self.client_has("consumer_cancel_notify");
        let Some(channel) = by_id(&mut self.channels, consumer.channel) else {
            return;
        };
        if let Some(cancelled) = channel.consumers.remove(consumer.serial) {
            self.counts.consumers = self.counts.consumers.saturating_sub(1);
            if notify {
                let cancel = basic::Cancel {
                    consumer_tag: cancelled.tag,
                    no_wait: true,
                    ..Default::default()
                };
                channel.send(&mut self.outgoing, &cancel);
            }
        }
    }

    /// Sends channel.flow, to ask the client to stop publishing on a channel. Clients can react late, and old ones ignore
    /// it. [`block`](Self::block) always works.
    pub fn stop_flow(&mut self, channel: ChannelId) {
        self.send_flow(channel, false);
    }

    /// Ends [`stop_flow`](Self::stop_flow).
    pub fn resume_flow(&mut self, channel: ChannelId) {
        self.send_flow(channel, true);
    }

    fn send_flow(&mut self, channel: ChannelId, active: bool) {
        if let Some(channel) = by_id(&mut self.channels, channel) {
            let reserved = channel::Flow::default();
            channel.send(&mut self.outgoing, &channel::Flow { active, ..reserved });
        }
    }

    /// Blocks the connection, for example because memory is low. It stops reading from the client at the client's next
    /// publish, and then sends connection.blocked if the client has announced that it supports this.
    pub fn block(&mut self, reason: &str) {
        self.blocked.get_or_insert_with(|| Blocked {
            reason: reason.to_owned(),
            told: false,
        });
    }

    /// Ends [`block`](Self::block).
    pub fn unblock(&mut self) {
        self.to_poll = true;
        if let Some(Blocked { told: true, .. }) = self.blocked.take()
            && self.client_has("connection.blocked")
        {
            self.outgoing
                .write(|buf| put(0, &connection::Unblocked {}, buf));
        }
    }

    /// Whether the client has limited the unacknowledged messages of the whole channel (basic.qos with `global`). Some
    /// kinds of queues do not support this.
    pub fn has_channel_prefetch(&self, channel: ChannelId) -> bool {
        self.channel_prefetch(channel) != 0
    }

    /// The id of the open channel with this number.
    pub fn channel(&self, number: u16) -> Option<ChannelId> {
        match self.channels.get(&number)? {
            Slot::Open(channel) => Some(channel.id),
            Slot::Closing => None,
        }
    }

    /// The client's properties; empty before [`Event::Login`].
    pub fn client_properties(&self) -> &Table<'static> {
        &self.handshake.negotiated().peer_properties
    }
}

/// Sends a message that counts as a reply, see [`Outgoing::has_too_many_replies`].
fn send_owed<D>(
    outgoing: &mut Outgoing,
    config: &Config,
    channel: &mut Channel<D>,
    method: &impl MethodFields,
    message: &Message,
) {
    let backlog = &mut channel.backlog;
    let before = outgoing.waiting();
    send(
        outgoing,
        config,
        backlog,
        channel.id.number,
        method,
        message,
    );
    outgoing.count_as_reply(backlog, outgoing.waiting().saturating_sub(before));
}

/// Sends a method with a message. Copies the encoded properties. A header frame can exceed the client's `frame_max`, as
/// on RabbitMQ.
fn send(
    outgoing: &mut Outgoing,
    config: &Config,
    backlog: &mut crate::link::Backlog,
    number: u16,
    method: &impl MethodFields,
    message: &Message,
) {
    let body = message.to_body();
    #[expect(
        clippy::expect_used,
        reason = "strings and tables of the server's methods have less than 4 GiB"
    )]
    let encode = |buf: &mut Vec<u8>| {
        let properties = message.raw_properties();
        content::relay_head(number, method, properties, body.len() as u64, buf)
            .expect("a vector has room");
        if body.is_empty() && config.imitates(Quirk::OneBodyFrame) {
            frame::encode_body(number, &[], buf).expect("a vector has room");
        }
    };
    outgoing.content(number, backlog, None, encode, &body);
}

/// Writes a frame with any method.
#[expect(
    clippy::expect_used,
    reason = "strings and tables of the server's methods have less than 4 GiB"
)]
pub(super) fn put_any(channel: u16, method: Method<'_>, buf: &mut Vec<u8>) {
    method
        .encode_frame(channel, buf)
        .expect("a vector has room");
}
