//! The steps and checks that several actors share.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use amqp_client::codec::{ShortStr, server};
use amqp_client::prelude::*;
use fastrand::Rng;

use crate::plan::one_in;
use crate::world::{Number, World};

/// How many messages an actor publishes or consumes.
pub(crate) const MESSAGES: usize = 12;

/// A time that no life reaches.
pub(super) const NEVER: Duration = Duration::from_secs(3600);

pub(crate) struct Actor {
    pub(super) world: Arc<World>,
    /// Also the name of a direct exchange that leads to the queue, and the key of that binding.
    pub(super) queue: String,
    pub(super) rng: Rng,
}

/// The messages that the program is done with.
#[derive(Clone, Default)]
pub(super) struct Handled(Arc<Mutex<Vec<Number>>>);

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Repeats {
    OnlyAfterAFault,
    Allowed,
}

impl Actor {
    pub(crate) fn new(world: Arc<World>, queue: String, rng: Rng) -> Self {
        Actor { world, queue, rng }
    }

    /// An actor for the same queue, with choices of its own.
    pub(super) fn fork(&mut self) -> Self {
        Actor::new(self.world.clone(), self.queue.clone(), self.rng.fork())
    }

    pub(super) fn one_in(&mut self, cases: u8) -> bool {
        one_in(&mut self.rng, cases)
    }

    pub(super) fn up_to_millis(&mut self, most: u64) -> Duration {
        Duration::from_millis(self.rng.u64(..=most))
    }

    /// Sometimes lets other tasks go first.
    pub(super) async fn dawdle(&mut self) {
        match self.rng.u8(..6) {
            0 => tokio::time::sleep(self.up_to_millis(3)).await,
            1 => tokio::task::yield_now().await,
            _ => {}
        }
    }

    pub(super) fn classic_or_quorum(&mut self) -> QueueType {
        match self.one_in(3) {
            true => QueueType::Quorum,
            false => QueueType::Classic,
        }
    }

    pub(super) async fn declare(&self, client: &Client, kind: QueueType) -> Option<()> {
        let name = &self.queue;
        let topology = Topology::new()
            .queue(QueueDeclare::new(name).durable().queue_type(kind))
            .exchange(ExchangeDeclare::new(name, ExchangeKind::Direct))
            .binding(Binding::queue(name).to(name).key(name));
        self.world.accept(client.declare(topology).await)?;

        assert!(self.world.broker.queue(name).exists());
        self.world.step();
        Some(())
    }

    /// Puts the messages into the queue, without the client.
    pub(super) fn fill(&self) {
        (0..MESSAGES).for_each(|number| self.put(number));
    }

    pub(super) fn put(&self, number: Number) {
        let key = self.queue.as_str().try_into().unwrap();
        let persistent = Message::new("").persistent();
        let body = number.to_string().into();
        let message = server::Message::new(&ShortStr::EMPTY, &key, &persistent.properties(), body);
        assert!(self.world.broker.queue(&self.queue).put_message(message));
    }

    /// Checks the outcome of a publish to the queue, from which nobody consumes.
    pub(super) fn check_outcome<T>(&self, number: Number, outcome: Result<T, PublishFailure>) {
        let reason = outcome.err().map(|failure| failure.reason);
        match &reason {
            None => self.world.assert_stored(&self.queue, &[number]),
            Some(reason) => self.check_reason(reason),
        }
        self.check_copies(number, reason);
    }

    /// Checks that a publish had this reason to fail.
    pub(super) fn check_reason(&self, reason: &FailureReason) {
        let is_true = match reason {
            FailureReason::NotSent(NotSentReason::ClientClosed) => self.world.is_closing(),
            FailureReason::Unroutable { .. } => false,
            _ => !self.world.plan.is_strict(),
        };
        assert!(
            is_true,
            "a publish to {} had no reason for {reason:?}",
            self.queue
        );
    }

    /// Checks how often the message is in the queue in the end.
    pub(super) fn check_copies(&self, number: Number, failure: Option<FailureReason>) {
        let queue = self.queue.clone();
        self.world.check_last(move |world| {
            let most = match failure {
                Some(FailureReason::NotSent(_)) => 0,
                _ if world.plan.is_calm() => 1,
                _ => usize::MAX,
            };
            let copies = copies(&world.stored(&queue), number);
            assert!(
                copies <= most,
                "{queue} has {number} {copies} times, after {failure:?}"
            );
        });
        self.world.step();
    }

    /// Checks in the end that each message of [`fill`](Self::fill) was handled, or is in one of
    /// these queues.
    pub(super) fn account_for_messages(&self, queues: Vec<String>, repeats: Repeats) -> Handled {
        let handled = Handled::default();
        let record = handled.clone();
        self.world.check_last(move |world| {
            let stored: Vec<_> = queues
                .iter()
                .flat_map(|queue| world.stored(queue))
                .collect();
            let handled = handled.0.lock().unwrap();
            let may_repeat = repeats == Repeats::Allowed || !world.plan.is_strict();
            for number in 0..MESSAGES {
                let copies = copies(&stored, number) + copies(&handled, number);
                assert!(
                    copies == 1 || (copies > 1 && may_repeat),
                    "{copies} copies of {number}: {handled:?} handled, {stored:?} in {queues:?}"
                );
            }
        });
        record
    }
}

impl Handled {
    pub(super) fn add(&self, number: Number) {
        self.0.lock().unwrap().push(number);
    }

    /// Adds the message if its ack is sent. The lock keeps the last checks from coming in between.
    pub(super) fn ack(&self, number: Number, ack: impl FnOnce() -> Settled) -> Settled {
        let mut handled = self.0.lock().unwrap();
        let settled = ack();
        if settled == Settled::Sent {
            handled.push(number);
        }
        settled
    }

    pub(super) fn numbers(&self) -> Vec<Number> {
        self.0.lock().unwrap().clone()
    }
}

pub(super) fn message(number: Number) -> Message {
    Message::new(number.to_string())
}

fn copies(numbers: &[Number], number: Number) -> usize {
    numbers.iter().filter(|other| **other == number).count()
}
