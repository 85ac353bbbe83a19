//! The client's valid steps on channels. A step whose precondition is missing creates it instead.

use alloc::vec::Vec;

use super::channel::{Channel, ConsumerId, Mode};
use super::routes::Name;
use super::{Client, Phase};
use crate::conversation::feature::Feature;
use crate::conversation::network::{ChannelId, Network};
use crate::observer::DeliveryState;
use crate::{Frame, ReplyCode, ShortStr, basic, channel, confirm, tx};

impl Client {
    pub(super) fn step(&mut self, network: &mut Network) {
        let Some(on) = self.choices.pick(self.channel_ids(|_| true)) else {
            return self.open_channel(self.main);
        };
        let Some(queue) = self.any_queue(on) else {
            return self.declare_queue(on);
        };
        if self.sometimes(Feature::EachConsumer, 16) {
            return self.change_consumers(on, queue);
        }
        match self.choices.below(48) {
            0..=8 => self.publish(on, &queue, network),
            9 if self.sometimes(Feature::Order, 2) => self.publish_many(on, &queue, network),
            9 | 10 => (0..4).for_each(|_| self.publish(on, &queue, network)),
            11..=14 => self.get(on, queue, network),
            15..=23 => self.settle(on, queue, network),
            24..=26 => self.consume(on, queue, None),
            27 | 28 => self.cancel(on),
            29..=32 => self.end_work(on, network),
            33 | 34 => {
                let connection: Option<usize> = match self.has(Feature::Connections) {
                    true => self.choices.pick(self.connections.keys().copied()),
                    false => None,
                };
                self.open_channel(connection.unwrap_or(self.main));
            }
            35 => self.close_channel(on),
            36 => self.limit(on),
            37 => self.select_late(on),
            38..=40 => self.phase = Phase::Pausing,
            41 => network.wire(on.connection).frame(&Frame::Heartbeat),
            _ => self.change_topology(on, queue, network),
        }
    }

    pub(super) fn free_channel(&mut self, connection: usize) -> Option<ChannelId> {
        let highest: u16 = self.connections.get(&connection).copied().unwrap_or(1);
        let ids = [1, 2, 3, highest].map(|number| ChannelId::new(connection, number));
        let is_free = |id: &ChannelId| id.number <= highest && !self.channels.contains_key(id);
        self.choices.pick(ids.into_iter().filter(is_free))
    }

    pub(super) fn open(&mut self, on: ChannelId, mode: Mode) {
        self.channels.insert(
            on,
            Channel {
                id: on,
                ..Default::default()
            },
        );
        self.send(on, channel::Open::default());
        self.select(on, mode);
    }

    fn select(&mut self, on: ChannelId, mode: Mode) {
        if let Some(channel) = self.channels.get_mut(&on) {
            channel.mode = mode;
        }
        match mode {
            Mode::Plain => {}
            Mode::Confirms => {
                let no_wait = self.sometimes(Feature::NoWait, 4);
                self.send(
                    on,
                    confirm::Select {
                        no_wait,
                        ..Default::default()
                    },
                );
            }
            Mode::Transaction => self.send(on, tx::Select {}),
        }
    }

    pub(super) fn any_mode(&mut self) -> Mode {
        match self
            .choices
            .of([Mode::Plain, Mode::Confirms, Mode::Transaction])
        {
            Mode::Transaction if !self.has(Feature::Transactions) => Mode::Plain,
            Mode::Confirms if !self.has(Feature::Confirms) => Mode::Plain,
            mode => mode,
        }
    }

    /// Selects a mode on a channel that is in use, or selects its mode again.
    fn select_late(&mut self, on: ChannelId) {
        let mode: Mode = match self.mode(on) {
            Mode::Plain => self.any_mode(),
            mode => mode,
        };
        self.select(on, mode);
    }

    pub(super) fn open_channel(&mut self, connection: usize) {
        let mode: Mode = self.any_mode();
        if let Some(on) = self.free_channel(connection) {
            self.open(on, mode);
        }
    }

    fn limit(&mut self, on: ChannelId) {
        if self.has(Feature::Prefetch)
            && let Some(channel) = self.channels.get_mut(&on)
        {
            channel.limits.push(self.choices.of([1, 1, 2, 2, 3, 10, 0]));
        }
        self.synchronise(on);
    }

    /// Gives up a channel that one of the two sides is about to close.
    pub(super) fn leave(&mut self, on: ChannelId) {
        self.queues.close(on);
        let channel: Channel = self.channels.remove(&on).unwrap_or_default();
        for (id, consumer) in channel.consumers() {
            self.end_consumer(&id, &consumer.queue);
        }
        for queue in channel.drained {
            self.queues.doubt(&queue);
        }
    }

    pub(super) fn close_channel(&mut self, on: ChannelId) {
        self.leave(on);
        let reply_code = ReplyCode::REPLY_SUCCESS;
        self.send(
            on,
            channel::Close {
                reply_code,
                ..Default::default()
            },
        );
    }

    /// Publishes to the queue, and gets a message from it.
    pub(super) fn fetch(
        &mut self,
        on: ChannelId,
        queue: ShortStr<'static>,
        no_ack: bool,
        network: &mut Network,
    ) {
        self.publish_to(on, &queue, network);
        if self.mode(on) == Mode::Transaction {
            self.commit_transaction(on, network);
        }
        self.send(
            on,
            basic::Get {
                queue,
                no_ack,
                ..Default::default()
            },
        );
    }

    fn get(&mut self, on: ChannelId, queue: ShortStr<'static>, network: &mut Network) {
        let no_ack = self.choices.one_in(4);
        match self.choices.one_in(2) {
            true => self.send(
                on,
                basic::Get {
                    queue,
                    no_ack,
                    ..Default::default()
                },
            ),
            false => self.fetch(on, queue, no_ack, network),
        }
    }

    fn settle(&mut self, on: ChannelId, queue: ShortStr<'static>, network: &mut Network) {
        let has_nack = self.has(Feature::Nack);
        let unsettled = self.channels.values().flat_map(|channel| {
            let tags: Vec<u64> = channel.tags(DeliveryState::Unsettled, network);
            tags.into_iter().map(|tag| (channel.id, tag))
        });
        let Some((on, tag)) = self.choices.pick(unsettled) else {
            return self.fetch(on, queue, false, network);
        };
        let (multiple, requeue) = (self.choices.one_in(3), self.choices.one_in(2));
        let delivery_tag: u64 = if multiple && self.choices.one_in(6) {
            0
        } else {
            tag
        };
        match self.choices.below(4) {
            2 if has_nack => self.send(
                on,
                basic::Nack {
                    delivery_tag,
                    multiple,
                    requeue,
                    ..Default::default()
                },
            ),
            3 if !multiple && self.has(Feature::Reject) => self.send(
                on,
                basic::Reject {
                    delivery_tag,
                    requeue,
                    ..Default::default()
                },
            ),
            _ => self.send(
                on,
                basic::Ack {
                    delivery_tag,
                    multiple,
                    ..Default::default()
                },
            ),
        }
        // Until a reply comes, nobody knows which deliveries tag 0 has covered.
        if delivery_tag == 0 {
            self.synchronise(on);
        }
    }

    /// Without a `tag`, the consumer gets a new one from the client or from the broker.
    pub(super) fn consume(&mut self, on: ChannelId, queue: Name, tag: Option<Name>) {
        if !self.choices.one_in(3) {
            self.limit(on);
        }
        let mut consume = basic::Consume {
            queue,
            no_ack: self.choices.one_in(6) && on.connection == self.main,
            ..Default::default()
        };
        if tag.is_some() || self.choices.one_in(2) {
            consume.consumer_tag = tag.unwrap_or_else(|| self.new_name());
            consume.no_wait = self.sometimes(Feature::NoWait, 3);
            if let Some(channel) = self.channels.get_mut(&on) {
                channel.add_consumer(consume.consumer_tag.clone(), &consume);
            }
        }
        self.send(on, consume);
    }

    fn cancel(&mut self, on: ChannelId) {
        let channel: Option<&Channel> = self.channels.get(&on);
        if let Some((first, _)) = channel.and_then(|channel| channel.consumers().next()) {
            self.cancel_consumer(first);
        }
    }

    pub(super) fn cancel_consumer(&mut self, id: ConsumerId) {
        let channel: Option<&mut Channel> = self.channels.get_mut(&id.on);
        if let Some(consumer) = channel.and_then(|channel| channel.consumers.remove(&id.tag)) {
            self.end_consumer(&id, &consumer.queue);
            let no_wait = self.sometimes(Feature::NoWait, 4);
            self.send(
                id.on,
                basic::Cancel {
                    consumer_tag: id.tag,
                    no_wait,
                    ..Default::default()
                },
            );
        }
    }

    pub(super) fn commit_transaction(&mut self, on: ChannelId, network: &Network) {
        if let Some(channel) = self.channels.get(&on) {
            let settled: Vec<u64> = channel.tags(DeliveryState::Uncommitted, network);
            self.queues.commit(on, &settled);
        }
        self.send(on, tx::Commit {});
    }

    /// Ends a transaction, or gives all unsettled messages back.
    fn end_work(&mut self, on: ChannelId, network: &Network) {
        match (self.mode(on), self.choices.one_in(3)) {
            (Mode::Transaction, false) => self.commit_transaction(on, network),
            (Mode::Transaction, true) => self.send(on, tx::Rollback {}),
            (_, true) if self.has(Feature::Recover) => self.send(
                on,
                basic::Recover {
                    requeue: true,
                    ..Default::default()
                },
            ),
            _ => {}
        }
    }

    pub(super) fn mode(&self, on: ChannelId) -> Mode {
        self.channels.get(&on).map_or(Mode::Plain, |it| it.mode)
    }
}
