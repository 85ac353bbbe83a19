//! Makes a sequence of steps from a seed.
//!
//! A sequence that used everything would use nothing often enough. So each has a theme, leaves out
//! some verbs, and favours one.
//!
//! Arguments, bindings, headers and numeric properties draw on one pool, which has each field type
//! and its extremes. In one sequence of five, the clients have roles: one only declares, one only
//! publishes, one only gets and one only consumes. Twice in each sequence, a consumer, a delivery
//! or a queue ends, and another method follows. Seventy-two sequences go through all odd names and
//! all such pairs, and 160 through each argument's own edge values.

mod dice;
mod edges;
mod endings;
mod exchanges;
mod harm;
mod messages;
mod name_trials;
mod pool;
mod queues;
#[cfg(test)]
mod tests;
mod verbs;

use amqp_codec::{Method, Value, channel, exchange, queue};

use super::names::Names;
use super::sequence::{Action, Mode, Name, QueueType, Sequence, Step, Trial, method, short};
use dice::Chance::{self, Mostly, Never, Often, Seldom, Usually};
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
/// One in so many sequences tries edge values instead: the one with this remainder.
const EDGES_EVERY: u64 = 7;
const EDGES_AT: u64 = 3;

/// The clients of a sequence with roles. A client that did everything would hide the state that one
/// kind of call leaves behind.
const DECLARER: usize = 0;
const PUBLISHER: usize = 1;
const GETTER: usize = 2;
const CONSUMER: usize = 3;

type Verb<'n> = fn(&mut Generator<'n>);

/// The first verbs are in every sequence.
const BASIC_VERBS: usize = 2;

pub(super) fn generate(seed: u64, names: &Names) -> Sequence {
    let theme = match seed % EDGES_EVERY {
        EDGES_AT => Theme::Edges,
        _ => THEMES[(seed % THEMES.len() as u64) as usize],
    };
    let earlier_edges = seed / EDGES_EVERY + u64::from(seed % EDGES_EVERY > EDGES_AT);

    let (mut dice, pool) = (Dice::new(seed), pool::values(names));
    let mut generator = Generator {
        sequence: Sequence {
            clients: clients(&mut dice, theme),
            queues: Vec::new(),
            steps: Vec::new(),
        },
        style: Style::new(&mut dice, theme, &pool),
        dice,
        theme,
        names,
        pool,
        plans: Vec::new(),
        exchanges: Vec::new(),
        client: 0,
        queue: 0,
        trial: None,
    };
    match theme {
        Theme::Edges => generator.try_edges(earlier_edges),
        _ => generator.work(seed - earlier_edges),
    }

    harm::keep_decimals_from_dead_letter_streams(&mut generator.sequence);
    generator.sequence
}

fn clients(dice: &mut Dice, theme: Theme) -> Vec<Mode> {
    use Mode::{Confirms, Plain, Transactions};
    let any = [Plain, Plain, Confirms, Confirms, Confirms, Transactions];
    let roles = match theme {
        Theme::Queues | Theme::Reuse => Usually,
        _ => Seldom,
    };

    let (count, modes): (usize, &[Mode]) = match theme {
        Theme::Edges => (2, &[Confirms]),
        Theme::Transactions => (dice.pick(&[1, 1, 2]), &[Transactions]),
        _ if dice.roll(roles) => (CONSUMER + 1, &[Plain, Confirms]),
        Theme::Reuse => (dice.pick(&[1, 1, 2]), &any),
        _ => (dice.pick(&[2, 2, 3]), &any),
    };
    let workers = (0..count).map(|_| dice.pick(modes));
    workers.chain([Plain]).collect()
}

/// The client whose role it is. Each client settles, recovers and closes for itself.
fn role(action: &Action) -> Option<usize> {
    match action {
        Action::Publish(_) | Action::Republish { .. } => Some(PUBLISHER),
        Action::Send(Method::BasicGet(_)) => Some(GETTER),
        Action::Send(Method::BasicConsume(_) | Method::BasicQos(_)) => Some(CONSUMER),
        Action::Send(method) => {
            let name = method.id().to_string();
            (name.starts_with("queue.") || name.starts_with("exchange.")).then_some(DECLARER)
        }
        Action::Cancel { .. } | Action::Settle { .. } => None,
    }
}

struct Generator<'n> {
    dice: Dice,
    theme: Theme,
    style: Style,
    names: &'n Names,
    pool: Vec<Value<'static>>,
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
        (|generator| generator.qos(&[0, 1, 2, 3, u16::MAX]), 2, None),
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

    /// `turn` counts the sequences that do not try edge values.
    fn work(&mut self, turn: u64) {
        self.plan_queues();
        self.set_up();
        let verbs = self.choose_verbs();
        let end = self.sequence.steps.len() + 15 + self.dice.below(31);

        // Chance alone would seldom put these steps in a row.
        let opening = match self.theme {
            Theme::DeadLetters | Theme::Content => Self::kill,
            Theme::Routing => Self::publish_to_each,
            Theme::Transactions => Self::doubt,
            Theme::Queues | Theme::Reuse | Theme::Edges => Self::use_again,
        };
        for queue in 0..self.plans.len() {
            if self.dice.roll(Mostly) {
                self.turn_to(queue);
                opening(self);
            }
        }

        while self.sequence.steps.len() < end {
            let queue = self.dice.below(self.plans.len());
            self.turn_to(queue);
            if !self.declaration().exclusive || self.dice.roll(Seldom) {
                self.client = self.dice.below(self.workers());
            }
            self.dice.pick(&verbs)(self);
            self.end_transaction();
        }
        self.end_and_go_on(turn);
        self.drain();
    }

    /// Each verb as often as its weight says.
    fn choose_verbs(&mut self) -> Vec<Verb<'n>> {
        let favourite = self.dice.below(Self::VERBS.len());
        let mut verbs = Vec::new();
        for (index, &(verb, weight, theme)) in Self::VERBS.iter().enumerate() {
            let count = match index {
                _ if theme == Some(self.theme) => 5 * weight,
                _ if index == favourite => weight + 12,
                BASIC_VERBS.. if self.dice.roll(Often) => 0,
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

    /// The number of clients without the watcher.
    fn workers(&self) -> usize {
        self.sequence.clients.len() - 1
    }

    fn has_roles(&self) -> bool {
        self.workers() > CONSUMER
    }

    /// The first chance in a sequence of one of these themes, and otherwise the second.
    fn chance_in(&self, themes: &[Theme], there: Chance, elsewhere: Chance) -> Chance {
        match themes.contains(&self.theme) {
            true => there,
            false => elsewhere,
        }
    }

    fn turn_to(&mut self, queue: usize) {
        self.queue = queue;
        self.client = self.sequence.queues[queue].home;
    }

    /// With this chance, the step first declares the queue if it is gone.
    fn push(&mut self, declares: Chance, action: Action) {
        if self.has_roles() {
            self.client = role(&action).unwrap_or(self.client);
        }
        let needs = self.dice.roll(declares).then(|| self.declaration().clone());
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
        self.push(Never, Action::Send(method.into()));
    }

    /// Sends a method that is about the queue. Now and then it does so even if the queue is gone.
    fn send_to_queue(&mut self, method: Method<'static>) {
        self.push(Mostly, Action::Send(method));
    }

    /// Gives everything back, and reads each queue. The watcher has read the streams.
    fn drain(&mut self) {
        for client in 0..self.workers() {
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
