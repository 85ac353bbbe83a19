//! What the clients of a sequence do with a queue, its deliveries and their channels.

use amqp_codec::{Table, Value, channel, connection, queue, tx};

use super::super::sequence::{Action, Mode, QueueType, Settlement, method, short};
use super::dice::Chance::{Always, Mostly, Never, Often, Rarely, Seldom, Sometimes, Usually};
use super::{Generator, HOUR, Theme, Verb, pool};

/// More than the clients have of consumers or deliveries, among which a step picks.
const PICKS: usize = 1000;

impl<'n> Generator<'n> {
    fn is_in_transaction(&self) -> bool {
        self.sequence.clients[self.client] == Mode::Transactions
    }

    pub(super) fn commit(&mut self) {
        if self.is_in_transaction() {
            self.send(tx::Commit::default());
        }
    }

    pub(super) fn end_transaction(&mut self) {
        if self.dice.roll(Often) {
            self.commit();
        } else if self.is_in_transaction() && self.dice.roll(Often) {
            self.send(tx::Rollback::default());
        }
    }

    /// Does something else between a settlement and the end of its transaction.
    pub(super) fn doubt(&mut self) {
        if self.is_in_transaction() {
            self.publish_some();
            self.commit();
            self.settle_some();
            let others = [Self::cancel as Verb<'n>, Self::purge, Self::get];
            self.dice.maybe(Often, &others).unwrap_or(Self::recover)(self);
            match self.dice.roll(Usually) {
                true => self.send(tx::Rollback::default()),
                false => self.commit(),
            }
        }
    }

    /// Shows whether a queue with messages still works after something has ended in it.
    pub(super) fn use_again(&mut self) {
        self.publish_some();
        match self.theme != Theme::Reuse && self.dice.roll(Usually) {
            true => self.purge(),
            false => self.consume(),
        }
        self.consume();
        self.publish_some();
    }

    /// A stream answers basic.get and queue.purge by closing the connection, so it seldom gets them.
    fn spares_stream(&mut self) -> bool {
        self.is(QueueType::Stream) && !self.dice.roll(Seldom)
    }

    pub(super) fn get(&mut self) {
        if !self.spares_stream() {
            let (queue, no_ack) = (self.name(), self.dice.roll(Seldom));
            self.send_to_queue(method!(basic::Get { queue, no_ack }));
        }
    }

    pub(super) fn purge(&mut self) {
        if !self.spares_stream() {
            self.send_to_queue(method!(queue::Purge { queue: self.name() }));
        }
    }

    pub(super) fn cancel(&mut self) {
        let pick = self.dice.below(PICKS);
        self.push(Never, Action::Cancel { pick });
    }

    pub(super) fn recover(&mut self) {
        let requeue = !self.dice.roll(Rarely);
        self.send(method!(basic::Recover { requeue }));
    }

    pub(super) fn close(&mut self) {
        match self.dice.roll(Sometimes) {
            true => self.send(connection::Close::default()),
            false => self.send(channel::Close::default()),
        }
    }

    pub(super) fn delete(&mut self) {
        if !self.plans[self.queue].stays {
            let (if_unused, if_empty) = (self.dice.roll(Sometimes), self.dice.roll(Sometimes));
            self.send_to_queue(method!(queue::Delete {
                queue: self.name(),
                if_unused,
                if_empty
            }));
        }
    }

    /// Gives the name of the queue to a new one, most often of another type.
    pub(super) fn replace(&mut self) {
        if !self.plans[self.queue].stays {
            self.turn_to(self.queue);
            self.send(method!(queue::Delete { queue: self.name() }));
            self.plan_again();
            self.declare_again();
            self.bind_queue();
        }
    }

    pub(super) fn declare_again(&mut self) {
        self.send(self.declaration().clone());
    }

    pub(super) fn declare(&mut self) {
        let declare = self.declaration().clone();
        let changed = self.changed(&declare);
        match self.dice.below(8) {
            0 => self.send(declare),
            1 => self.send(queue::Declare {
                passive: true,
                ..changed
            }),
            // The clean-up does not know the broker's name, so the queue ends with its connection.
            2 | 3 => self.send(queue::Declare {
                queue: short(""),
                exclusive: true,
                ..declare
            }),
            _ => self.push(Always, Action::Send(changed.into())),
        }
    }

    pub(super) fn ack_unknown_tag(&mut self) {
        let delivery_tag = self.dice.pick(&[999, 1 << 32, u64::MAX]);
        let multiple = self.dice.roll(Often);
        self.send(method!(basic::Ack {
            delivery_tag,
            multiple
        }));
    }

    /// What a channel may refuse, or only a few clients send.
    pub(super) fn misuse(&mut self) {
        let (multiple, requeue) = (true, self.dice.roll(Often));
        let method = match (self.dice.below(5), self.sequence.clients[self.client]) {
            (0, _) => return self.ack_unknown_tag(),
            (1, _) => method!(basic::Ack { multiple }),
            (2, _) => method!(basic::Nack { multiple, requeue }),
            (_, Mode::Transactions) => method!(confirm::Select {}),
            (3, Mode::Confirms) => method!(tx::Select {}),
            _ => (self.dice).pick(&[method!(tx::Commit {}), method!(tx::Rollback {})]),
        };
        self.send(method);
    }

    pub(super) fn qos(&mut self, counts: &[u16]) {
        let prefetch_count = self.dice.pick(counts);
        let global = counts != [0] && self.dice.roll(Seldom);
        self.send(method!(basic::Qos {
            prefetch_count,
            global
        }));
    }

    pub(super) fn consume(&mut self) {
        let (no_ack, limit) = match self.is(QueueType::Stream) {
            true => (self.dice.roll(Rarely), Mostly),
            false => (self.dice.roll(Seldom), Usually),
        };
        if no_ack && self.is(QueueType::Quorum) {
            // The prefetch would count until the channel has acked in the background.
            self.qos(&[0]);
        } else if self.dice.roll(limit) {
            self.qos(&[1, 1, 2, 3]);
        }

        let reuses = self.chance_in(&[Theme::Reuse], Always, Seldom);
        let tag = match self.dice.maybe(reuses, &["c00", "c00", "c00", "c01"]) {
            Some(tag) => tag.to_owned(),
            None if self.dice.roll(Sometimes) => String::new(),
            None => format!("c{:02}", self.sequence.steps.len()),
        };
        let consume = method!(basic::Consume {
            no_ack,
            exclusive: self.dice.roll(Rarely),
            queue: self.name(),
            consumer_tag: short(&tag),
            arguments: self.consumer_arguments(),
        });
        self.send_to_queue(consume);
    }

    fn consumer_arguments(&mut self) -> Table<'static> {
        let mut offsets = vec![Value::Timestamp(1_000_000)];
        offsets.extend(["first", "first", "next", "1h"].map(Value::from));
        offsets.extend([0, 1, 3, 100].map(Value::from));
        // The last chunk has one message only if messages come one at a time.
        let has_transactions = self.sequence.clients.contains(&Mode::Transactions);
        if self.sequence.queues[self.queue].source.is_none() && !has_transactions {
            offsets.extend(["last", "last"].map(Value::from));
        }
        let (offset, priority) = match self.is(QueueType::Stream) {
            true => (Mostly, Rarely),
            false => (Rarely, Sometimes),
        };

        let (dice, mut arguments) = (&mut self.dice, Table::default());
        dice.set(&mut arguments, "x-stream-offset", offset, &offsets);
        dice.set(&mut arguments, "x-priority", priority, &[-1, 0, 1, 5]);
        dice.set(&mut arguments, "x-consumer-timeout", Rarely, &[HOUR]);
        pool::retype(dice, &arguments)
    }

    pub(super) fn settle(&mut self, how: Settlement) {
        let pick = self.dice.below(PICKS);
        self.push(Never, Action::Settle { pick, how });
    }

    pub(super) fn settle_some(&mut self) {
        let requeues = self.chance_in(&[Theme::DeadLetters, Theme::Content], Sometimes, Usually);
        for _ in 0..=self.dice.below(2) {
            let (requeue, multiple) = (self.dice.roll(requeues), self.dice.roll(Often));
            let how = self.dice.pick(&[
                Settlement::Ack { multiple },
                Settlement::Nack { multiple, requeue },
                Settlement::Reject { requeue },
            ]);
            self.settle(how);
        }
    }

    /// Makes messages die in the queue, if they can, and looks at where they go.
    pub(super) fn kill(&mut self) {
        self.overfill();
        let source = self.queue;
        for _ in 0..self.dice.pick(&[0, 0, 1, 2, 4]) {
            let (pick, how) = (source, Settlement::Reject { requeue: false });
            self.push(Never, Action::Settle { pick, how });
        }
        self.commit();

        for target in self.targets_of(source) {
            self.turn_to(target);
            self.get();
        }
        if self.dice.roll(Sometimes) {
            self.turn_to(source);
            self.republish();
        }
    }
}
