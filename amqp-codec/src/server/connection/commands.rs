//! The commands of the broker to the connection.

use std::borrow::ToOwned;
use std::format;
use std::string::String;

use super::sending::{put_any, send_owed};
use super::transactions::COMMIT;
use super::{Blocked, Connection, by_id, put};
use crate::server::channel::{Mode, Request, Slot};
use crate::server::fault::Fault;
use crate::server::unsettled::Delivery;
use crate::server::{ChannelId, ConsumerId, Delivered, Event, Message, Redelivered};
use crate::{Method, MethodId, ReplyCode, ShortStr, Table, basic, channel, connection};

/// The broker's commands. Those for a channel, consumer or publish that has ended send nothing.
/// Answer publishes and commits all the same, because that makes room under `unanswered_max`.
impl<D> Connection<D> {
    /// Answers the channel's [`Event::Request`]. Nothing is sent if the client asked for no answer.
    ///
    /// An answer that does not belong to the request closes the connection with 541. So do
    /// basic.get-ok, which needs [`reply_get`](Self::reply_get), and tx.commit-ok for publishes
    /// that the broker has not taken with [`take_commit`](Self::take_commit).
    pub fn reply<'a>(&mut self, channel: ChannelId, reply: impl Into<Method<'a>>) {
        let reply = reply.into();
        let id = reply.id();
        if id == MethodId::TX_COMMIT_OK {
            self.unanswered.remove(channel, COMMIT);
        }
        if let Some(call) = self.missing_call(channel, id) {
            let text: String = format!("{id} without {call}");
            return self.close(id, &Fault::new(ReplyCode::INTERNAL_ERROR, text));
        }
        let Some(request) = self.take_request(channel, id) else {
            return;
        };
        let number = channel.number();
        match id {
            MethodId::CHANNEL_CLOSE_OK => return self.finish_channel_close(number),
            MethodId::CONNECTION_CLOSE_OK => return self.finish_close(),
            _ => {}
        }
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
            open.pending_replies.add(&self.config, backlog, 0);
        }
        match id {
            MethodId::TX_COMMIT_OK => self.commit(channel),
            MethodId::TX_ROLLBACK_OK => open.rollback(&mut self.counts.uncommitted),
            MethodId::BASIC_CANCEL_OK => self.finish_cancel(channel, request.cancels),
            MethodId::BASIC_CONSUME_OK => {
                if let Some(serial) = open.consumers.accept() {
                    let consumer = ConsumerId { channel, serial };
                    self.events.push_back(Event::Room { consumer });
                }
            }
            _ => {}
        }
    }

    /// The method of the request that the channel waits to have answered, if there is one.
    pub fn awaited(&self, channel: ChannelId) -> Option<MethodId> {
        let request = match channel {
            ChannelId::CONNECTION => self.request,
            channel => self.find(channel)?.request,
        };
        Some(request?.method)
    }

    /// The call without which this reply would lose messages.
    fn missing_call(&self, channel: ChannelId, reply: MethodId) -> Option<&'static str> {
        match (reply, &self.find(channel)?.mode) {
            (MethodId::BASIC_GET_OK, _) => Some("reply_get"),
            (MethodId::TX_COMMIT_OK, Mode::Transaction(transaction)) => {
                (!transaction.publishes.is_empty()).then_some("take_commit")
            }
            _ => None,
        }
    }

    /// The request that a method answers. `None` if its channel has ended, or if the method answers nothing.
    fn take_request(&mut self, channel: ChannelId, reply: MethodId) -> Option<Request> {
        self.to_poll = true;
        let request = match channel {
            ChannelId::CONNECTION => self.request.take(),
            channel => by_id(&mut self.channels, channel)?.request.take(),
        };
        self.getting.remove(&channel.number());
        self.read_ahead.resume(channel.number());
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
        let properties = message.raw_properties().as_bytes().len();
        let bytes = properties.saturating_add(message.body().len());
        channel
            .pending_replies
            .add(&self.config, &channel.backlog, bytes);
        if request.no_ack {
            return Delivered::Settled(keep);
        }
        let (consumer, kept) = (None, keep);
        let delivery = Delivery { consumer, kept };
        channel.unsettled.insert(delivery_tag, delivery);
        Delivered::Unsettled
    }

    /// Answers [`Event::Consume`]. The consumer has no room for deliveries before. A second call
    /// does nothing.
    pub fn accept_consumer(&mut self, consumer: ConsumerId) {
        if let Some(channel) = self.find(consumer.channel)
            && let Some(waiting) = channel.consumers.get(consumer.serial)
            && !waiting.accepted
        {
            let consumer_tag: ShortStr<'static> = waiting.tag.clone();
            self.reply(consumer.channel, basic::ConsumeOk { consumer_tag });
        }
    }

    /// Closes the channel with a soft reply code, or the connection with a hard one ([`ReplyCode::is_hard`]). On
    /// [`ChannelId::CONNECTION`] it is always the connection.
    ///
    /// The reply text is the name of the code and `text`, cut to 255 bytes: `NOT_FOUND - no queue 'orders' in vhost
    /// '/'`.
    ///
    /// The close names the request that waits, or else the last method of the channel. To name
    /// basic.publish, use [`fail_publish`](Self::fail_publish).
    ///
    /// This call answers all publishes of the channel and its commit, even if the channel has
    /// ended: they stop counting for `unanswered_max`. To keep the memory bounded, call it after
    /// the channel's earlier publishes are stored.
    pub fn fail(&mut self, channel: ChannelId, code: ReplyCode, text: &str) {
        let method = self.find(channel).map(|channel| channel.method);
        let close = Fault::new(code, text).to_close(method.unwrap_or_default());
        self.fail_with(channel, close);
    }

    /// Like [`fail`](Self::fail), but sends the code, the text and the method of `close` as they
    /// are, for example those of another broker. The code decides whether the channel or the
    /// connection is closed.
    pub fn fail_with<'a>(&mut self, channel: ChannelId, close: impl Into<channel::Close<'a>>) {
        self.all_answered(channel);
        if channel == ChannelId::CONNECTION || self.find(channel).is_some() {
            self.send_close(channel.number(), close.into());
        }
    }

    /// Ends a consumer, for example because its queue was deleted. Sends basic.cancel to clients
    /// that announce `consumer_cancel_notify`. If the consumer was not accepted yet, the client
    /// gets basic.consume-ok first, and a later [`accept_consumer`](Self::accept_consumer) does
    /// nothing.
    pub fn cancel(&mut self, consumer: ConsumerId) {
        self.announce_cancel(consumer);
        self.end_consumer(consumer);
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
        self.to_poll |= self.blocked.is_some();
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
