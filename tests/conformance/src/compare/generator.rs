//! Makes a sequence of steps from a seed.
//!
//! A sequence that used everything would use nothing often enough. So each has a theme, leaves out
//! some verbs, and favours one.

mod dice;
mod edges;
mod exchanges;
mod harm;
mod messages;
mod queues;

use amqp_codec::{Method, Table, Value, channel, connection, exchange, queue, tx};

use super::sequence::{
    Action, Mode, Name, Names, QueueType, Sequence, Settlement, Step, Trial, method, short,
};
use dice::Dice;
use messages::Style;
use queues::Plan;

/// A time in milliseconds that no sequence reaches.
const HOUR: i32 = 3_600_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Theme {
    /// The arguments of queues, with each type and verb.
    Queues,
    DeadLetters,
    Routing,
    Content,
    /// Names and consumer tags that are used again.
    Reuse,
    Transactions,
    Edges,
}

/// The themes take turns, so that a short run has them all.
const THEMES: [Theme; 11] = [
    Theme::Queues,
    Theme::DeadLetters,
    Theme::Routing,
    Theme::Transactions,
    Theme::DeadLetters,
    Theme::Content,
    Theme::Queues,
    Theme::Reuse,
    Theme::DeadLetters,
    Theme::Transactions,
    Theme::Routing,
];
/// One in so many sequences tries edge values instead.
const EDGES_EVERY: u64 = 7;

type Verb<'n> = fn(&mut Generator<'n>);

/// The first verbs are in every sequence.
const BASIC_VERBS: usize = 2;

pub(super) fn generate(seed: u64, names: &Names) -> Sequence {
    let theme: Theme = match seed % EDGES_EVERY {
        3 => Theme::Edges,
        _ => THEMES[(seed % THEMES.len() as u64) as usize],
    };
    let mut dice = Dice::new(seed);
    let mut generator = Generator {
        sequence: Sequence {
            clients: clients(&mut dice, theme),
            queues: Vec::new(),
            steps: Vec::new(),
        },
        style: Style::new(&mut dice, theme),
        dice,
        theme,
        names,
        plans: Vec::new(),
        exchanges: Vec::new(),
        client: 0,
        queue: 0,
        trial: None,
    };
    match theme {
        Theme::Edges => generator.try_edges(seed / EDGES_EVERY),
        _ => generator.work(),
    }

    harm::keep_decimals_from_dead_letter_streams(&mut generator.sequence);
    generator.sequence
}

fn clients(dice: &mut Dice, theme: Theme) -> Vec<Mode> {
    use Mode::{Confirms, Plain, Transactions};
    let (count, modes): (usize, &[Mode]) = match theme {
        Theme::Edges => (1, &[Confirms]),
        Theme::Transactions => (dice.pick(&[1, 1, 2]), &[Transactions]),
        Theme::Reuse => (dice.pick(&[1, 1, 2]), &[Plain, Confirms]),
        _ => (
            dice.pick(&[2, 2, 3]),
            &[Plain, Plain, Confirms, Confirms, Confirms, Transactions],
        ),
    };
    (0..count)
        .map(|_| dice.pick(modes))
        .chain([Plain])
        .collect()
}

struct Generator<'n> {
    dice: Dice,
    theme: Theme,
    style: Style,
    names: &'n Names,
    sequence: Sequence,
    /// One for each queue of the sequence.
    plans: Vec<Plan>,
    /// Those that clients publish to.
    exchanges: Vec<exchange::Declare<'static>>,
    /// The client, the queue and the trial of the next step.
    client: usize,
    queue: usize,
    trial: Option<Trial>,
}

impl<'n> Generator<'n> {
    /// Each verb with its usual weight, and the theme in which it has five times as much.
    const VERBS: [(Verb<'n>, usize, Option<Theme>); 20] = [
        (Self::publish_some, 24, None),
        (Self::settle_some, 24, None),
        (Self::consume, 8, Some(Theme::Reuse)),
        (Self::get, 8, None),
        (Self::kill, 1, Some(Theme::DeadLetters)),
        (Self::republish, 1, Some(Theme::DeadLetters)),
        (Self::cancel, 4, Some(Theme::Reuse)),
        (|generator| generator.qos(&[0, 1, 2, 3]), 2, None),
        (Self::recover, 3, Some(Theme::Transactions)),
        (Self::doubt, 3, Some(Theme::Transactions)),
        (Self::use_again, 3, Some(Theme::Queues)),
        (Self::use_again, 2, Some(Theme::Reuse)),
        (Self::close, 4, None),
        (Self::purge, 3, None),
        (Self::delete, 1, None),
        (Self::replace, 2, Some(Theme::Reuse)),
        (Self::declare, 3, None),
        (Self::rebind, 3, Some(Theme::Routing)),
        (Self::change_exchange, 2, Some(Theme::Routing)),
        (Self::misuse, 1, None),
    ];

    fn work(&mut self) {
        self.plan_queues();
        self.set_up();
        let verbs: Vec<Verb<'n>> = self.choose_verbs();
        let end: usize = self.sequence.steps.len() + 15 + self.dice.below(31);
        // Chance alone would seldom put these steps in a row.
        let opening: Verb<'n> = match self.theme {
            Theme::DeadLetters | Theme::Content => Self::kill,
            Theme::Routing => Self::publish_to_each,
            Theme::Transactions => Self::doubt,
            Theme::Queues | Theme::Reuse | Theme::Edges => Self::use_again,
        };
        for queue in 0..self.plans.len() {
            if self.dice.percent(80) {
                self.turn_to(queue);
                opening(self);
            }
        }
        while self.sequence.steps.len() < end {
            let queue: usize = self.dice.below(self.plans.len());
            self.turn_to(queue);
            if !self.declaration().exclusive || self.dice.percent(10) {
                self.client = self.dice.below(self.sequence.clients.len() - 1);
            }
            self.dice.pick(&verbs)(self);
            self.end_transaction();
        }
        self.drain();
    }

    /// Each verb as often as its weight says.
    fn choose_verbs(&mut self) -> Vec<Verb<'n>> {
        let favourite: usize = self.dice.below(Self::VERBS.len());
        let mut verbs: Vec<Verb<'n>> = Vec::new();
        for (index, &(verb, weight, theme)) in Self::VERBS.iter().enumerate() {
            let count: usize = match index {
                _ if theme == Some(self.theme) => 5 * weight,
                _ if index == favourite => weight + 12,
                BASIC_VERBS.. if self.dice.percent(35) => 0,
                _ => weight,
            };
            verbs.extend(std::iter::repeat_n(verb, count));
        }
        verbs
    }

    fn declaration(&self) -> &queue::Declare<'static> {
        &self.plans[self.queue].declare
    }

    fn name(&self) -> Name {
        self.declaration().queue.clone()
    }

    fn is(&self, queue_type: QueueType) -> bool {
        QueueType::of(self.declaration()) == queue_type
    }

    fn has_transactions(&self) -> bool {
        self.sequence.clients.contains(&Mode::Transactions)
    }

    fn turn_to(&mut self, queue: usize) {
        self.queue = queue;
        self.client = self.sequence.queues[queue].home;
    }

    /// With this chance in percent, the step first declares the queue if it is gone.
    fn push(&mut self, chance: usize, action: Action) {
        let needs = self
            .dice
            .percent(chance)
            .then(|| self.declaration().clone());
        self.sequence.steps.push(Step {
            number: self.sequence.steps.len() + 1,
            client: self.client,
            queue: self.queue,
            needs,
            action,
            trial: self.trial,
        });
    }

    fn send(&mut self, method: impl Into<Method<'static>>) {
        self.push(0, Action::Send(method.into()));
    }

    /// Sends a method that is about the queue. Now and then it does so even if the queue is gone.
    fn send_to_queue(&mut self, method: Method<'static>) {
        self.push(90, Action::Send(method));
    }

    fn end_transaction(&mut self) {
        if self.sequence.clients[self.client] == Mode::Transactions {
            match self.dice.below(10) {
                0..4 => self.send(tx::Commit::default()),
                4..6 => self.send(tx::Rollback::default()),
                _ => {}
            }
        }
    }

    /// Does something else between a settlement and the end of its transaction.
    fn doubt(&mut self) {
        if self.sequence.clients[self.client] == Mode::Transactions {
            self.publish_some();
            self.send(tx::Commit::default());
            self.settle_some();
            let others: [Verb<'n>; 3] = [Self::cancel, Self::purge, Self::get];
            self.dice.maybe(50, &others).unwrap_or(Self::recover)(self);
            let (commit, rollback) = (method!(tx::Commit {}), method!(tx::Rollback {}));
            let end: Method<'static> = self.dice.pick(&[commit, rollback.clone(), rollback]);
            self.send(end);
        }
    }

    /// Shows whether a queue with messages still works after something has ended in it.
    fn use_again(&mut self) {
        self.publish_some();
        let ends: [Verb<'n>; 3] = [Self::purge, Self::purge, Self::consume];
        match self.theme {
            Theme::Reuse => self.consume(),
            _ => self.dice.pick(&ends)(self),
        }
        self.consume();
        self.publish_some();
    }

    /// A stream answers basic.get and queue.purge by closing the connection, so it seldom gets them.
    fn spares_stream(&mut self) -> bool {
        self.is(QueueType::Stream) && self.dice.percent(90)
    }

    fn get(&mut self) {
        if !self.spares_stream() {
            let (queue, no_ack) = (self.name(), self.dice.percent(15));
            self.send_to_queue(method!(basic::Get { queue, no_ack }));
        }
    }

    fn purge(&mut self) {
        if !self.spares_stream() {
            self.send_to_queue(method!(queue::Purge { queue: self.name() }));
        }
    }

    fn cancel(&mut self) {
        let pick: usize = self.dice.below(1000);
        self.push(0, Action::Cancel { pick });
    }

    fn recover(&mut self) {
        let requeue = self.dice.percent(95);
        self.send(method!(basic::Recover { requeue }));
    }

    fn close(&mut self) {
        match self.dice.percent(75) {
            true => self.send(channel::Close::default()),
            false => self.send(connection::Close::default()),
        }
    }

    fn delete(&mut self) {
        if !self.plans[self.queue].stays {
            let (if_unused, if_empty) = (self.dice.percent(25), self.dice.percent(25));
            let queue: Name = self.name();
            self.send_to_queue(method!(queue::Delete {
                queue,
                if_unused,
                if_empty
            }));
        }
    }

    /// Gives the name of the queue to a new one, most often of another type.
    fn replace(&mut self) {
        if !self.plans[self.queue].stays {
            self.turn_to(self.queue);
            self.send(method!(queue::Delete { queue: self.name() }));
            self.plan_again();
            self.send(self.declaration().clone());
            self.bind_queue();
        }
    }

    fn declare(&mut self) {
        let declare: queue::Declare<'static> = self.declaration().clone();
        let changed: queue::Declare<'static> = self.changed(&declare);
        match self.dice.below(8) {
            0 => self.send(declare),
            1 => self.send(queue::Declare {
                passive: true,
                ..changed
            }),
            // The clean-up does not know the broker's name, so the queue ends with its connection.
            2 => self.send(queue::Declare {
                queue: short(""),
                exclusive: true,
                ..declare
            }),
            _ => self.push(100, Action::Send(changed.into())),
        }
    }

    /// What a channel may refuse, or only a few clients send.
    fn misuse(&mut self) {
        let flag = self.dice.percent(50);
        let mode: Mode = self.sequence.clients[self.client];
        let method: Method<'static> = match self.dice.below(5) {
            0 => method!(basic::Ack {
                delivery_tag: 999,
                multiple: flag
            }),
            1 => method!(basic::Ack { multiple: true }),
            2 => method!(basic::Nack {
                multiple: true,
                requeue: flag
            }),
            _ if mode == Mode::Transactions => method!(confirm::Select {}),
            3 if mode == Mode::Confirms => method!(tx::Select {}),
            _ if flag => method!(tx::Commit {}),
            _ => method!(tx::Rollback {}),
        };
        self.send(method);
    }

    fn qos(&mut self, counts: &[u16]) {
        let prefetch_count: u16 = self.dice.pick(counts);
        let global = counts != [0] && self.dice.percent(8);
        self.send(method!(basic::Qos {
            prefetch_count,
            global
        }));
    }

    fn consume(&mut self) {
        let is_stream = self.is(QueueType::Stream);
        let no_ack = self.dice.percent(if is_stream { 3 } else { 10 });
        if no_ack && self.is(QueueType::Quorum) {
            // The prefetch would count until the channel has acked in the background.
            self.qos(&[0]);
        } else if self.dice.percent(if is_stream { 90 } else { 60 }) {
            self.qos(&[1, 1, 2, 3]);
        }
        let tag: usize = match self.theme == Theme::Reuse || self.dice.percent(15) {
            true => self.dice.pick(&[0, 0, 0, 1]),
            false => self.sequence.steps.len(),
        };
        let consume: Method<'static> = method!(basic::Consume {
            no_ack,
            exclusive: self.dice.percent(5),
            queue: self.name(),
            consumer_tag: short(&format!("c{tag:02}")),
            arguments: self.consumer_arguments(),
        });
        self.send_to_queue(consume);
    }

    fn consumer_arguments(&mut self) -> Table<'static> {
        let mut offsets: Vec<Value<'_>> = vec![Value::Timestamp(1_000_000)];
        offsets.extend(["first", "first", "next", "1h"].map(Value::from));
        offsets.extend([0, 1, 3, 100].map(Value::from));
        // The last chunk has one message only if messages come one at a time.
        if self.sequence.queues[self.queue].source.is_none() && !self.has_transactions() {
            offsets.extend(["last", "last"].map(Value::from));
        }
        let of_queue: &Table<'static> = &self.declaration().arguments;
        let is_single: Option<bool> = of_queue.get_bool("x-single-active-consumer");
        let (offset, priority): (usize, usize) = match QueueType::of(self.declaration()) {
            QueueType::Stream => (85, 3),
            // RabbitMQ keeps a single active consumer that ends while it gives way to a priority.
            QueueType::Quorum if is_single == Some(true) => (2, 0),
            QueueType::Quorum | QueueType::Classic => (2, 25),
        };
        let mut arguments = Table::default();
        self.dice
            .set(&mut arguments, "x-stream-offset", offset, &offsets);
        self.dice
            .set(&mut arguments, "x-priority", priority, &[-1, 0, 1, 5]);
        self.dice
            .set(&mut arguments, "x-consumer-timeout", 2, &[HOUR]);
        arguments
    }

    fn settle_some(&mut self) {
        for _ in 0..=self.dice.below(2) {
            let requeue = self.dice.percent(match self.theme {
                Theme::DeadLetters | Theme::Content => 30,
                _ => 60,
            });
            let multiple = self.dice.percent(35);
            let how: Settlement = self.dice.pick(&[
                Settlement::Ack { multiple },
                Settlement::Nack { multiple, requeue },
                Settlement::Reject { requeue },
            ]);
            let pick: usize = self.dice.below(1000);
            self.push(0, Action::Settle { pick, how });
        }
    }

    /// Makes messages die in the queue, if they can, and looks at where they go.
    fn kill(&mut self) {
        self.overfill();
        let source: usize = self.queue;
        for _ in 0..self.dice.pick(&[0, 0, 1, 2, 4]) {
            let (pick, how) = (self.queue, Settlement::Reject { requeue: false });
            self.push(0, Action::Settle { pick, how });
        }
        if self.sequence.clients[self.client] == Mode::Transactions {
            self.send(tx::Commit::default());
        }
        for target in self.targets_of(self.queue) {
            self.turn_to(target);
            self.get();
        }
        if self.dice.percent(25) {
            self.turn_to(source);
            self.republish();
        }
    }

    /// Gives everything back, and reads each queue. The watcher has read the streams.
    fn drain(&mut self) {
        for client in 0..self.sequence.clients.len() - 1 {
            self.client = client;
            self.send(channel::Close::default());
        }
        for index in 0..self.plans.len() {
            self.turn_to(index);
            if !self.is(QueueType::Stream) {
                let (queue, consumer_tag) = (self.name(), short(&format!("drain{index}")));
                self.send(method!(basic::Consume {
                    queue,
                    consumer_tag,
                    no_ack: true
                }));
            }
        }
    }
}
