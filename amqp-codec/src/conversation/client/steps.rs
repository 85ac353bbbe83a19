//! The client's valid steps on channels. A step whose precondition is missing creates it instead.

use alloc::vec::Vec;

use super::{Channel, Client, Mode};
use crate::conversation::message::Message;
use crate::conversation::wire::Wire;
use crate::{Frame, ReplyCode, ShortStr, basic, channel, confirm, tx};

impl Client {
    pub(super) fn step(&mut self, wire: &mut Wire) {
        let Some(number) = self.choices.pick(self.numbers(|_| true)) else {
            return self.open_channel();
        };
        let Some(queue) = self.choices.pick(self.topology.queues.clone()) else {
            return self.declare_queue(number);
        };
        match self.choices.below(32) {
            0..=5 => self.publish(number, &queue, wire),
            6..=8 => self.get(number, queue, wire),
            9..=13 => self.settle(number, queue, wire),
            14 | 15 => self.consume(number, queue),
            16 => self.cancel(number),
            17..=19 => self.end_work(number),
            20 | 21 => self.open_channel(),
            22 => self.close_channel(number),
            23 => self.synchronise(number),
            24 => wire.frame(&Frame::Heartbeat),
            _ => self.change_topology(number, queue),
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
                mode,
                ..Default::default()
            },
        );
        self.send(number, channel::Open::default());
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

    fn open_channel(&mut self) {
        let mode = match self
            .choices
            .of([Mode::Plain, Mode::Confirms, Mode::Transaction])
        {
            Mode::Confirms if !self.may_use("publisher_confirms") => Mode::Plain,
            mode => mode,
        };
        if let Some(number) = self.free_number() {
            self.open(number, mode);
        }
    }

    pub(super) fn close_channel(&mut self, number: u16) {
        self.channels.remove(&number);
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
        channel.is_publishing = true;
        Some(Message::new(publish.into(), wire, &mut self.choices))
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
            self.send(number, tx::Commit {});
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
        let number = self
            .choices
            .pick(self.numbers(|it| !it.unsettled.is_empty()))
            .unwrap_or(number);
        let Some(Channel { unsettled, .. }) = self.channels.get_mut(&number) else {
            return;
        };
        let Some(delivery_tag) = self.choices.pick(unsettled.iter().copied()) else {
            return self.fetch(number, queue, false, wire);
        };
        let (multiple, requeue) = (self.choices.one_in(3), self.choices.one_in(2));
        // After a rollback these are unsettled again. The client then leaves them so.
        unsettled.retain(|tag| *tag > delivery_tag || (*tag < delivery_tag && !multiple));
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
    }

    fn consume(&mut self, number: u16, queue: ShortStr<'static>) {
        let mut consume = basic::Consume {
            queue,
            no_ack: self.choices.one_in(4),
            ..Default::default()
        };
        if self.choices.one_in(2) {
            consume.consumer_tag = self.new_name();
            consume.no_wait = self.choices.one_in(3);
            if let Some(channel) = self.channels.get_mut(&number) {
                channel
                    .consumers
                    .insert(consume.consumer_tag.clone(), consume.no_ack);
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

    /// Ends a transaction, or gives all unsettled messages back.
    fn end_work(&mut self, number: u16) {
        match (self.mode(number), self.choices.one_in(3)) {
            (Mode::Transaction, false) => self.send(number, tx::Commit {}),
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

    /// Waits for late errors on each channel, and deletes the topology. Some channels stay open.
    pub(super) fn wind_up(&mut self) {
        if self.channels.is_empty() {
            self.open(1, Mode::Plain);
        }
        let numbers = self.numbers(|_| true);
        for number in &numbers {
            self.synchronise(*number);
        }
        if let Some(&first) = numbers.first() {
            self.delete_topology(first);
            if self.id.is_multiple_of(2) {
                self.close_channel(first);
            }
        }
    }
}
