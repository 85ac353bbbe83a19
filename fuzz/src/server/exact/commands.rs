//! The broker's replies and deliveries, each given to the connection and to the model.

use amqp_codec::server::{ChannelId, Commit, ConsumerId, Delivered, Redelivered};
use amqp_codec::{Method, basic, exchange, queue, short, tx};

use super::model::{Channel, Delivery, Model};
use super::reading::cost;
use super::seen::{Published, Settled};
use crate::server::decisions::of_method;
use crate::server::message;

impl Model {
    pub(super) fn id(&self, number: u16) -> ChannelId {
        self.wire
            .connection
            .channel(number)
            .expect("an open channel")
    }

    /// Answers the channel's request. `choice` picks among the ways to do that.
    pub(super) fn answer(&mut self, number: u16, choice: u8) {
        let Some(request) = self
            .channels
            .get(&number)
            .and_then(|channel| channel.request.clone())
        else {
            return;
        };
        if let Some((_, answer)) = of_method(&request).filter(|_| choice != u8::MAX) {
            return self.grant(number, request, answer);
        }
        let reply: Method<'static> = match &request {
            Method::ChannelFlow(_) => return,
            _ if choice == u8::MAX => basic::RecoverOk {}.into(),
            Method::BasicConsume(_) => {
                let newest: usize = self.consumers_of(number).pop().expect("its consumer");
                self.wire
                    .connection
                    .accept_consumer(self.ids.consumers[newest]);
                return self.accepted(newest);
            }
            Method::BasicGet(get) if choice < 192 => return self.reply_get(number, get.no_ack),
            Method::BasicGet(_) => basic::GetEmpty::default().into(),
            Method::TxCommit(_) if choice < 64 => return self.take_commit(number),
            Method::TxCommit(_) => {
                if choice < 192 {
                    self.take_commit(number);
                }
                tx::CommitOk {}.into()
            }
            Method::TxRollback(_) => tx::RollbackOk {}.into(),
            Method::QueueDeclare(_) => queue::DeclareOk {
                queue: short!("last"),
                ..Default::default()
            }
            .into(),
            Method::QueueBind(_) => queue::BindOk {}.into(),
            Method::QueueUnbind(_) => queue::UnbindOk {}.into(),
            Method::QueuePurge(_) => queue::PurgeOk::default().into(),
            Method::QueueDelete(_) => queue::DeleteOk::default().into(),
            Method::ExchangeBind(_) => exchange::BindOk {}.into(),
            _ => exchange::UnbindOk {}.into(),
        };
        self.reply(number, reply, request.no_wait());
    }

    fn reply(&mut self, number: u16, reply: Method<'static>, no_wait: bool) {
        self.wire.show(format_args!("broker {number}: {reply:?}"));
        self.wire.connection.reply(self.id(number), reply.clone());
        let channel: &mut Channel = self.channel(number);
        (channel.request, channel.committing) = (None, 0);
        match &reply {
            Method::BasicRecoverOk(_) => return self.refuse(number, 541, reply.id()),
            Method::TxCommitOk(_) if !channel.uncommitted.is_empty() => {
                return self.refuse(number, 541, reply.id());
            }
            Method::TxCommitOk(_) => self.expect_settlements(number),
            Method::TxRollbackOk(_) => channel.roll_back(),
            Method::QueueDeclareOk(declared) => channel.last_queue = declared.queue.clone(),
            _ => {}
        }
        if !no_wait {
            self.expect(number, reply);
        }
    }

    fn take_commit(&mut self, number: u16) {
        let commit: Commit<u32> = self
            .wire
            .connection
            .take_commit(self.id(number))
            .expect("a commit waits");
        let channel: &mut Channel = self.channel(number);
        channel.committing += cost(&channel.uncommitted);
        let publishes: Vec<Published> = commit.publishes.iter().map(Published::from).collect();
        assert_eq!(publishes, std::mem::take(&mut channel.uncommitted));
        let settlements = commit.settlements.into_iter();
        let settled: Vec<Settled> = settlements
            .map(|one| (one.outcome, one.method, one.deliveries))
            .collect();
        assert_eq!(settled, channel.take_settlements());
    }

    fn reply_get(&mut self, number: u16, no_ack: bool) {
        let (id, kept): (ChannelId, u32) = (self.id(number), self.last_serial + 1);
        let redelivered: bool = kept.is_multiple_of(2);
        let delivered: Delivered<u32> =
            self.wire
                .connection
                .reply_get(id, &message(3), Redelivered(redelivered), 9, kept);
        self.channel(number).request = None;
        let get_ok = basic::GetOk {
            delivery_tag: self.delivered(number, None, no_ack, &delivered),
            redelivered,
            routing_key: short!("q"),
            message_count: 9,
            ..Default::default()
        };
        self.expect(number, get_ok);
    }

    /// Returns the delivery's tag.
    fn delivered(
        &mut self,
        number: u16,
        consumer: Option<usize>,
        no_ack: bool,
        result: &Delivered<u32>,
    ) -> u64 {
        self.last_serial += 1;
        let kept: u32 = self.last_serial;
        let channel: &mut Channel = self.channel(number);
        channel.last_tag += 1;
        let tag: u64 = channel.last_tag;
        if no_ack {
            assert_eq!(*result, Delivered::Settled(kept));
        } else {
            assert_eq!(*result, Delivered::Unsettled);
            channel.deliveries.push(Delivery {
                tag,
                kept,
                consumer,
                settlement: None,
            });
        }
        tag
    }

    fn accepted(&mut self, index: usize) {
        let consumer = &mut self.consumers[index];
        consumer.is_accepted = true;
        let (number, consumer_tag) = (consumer.channel, consumer.tag.clone());
        if !self
            .channel(number)
            .request
            .take()
            .expect("its consume")
            .no_wait()
        {
            self.expect(number, basic::ConsumeOk { consumer_tag });
        }
        self.pass_on_room();
    }

    /// Whether the consumer has room. Otherwise the broker is to hear of it later.
    fn ask_for_room(&mut self, index: usize) -> bool {
        let has_room: bool = self.has_room(index);
        self.consumers[index].awaits_room |= !has_room;
        has_room
    }

    pub(super) fn deliver(&mut self, index: usize, redelivered: bool) {
        let (id, kept): (ConsumerId, u32) = (self.ids.consumers[index], self.last_serial + 1);
        let result: Delivered<u32> =
            self.wire
                .connection
                .deliver(id, &message(3), Redelivered(redelivered), kept);
        if self.ask_for_room(index) || self.consumers[index].has_ended {
            self.expect_delivery(index, redelivered, &result);
        } else {
            assert_eq!(result, Delivered::NoRoom(kept));
        }
    }

    fn expect_delivery(&mut self, index: usize, redelivered: bool, result: &Delivered<u32>) {
        let consumer = &self.consumers[index];
        if consumer.has_ended {
            return assert_eq!(*result, Delivered::Gone(self.last_serial + 1));
        }
        let (number, no_ack): (u16, bool) = (consumer.channel, consumer.no_ack);
        let deliver = basic::Deliver {
            consumer_tag: consumer.tag.clone(),
            delivery_tag: self.delivered(number, Some(index), no_ack, result),
            redelivered,
            routing_key: short!("q"),
            ..Default::default()
        };
        self.expect(number, deliver);
    }

    pub(super) fn reserve(&mut self, index: usize) {
        let reservation = self
            .wire
            .connection
            .try_reserve(self.ids.consumers[index], 3);
        assert_eq!(
            reservation.is_some(),
            self.ask_for_room(index),
            "whether it has room"
        );
        self.reservations
            .extend(reservation.map(|reservation| (index, reservation)));
    }

    pub(super) fn use_reservation(&mut self, which: usize, delivers: bool) {
        let (index, reservation) = self.reservations.remove(which);
        if !delivers {
            return self.wire.connection.cancel_reservation(reservation);
        }
        let kept: u32 = self.last_serial + 1;
        let result: Delivered<u32> = self.wire.connection.deliver_reserved(
            reservation,
            &message(3),
            Redelivered(true),
            kept,
        );
        self.expect_delivery(index, true, &result);
    }

    pub(super) fn cancel(&mut self, index: usize) {
        self.wire.connection.cancel(self.ids.consumers[index]);
        if self.consumers[index].has_ended {
            return;
        }
        if !self.consumers[index].is_accepted {
            self.accepted(index);
        }
        let consumer = &mut self.consumers[index];
        consumer.has_ended = true;
        let (number, consumer_tag) = (consumer.channel, consumer.tag.clone());
        if self.setup.takes_notices {
            self.expect(
                number,
                basic::Cancel {
                    consumer_tag,
                    no_wait: true,
                    ..Default::default()
                },
            );
        }
    }
}
