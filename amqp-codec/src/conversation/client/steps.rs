//! The client's valid steps on channels. A step whose precondition is missing creates it instead.

use alloc::vec::Vec;

use super::channel::{Channel, Mode};
use super::queues::Stage;
use super::routes::{Name, Route};
use super::{Client, Phase};
use crate::conversation::message::Message;
use crate::conversation::wire::{Wire, name};
use crate::observer::DeliveryState;
use crate::{Frame, ReplyCode, ShortStr, basic, channel, confirm, tx};

impl Client {
    pub(super) fn step(&mut self, wire: &mut Wire) {
        let Some(number) = self.choices.pick(self.numbers(|_| true)) else {
            return self.open_channel();
        };
        let Some(queue) = self.choices.pick(self.topology.queues.clone()) else {
            return self.declare_queue(number);
        };
        match self.choices.below(48) {
            0..=8 => self.publish(number, &queue, wire),
            9 | 10 => (0..4).for_each(|_| self.publish(number, &queue, wire)),
            11..=14 => self.get(number, queue, wire),
            15..=23 => self.settle(number, queue, wire),
            24..=26 => self.consume(number, queue),
            27 | 28 => self.cancel(number),
            29..=32 => self.end_work(number, wire),
            33 | 34 => self.open_channel(),
            35 => self.close_channel(number),
            36 => self.limit(number),
            37 => self.select_late(number),
            38..=40 => self.phase = Phase::Pausing,
            41 => wire.frame(&Frame::Heartbeat),
            _ => self.change_topology(number, queue, &wire.observer),
        }
    }

    pub(super) fn free_number(&mut self) -> Option<u16> {
        let numbers = [1, 2, 3, self.channel_max].into_iter();
        let is_free = |it: &u16| *it <= self.channel_max && !self.channels.contains_key(it);
        self.choices.pick(numbers.filter(is_free))
    }

    pub(super) fn open(&mut self, number: u16, mode: Mode) {
        self.channels.insert(
            number,
            Channel {
                number,
                ..Default::default()
            },
        );
        self.send(number, channel::Open::default());
        self.select(number, mode);
    }

    fn select(&mut self, number: u16, mode: Mode) {
        if let Some(channel) = self.channels.get_mut(&number) {
            channel.mode = mode;
        }
        match mode {
            Mode::Plain => {}
            Mode::Confirms => {
                let no_wait = self.choices.one_in(4);
                self.send(
                    number,
                    confirm::Select {
                        no_wait,
                        ..Default::default()
                    },
                );
            }
            Mode::Transaction => self.send(number, tx::Select {}),
        }
    }

    fn any_mode(&mut self) -> Mode {
        match self
            .choices
            .of([Mode::Plain, Mode::Confirms, Mode::Transaction])
        {
            Mode::Confirms if !self.may_use("publisher_confirms") => Mode::Plain,
            mode => mode,
        }
    }

    /// Selects a mode on a channel that is in use, or selects its mode again.
    fn select_late(&mut self, number: u16) {
        let mode: Mode = match self.mode(number) {
            Mode::Plain => self.any_mode(),
            mode => mode,
        };
        self.select(number, mode);
    }

    fn open_channel(&mut self) {
        let mode: Mode = self.any_mode();
        if let Some(number) = self.free_number() {
            self.open(number, mode);
        }
    }

    fn limit(&mut self, number: u16) {
        if let Some(channel) = self.channels.get_mut(&number) {
            channel.limits.push(self.choices.of([1, 1, 2, 2, 3, 10, 0]));
        }
        self.synchronise(number);
    }

    /// Gives up a channel that one of the two sides is about to close.
    pub(super) fn leave(&mut self, number: u16) {
        self.queues.close(number);
        for queue in self.channels.remove(&number).unwrap_or_default().drained {
            self.queues.doubt(&queue);
        }
    }

    pub(super) fn close_channel(&mut self, number: u16) {
        self.leave(number);
        let reply_code = ReplyCode::REPLY_SUCCESS;
        self.send(
            number,
            channel::Close {
                reply_code,
                ..Default::default()
            },
        );
    }

    /// Publishes on this channel, and sometimes on a second one, with the frames of the two messages interleaved.
    fn publish(&mut self, number: u16, queue: &ShortStr<'static>, wire: &mut Wire) {
        let second = self.choices.pick(self.numbers(|_| true));
        let second = second.filter(|it| *it != number && self.choices.one_in(2));
        let mut messages = Vec::new();
        for number in [Some(number), second].into_iter().flatten() {
            let publish = self.address(queue);
            messages.extend(self.message(number, publish, wire).map(|it| (number, it)));
        }
        let frames = |(number, message)| {
            Message::frames(message, number, wire, &mut self.choices).into_iter()
        };
        let mut left: Vec<_> = messages
            .iter()
            .map(|(number, it)| (*number, it))
            .map(frames)
            .collect();
        while !left.is_empty() {
            left.retain_mut(|frames| frames.next().map(|frame| wire.frame(&frame)).is_some());
        }
    }

    /// A message for the channel, unless the broker has paused it.
    fn message(
        &mut self,
        number: u16,
        publish: basic::Publish<'static>,
        wire: &Wire,
    ) -> Option<Message> {
        let channel = self.channels.get_mut(&number).filter(|it| !it.is_paused)?;
        if channel.mode == Mode::Plain {
            channel.unanswered.insert(publish.exchange.clone());
        }
        self.published += 1;
        let mut message = Message::new(publish.clone().into(), wire, &mut self.choices);
        if self.choices.one_in(16) {
            message.properties = basic::Properties::EMPTY;
            return Some(message);
        }
        let id: Name = name(format_args!("m{}", self.published));
        message.properties.message_id = Some(id.clone());
        let stage: Stage = match channel.mode {
            Mode::Plain | Mode::Confirms => Stage::Sent,
            Mode::Transaction => Stage::Uncommitted,
        };
        let route: Route = self.topology.route(&publish);
        self.queues
            .publish(id, number, publish, &message.body, stage, route);
        Some(message)
    }

    /// Publishes to the queue, and gets a message from it.
    pub(super) fn fetch(
        &mut self,
        number: u16,
        queue: ShortStr<'static>,
        no_ack: bool,
        wire: &mut Wire,
    ) {
        let publish = basic::Publish {
            routing_key: queue.clone(),
            ..Default::default()
        };
        if let Some(message) = self.message(number, publish, wire) {
            message.send(number, wire, &mut self.choices);
        }
        if self.mode(number) == Mode::Transaction {
            self.commit_transaction(number, wire);
        }
        self.send(
            number,
            basic::Get {
                queue,
                no_ack,
                ..Default::default()
            },
        );
    }

    fn get(&mut self, number: u16, queue: ShortStr<'static>, wire: &mut Wire) {
        let no_ack = self.choices.one_in(4);
        match self.choices.one_in(2) {
            true => self.send(
                number,
                basic::Get {
                    queue,
                    no_ack,
                    ..Default::default()
                },
            ),
            false => self.fetch(number, queue, no_ack, wire),
        }
    }

    fn settle(&mut self, number: u16, queue: ShortStr<'static>, wire: &mut Wire) {
        let has_nack = self.may_use("basic.nack");
        let unsettled = self.channels.values().flat_map(|channel| {
            let tags: Vec<u64> = channel.tags(DeliveryState::Unsettled, &wire.observer);
            tags.into_iter().map(|tag| (channel.number, tag))
        });
        let Some((number, tag)) = self.choices.pick(unsettled) else {
            return self.fetch(number, queue, false, wire);
        };
        let (multiple, requeue) = (self.choices.one_in(3), self.choices.one_in(2));
        let delivery_tag: u64 = if multiple && self.choices.one_in(6) {
            0
        } else {
            tag
        };
        match self.choices.below(4) {
            2 if has_nack => self.send(
                number,
                basic::Nack {
                    delivery_tag,
                    multiple,
                    requeue,
                    ..Default::default()
                },
            ),
            3 if !multiple => self.send(
                number,
                basic::Reject {
                    delivery_tag,
                    requeue,
                    ..Default::default()
                },
            ),
            _ => self.send(
                number,
                basic::Ack {
                    delivery_tag,
                    multiple,
                    ..Default::default()
                },
            ),
        }
        // Until a reply comes, nobody knows which deliveries tag 0 has covered.
        if delivery_tag == 0 {
            self.synchronise(number);
        }
    }

    fn consume(&mut self, number: u16, queue: ShortStr<'static>) {
        if !self.choices.one_in(3) {
            self.limit(number);
        }
        let mut consume = basic::Consume {
            queue,
            no_ack: self.choices.one_in(6),
            ..Default::default()
        };
        if self.choices.one_in(2) {
            consume.consumer_tag = self.new_name();
            consume.no_wait = self.choices.one_in(3);
            if let Some(channel) = self.channels.get_mut(&number) {
                channel.add_consumer(consume.consumer_tag.clone(), &consume);
            }
        }
        self.send(number, consume);
    }

    fn cancel(&mut self, number: u16) {
        let channel = self.channels.get_mut(&number);
        if let Some((consumer_tag, _)) = channel.and_then(|it| it.consumers.pop_first()) {
            let no_wait = self.choices.one_in(4);
            self.send(
                number,
                basic::Cancel {
                    consumer_tag,
                    no_wait,
                    ..Default::default()
                },
            );
        }
    }

    fn commit_transaction(&mut self, number: u16, wire: &Wire) {
        if let Some(channel) = self.channels.get(&number) {
            let settled: Vec<u64> = channel.tags(DeliveryState::Uncommitted, &wire.observer);
            self.queues.commit(number, &settled);
        }
        self.send(number, tx::Commit {});
    }

    /// Ends a transaction, or gives all unsettled messages back.
    fn end_work(&mut self, number: u16, wire: &Wire) {
        match (self.mode(number), self.choices.one_in(3)) {
            (Mode::Transaction, false) => self.commit_transaction(number, wire),
            (Mode::Transaction, true) => self.send(number, tx::Rollback {}),
            (_, true) => self.send(
                number,
                basic::Recover {
                    requeue: true,
                    ..Default::default()
                },
            ),
            (_, false) => {}
        }
    }

    pub(super) fn mode(&self, number: u16) -> Mode {
        self.channels.get(&number).map_or(Mode::Plain, |it| it.mode)
    }
}
