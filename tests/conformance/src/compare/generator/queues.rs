//! The queues of a sequence: their types, their arguments, and the ways of their dead letters.

use amqp_codec::{Table, queue};

use super::super::sequence::{Name, Queue, QueueType};
use super::dice::{Dice, set};
use super::{Generator, HOUR, Theme};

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
        let (count, chance): (usize, usize) = match self.theme {
            Theme::DeadLetters => (self.dice.pick(&[2, 2, 3, 3, 4]), 90),
            Theme::Routing => (3, 10),
            Theme::Reuse => (self.dice.pick(&[1, 1, 2]), 20),
            Theme::Content => (3, 50),
            _ => (self.dice.pick(&[1, 1, 2, 2, 3]), 50),
        };
        for index in 0..count {
            let source: Option<usize> = match index {
                0 => self.dice.maybe(chance / 2, &[count - 1, 1 % count, 0]),
                _ => self
                    .dice
                    .maybe(chance, &[index - 1, index - 1, index / 2, 0]),
            };
            self.sequence.queues.push(Queue {
                name: self.names.own(&format!("q{index}")),
                home: self.dice.below(self.sequence.clients.len() - 1),
                source,
            });
        }
        for index in 0..count {
            let dead_letters: Option<(Name, Option<Name>)> = self.dead_letters_of(index);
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
        let queues: &[Queue] = &self.sequence.queues;
        (0..queues.len())
            .filter(|&target| queues[target].source == Some(source))
            .collect()
    }

    fn dead_letters_of(&mut self, source: usize) -> Option<(Name, Option<Name>)> {
        match self.targets_of(source)[..] {
            [] => self.dice.maybe(15, &[(self.names.own("missing"), None)]),
            [target] if self.dice.percent(35) => Some((
                Name::default(),
                Some(self.sequence.queues[target].name.clone()),
            )),
            _ => {
                let key: Option<Name> = self.dice.maybe(30, &[self.names.own("k0")]);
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
        let queue_type: QueueType = self.dice.pick(match self.theme {
            Theme::Routing => &[Classic, Classic, Classic, Classic, Classic, Quorum, Stream],
            _ if !self.targets_of(index).is_empty() => &[Classic, Quorum],
            Theme::DeadLetters => &[Classic, Quorum, Stream],
            Theme::Content => &[Classic, Quorum, Stream, Stream],
            _ => &[Classic, Classic, Classic, Quorum, Quorum, Stream],
        });
        let mut arguments = Table::default();
        if queue_type != Classic || self.dice.percent(50) {
            set(&mut arguments, "x-queue-type", queue_type.name());
        }
        if self.dice.percent(match self.theme {
            Theme::Queues | Theme::Transactions => 100,
            _ => 30,
        }) {
            add_features(&mut self.dice, queue_type, &mut arguments);
        }
        if let Some((exchange, key)) = dead_letters.filter(|_| queue_type != Stream) {
            let table: &mut Table<'static> = &mut arguments;
            add_cause_of_death(&mut self.dice, queue_type, table);
            set(table, "x-dead-letter-exchange", String::from(&exchange));
            if let Some(key) = key {
                set(table, "x-dead-letter-routing-key", String::from(&key));
            }
        }
        if self.theme == Theme::Routing && queue_type != Stream && self.dice.percent(25) {
            // One of the queues that a message reaches is full.
            set(&mut arguments, "x-max-length", self.dice.pick(&[0, 1]));
            self.dice
                .set(&mut arguments, "x-overflow", 80, &["reject-publish"]);
        }
        if queue_type == Quorum && self.style.priorities && arguments.contains_key("x-message-ttl")
        {
            // Messages that come at once may expire in their order, or by priority.
            set(&mut arguments, "x-message-ttl", HOUR);
        }
        // A queue must not vanish before a commit.
        let may_vanish = queue_type == Classic && !self.has_transactions();
        queue::Declare {
            queue: self.sequence.queues[index].name.clone(),
            durable: queue_type != Classic || self.dice.percent(70),
            exclusive: may_vanish && self.dice.percent(6),
            auto_delete: may_vanish && self.dice.percent(8),
            arguments: without_conflicts(queue_type, arguments),
            ..Default::default()
        }
    }

    fn choose_strategy(&mut self, source: usize) {
        let declare: &mut queue::Declare<'static> = &mut self.plans[source].declare;
        if QueueType::of(declare) != QueueType::Quorum || self.dice.percent(70) {
            return;
        }
        let table: &mut Table<'static> = &mut declare.arguments;
        if self.dice.percent(33) {
            return set(table, "x-dead-letter-strategy", "at-most-once");
        }
        set(table, "x-dead-letter-strategy", "at-least-once");
        self.dice.set(table, "x-overflow", 80, &["reject-publish"]);
        for target in self.targets_of(source) {
            self.plans[target].stays = true;
        }
        for Plan { declare, .. } in self.plans.iter_mut().filter(|plan| plan.stays) {
            (declare.exclusive, declare.auto_delete) = (false, false);
            let overflow: Option<&str> = declare.arguments.get_str("x-overflow");
            if overflow.is_some_and(|how| how != "drop-head") {
                declare.arguments.remove("x-max-length");
                declare.arguments.remove("x-max-length-bytes");
            }
        }
    }
}

fn add_features(dice: &mut Dice, queue_type: QueueType, table: &mut Table<'static>) {
    if queue_type == QueueType::Stream {
        dice.set(table, "x-max-length-bytes", 20, &[10, 1_000_000]);
        dice.set(table, "x-max-age", 20, &["1h", "7D"]);
        dice.set(table, "x-stream-max-segment-size-bytes", 10, &[10_000_000]);
        dice.set(table, "x-initial-cluster-size", 10, &[1, 3]);
        return;
    }
    let overflows = [
        "drop-head",
        "reject-publish",
        "reject-publish",
        "reject-publish-dlx",
    ];
    dice.set(table, "x-max-length", 30, &[0, 1, 2, 2, 3, 3, 5]);
    dice.set(table, "x-max-length-bytes", 15, &[0, 8, 15, 30, ROOMY]);
    dice.set(table, "x-overflow", 45, &overflows);
    dice.set(table, "x-message-ttl", 12, &[0, HOUR, HOUR]);
    dice.set(table, "x-expires", 5, &[HOUR]);
    dice.set(table, "x-single-active-consumer", 20, &[true, true, false]);
    let locators = ["balanced", "client-local"];
    dice.set(table, "x-queue-leader-locator", 3, &locators);
    if queue_type == QueueType::Classic {
        dice.set(table, "x-max-priority", 40, &[0, 1, 5, 5, 10]);
        dice.set(table, "x-queue-version", 5, &[2]);
        return;
    }
    dice.set(table, "x-delivery-limit", 40, &[-1, 0, 1, 1, 2]);
    dice.set(table, "x-quorum-initial-group-size", 5, &[1, 3]);
    dice.set(table, "x-consumer-timeout", 5, &[HOUR]);
    if dice.percent(12) {
        let retries = ["all", "failed", "returned", "disabled"];
        dice.set(table, "x-delayed-retry-type", 90, &retries);
        dice.set(table, "x-delayed-retry-min", 90, &[HOUR]);
        dice.set(table, "x-delayed-retry-max", 50, &[2 * HOUR]);
    }
}

/// A client can reject messages in any queue. This adds another way to die.
fn add_cause_of_death(dice: &mut Dice, queue_type: QueueType, table: &mut Table<'static>) {
    match dice.below(10) {
        0 | 1 => set(table, "x-message-ttl", 0),
        2 | 3 => set(table, "x-max-length", dice.pick(&[0, 1, 2])),
        4..7 => set(table, "x-max-length-bytes", ROOMY),
        7 if queue_type == QueueType::Quorum => set(table, "x-delivery-limit", dice.pick(&[0, 1])),
        _ => {}
    }
}

/// Takes the limits of length from a quorum queue in which they would meet a timer.
fn without_conflicts(queue_type: QueueType, mut arguments: Table<'static>) -> Table<'static> {
    // RabbitMQ 4.3 spins for ever when it must drop the head, and has only delayed messages.
    let may_hang = arguments
        .iter()
        .any(|(key, _)| key.as_bytes().starts_with(b"x-delayed-retry"));
    // Of several messages that come at once, either may expire or be dropped.
    let may_race = arguments.get_i64("x-message-ttl") == Some(0);
    if queue_type == QueueType::Quorum && (may_hang || may_race) {
        arguments.remove("x-max-length");
        arguments.remove("x-max-length-bytes");
    }
    arguments
}
