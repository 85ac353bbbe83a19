//! The queues of a sequence: their types, their arguments, and the ways of their dead letters.

use amqp_codec::{Table, queue};

use super::super::sequence::{Name, Queue, QueueType};
use super::dice::Chance::{Always, Mostly, Often, Rarely, Seldom, Sometimes, Usually};
use super::dice::{Dice, set};
use super::{DECLARER, GETTER, Generator, HOUR, Theme, pool};

/// A limit in bytes beside which the properties of a message hardly count. Brokers differ in that.
pub(super) const ROOMY: i32 = 10_000;

/// How the generator declares a queue at present.
#[derive(Debug, Clone)]
pub(super) struct Plan {
    pub(super) declare: queue::Declare<'static>,
    /// The exchange and the routing key of its dead letters.
    pub(super) dead_letters: Option<(Name, Option<Name>)>,
    /// Whether dead letters come at least once. RabbitMQ repeats those on a timer, so this queue
    /// never goes away or refuses one.
    pub(super) stays: bool,
}

impl Generator<'_> {
    /// Each queue picks the source of its dead letters. That makes chains, rings and forks.
    pub(super) fn plan_queues(&mut self) {
        let (count, has_source) = match self.theme {
            Theme::DeadLetters => (self.dice.pick(&[2, 2, 3, 3, 4]), Mostly),
            Theme::Routing => (3, Seldom),
            Theme::Reuse => (self.dice.pick(&[1, 1, 2]), Sometimes),
            Theme::Content => (3, Usually),
            _ => (self.dice.pick(&[1, 1, 2, 2, 3]), Often),
        };
        for index in 0..count {
            let sources = match index {
                0 => [Some(count - 1), Some(1 % count), Some(0), None, None, None].to_vec(),
                _ => [index - 1, index - 1, index / 2, 0].map(Some).to_vec(),
            };
            let (home, getter) = match self.dice.below(self.workers()) {
                _ if self.has_roles() => (DECLARER, GETTER),
                client => (client, client),
            };
            self.sequence.queues.push(Queue {
                name: self.names.own(&format!("q{index}")),
                home,
                getter,
                source: self.dice.maybe(has_source, &sources).flatten(),
            });
        }

        for index in 0..count {
            let dead_letters = self.dead_letters_of(index);
            let declare = self.new_declaration(index, dead_letters.clone());
            self.plans.push(Plan {
                declare,
                dead_letters,
                stays: false,
            });
        }
        (0..count).for_each(|source| self.choose_strategy(source));
    }

    pub(super) fn plan_again(&mut self) {
        let dead_letters = self.plans[self.queue].dead_letters.clone();
        self.plans[self.queue].declare = self.new_declaration(self.queue, dead_letters);
    }

    pub(super) fn targets_of(&self, source: usize) -> Vec<usize> {
        let queues = &self.sequence.queues;
        (0..queues.len())
            .filter(|&target| queues[target].source == Some(source))
            .collect()
    }

    fn dead_letters_of(&mut self, source: usize) -> Option<(Name, Option<Name>)> {
        match self.targets_of(source)[..] {
            [] => self
                .dice
                .maybe(Seldom, &[(self.names.own("missing"), None)]),
            [target] if self.dice.roll(Often) => Some((
                Name::default(),
                Some(self.sequence.queues[target].name.clone()),
            )),
            _ => {
                let key = self.dice.maybe(Sometimes, &[self.names.own("k0")]);
                Some((self.names.own(&format!("dead{source}")), key))
            }
        }
    }

    fn new_declaration(
        &mut self,
        index: usize,
        dead_letters: Option<(Name, Option<Name>)>,
    ) -> queue::Declare<'static> {
        use QueueType::{Classic, Quorum, Stream};
        let queue_type = self.dice.pick(match self.theme {
            Theme::Routing => &[Classic, Classic, Classic, Classic, Classic, Quorum, Stream],
            _ if !self.targets_of(index).is_empty() => &[Classic, Quorum],
            Theme::DeadLetters => &[Classic, Quorum, Stream],
            Theme::Content => &[Classic, Quorum, Stream, Stream],
            _ => &[Classic, Classic, Classic, Quorum, Quorum, Stream],
        });

        let mut arguments = Table::default();
        if queue_type != Classic || self.dice.roll(Often) {
            set(&mut arguments, "x-queue-type", queue_type.name());
        }
        let features = self.chance_in(&[Theme::Queues, Theme::Transactions], Always, Often);
        if self.dice.roll(features) {
            add_features(&mut self.dice, queue_type, &mut arguments);
        }
        if let Some((exchange, key)) = dead_letters.filter(|_| queue_type != Stream) {
            let table = &mut arguments;
            add_cause_of_death(&mut self.dice, queue_type, table);
            set(table, "x-dead-letter-exchange", String::from(&exchange));
            if let Some(key) = key {
                set(table, "x-dead-letter-routing-key", String::from(&key));
            }
        }
        if self.theme == Theme::Routing && queue_type != Stream && self.dice.roll(Sometimes) {
            // One of the queues that a message reaches is full.
            set(&mut arguments, "x-max-length", self.dice.pick(&[0, 1]));
            self.dice
                .set(&mut arguments, "x-overflow", Mostly, &["reject-publish"]);
        }
        if queue_type == Quorum {
            self.remove_conflicts(index, &mut arguments);
        }
        if self.dice.roll(Sometimes) {
            arguments = pool::retype(&mut self.dice, &arguments);
        }

        queue::Declare {
            queue: self.sequence.queues[index].name.clone(),
            durable: queue_type != Classic || self.dice.roll(Usually),
            exclusive: queue_type == Classic && !self.has_roles() && self.dice.roll(Seldom),
            auto_delete: queue_type == Classic && self.dice.roll(Seldom),
            arguments,
            ..Default::default()
        }
    }

    /// Takes those arguments from a quorum queue that a timer would make harmful or unpredictable.
    fn remove_conflicts(&self, index: usize, arguments: &mut Table<'static>) {
        // RabbitMQ 4.3 spins for ever when it must drop the head, and has only delayed messages.
        let mut keys = arguments.iter().map(|(key, _)| key);
        let may_hang = keys.any(|key| key.as_bytes().starts_with(b"x-delayed-retry"));
        // Messages that come at once may expire in their order, by priority, or be dropped first.
        // Only their dead letters show which.
        let may_race =
            arguments.get_i64("x-message-ttl") == Some(0) && !self.targets_of(index).is_empty();

        if may_race && !self.style.priorities.is_empty() {
            set(arguments, "x-message-ttl", HOUR);
        }
        if may_hang || may_race {
            arguments.remove("x-max-length");
            arguments.remove("x-max-length-bytes");
        }
    }

    fn choose_strategy(&mut self, source: usize) {
        let declare = &mut self.plans[source].declare;
        if QueueType::of(declare) != QueueType::Quorum || self.dice.roll(Usually) {
            return;
        }

        let table = &mut declare.arguments;
        if self.dice.roll(Sometimes) {
            return set(table, "x-dead-letter-strategy", "at-most-once");
        }
        set(table, "x-dead-letter-strategy", "at-least-once");
        self.dice
            .set(table, "x-overflow", Mostly, &["reject-publish"]);

        for target in self.targets_of(source) {
            self.plans[target].stays = true;
        }
        for Plan { declare, .. } in self.plans.iter_mut().filter(|plan| plan.stays) {
            (declare.exclusive, declare.auto_delete) = (false, false);
            let overflow = declare.arguments.get_str("x-overflow");
            if overflow.is_some_and(|how| how != "drop-head") {
                declare.arguments.remove("x-max-length");
                declare.arguments.remove("x-max-length-bytes");
            }
        }
    }
}

fn add_features(dice: &mut Dice, queue_type: QueueType, table: &mut Table<'static>) {
    if queue_type == QueueType::Stream {
        dice.set(table, "x-max-length-bytes", Sometimes, &[10, 1_000_000]);
        dice.set(table, "x-max-age", Sometimes, &["1h", "7D"]);
        dice.set(
            table,
            "x-stream-max-segment-size-bytes",
            Seldom,
            &[10_000_000],
        );
        dice.set(table, "x-initial-cluster-size", Seldom, &[1, 3]);
        return;
    }

    let overflows = [
        "drop-head",
        "reject-publish",
        "reject-publish",
        "reject-publish-dlx",
    ];
    dice.set(table, "x-max-length", Sometimes, &[0, 1, 2, 2, 3, 3, 5]);
    dice.set(table, "x-max-length-bytes", Seldom, &[0, 8, 15, 30, ROOMY]);
    dice.set(table, "x-overflow", Often, &overflows);
    dice.set(table, "x-message-ttl", Seldom, &[0, HOUR, HOUR]);
    dice.set(table, "x-expires", Seldom, &[HOUR]);
    dice.set(
        table,
        "x-single-active-consumer",
        Sometimes,
        &[true, true, false],
    );
    let locators = ["balanced", "client-local"];
    dice.set(table, "x-queue-leader-locator", Rarely, &locators);
    if queue_type == QueueType::Classic {
        dice.set(table, "x-max-priority", Often, &[0, 1, 5, 5, 10]);
        dice.set(table, "x-queue-version", Rarely, &[2]);
        return;
    }

    dice.set(table, "x-delivery-limit", Often, &[-1, 0, 1, 1, 2]);
    dice.set(table, "x-quorum-initial-group-size", Rarely, &[1, 3]);
    dice.set(table, "x-consumer-timeout", Rarely, &[HOUR]);
    if dice.roll(Sometimes) {
        let retries = ["all", "failed", "returned", "disabled"];
        dice.set(table, "x-delayed-retry-type", Mostly, &retries);
        dice.set(table, "x-delayed-retry-min", Mostly, &[HOUR]);
        dice.set(table, "x-delayed-retry-max", Often, &[2 * HOUR]);
    }
}

/// A client can reject messages in any queue. This adds another way to die.
fn add_cause_of_death(dice: &mut Dice, queue_type: QueueType, table: &mut Table<'static>) {
    match dice.below(12) {
        0 | 1 => set(table, "x-message-ttl", 0),
        2 | 3 => set(table, "x-max-length", dice.pick(&[0, 1, 2])),
        4..10 => set(table, "x-max-length-bytes", ROOMY),
        10 if queue_type == QueueType::Quorum => set(table, "x-delivery-limit", dice.pick(&[0, 1])),
        _ => {}
    }
}
