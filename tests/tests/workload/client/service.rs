//! A service publishes to its queue, and reads it in one way after another until it has handled
//! every confirmed message. A reader that gets stuck or loses a message therefore hangs.

use std::future::ready;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use amqp_client::prelude::*;
use amqp_client::{Overflow, proto};
use amqp_tests::Version;
use fastrand::Rng;
use futures_util::FutureExt as _;
use tokio::time::{sleep, timeout};

use super::history::{SUBSCRIPTION, Stage, SubscriptionId};
use super::program::Program;
use super::{getting, publishing, subscribing, transactions, working};
use crate::ledger::Id;
use crate::outage::{Outage, Phase, SILENCE, Trouble};
use crate::queues::{Kind, Queue};
use crate::set_aside::Reason;
use crate::verdict::{PATIENCE, ensure};

/// After this time without a delivery, a reader settles what it holds.
pub(super) const IDLE: Duration = Duration::from_millis(10);
/// The quota of a reader that stays to the end.
pub(super) const ALL: usize = usize::MAX;

pub(super) struct Service {
    pub(super) program: Arc<Program>,
    pub(super) queue: Queue,
    /// The percentage of calls that are dropped.
    dropped: u8,
    /// The percentage of deliveries that are not acked.
    failed: u8,
    has_published: AtomicBool,
    /// When the reader has started, or has got its last delivery.
    heard: Mutex<Instant>,
}

impl Service {
    pub(super) fn new(program: &Arc<Program>, queue: &Queue, rng: &mut Rng) -> Arc<Self> {
        Arc::new(Service {
            program: program.clone(),
            queue: queue.clone(),
            dropped: rng.choice([0, 0, 20]).unwrap(),
            failed: rng.choice([0, 5, 25]).unwrap(),
            has_published: AtomicBool::new(false),
            heard: Mutex::new(Instant::now()),
        })
    }

    pub(super) async fn run(self: Arc<Self>, mut rng: Rng) {
        let publish = publishing::run(&self, rng.fork());
        let publish = async {
            self.require("the publisher", publish).await;
            self.has_published.store(true, Ordering::SeqCst);
        };
        let read = async {
            while self.awaits_end_of_outage() {
                // Each reader reaches the end of its queue, and waits there for more.
                let backlog = self.program.seed.ledger.owed_by(&self.queue).len();
                self.read(backlog + rng.usize(..100), rng.fork()).await?;
                sleep(10 * IDLE).await;
            }
            if rng.u8(..3) == 0 {
                until(|| self.has_published.load(Ordering::SeqCst)).await;
            }
            for _ in 0..rng.u8(..6) {
                self.read(rng.usize(..40), rng.fork()).await?;
            }
            // A reader that is refused again and again does not hang, but its service does.
            let end = Instant::now() + 3 * PATIENCE;
            while !self.is_done() {
                let in_time = ensure(Instant::now() < end, || "it does not finish".into());
                self.require("the service", ready(in_time)).await?;
                self.read(ALL, rng.fork()).await?;
            }
            Some(())
        };
        tokio::join!(publish, read);
    }

    /// Takes about `quota` deliveries.
    async fn read(self: &Arc<Self>, quota: usize, mut rng: Rng) -> Option<()> {
        *self.heard.lock().unwrap() = Instant::now();
        let is_stream = self.queue.kind == Kind::Stream;
        let (name, reader) = match rng.u8(..8) {
            0 => ("a worker", working::run(self, quota, rng).boxed()),
            1 if !is_stream => ("a get", getting::run(self, quota, rng).boxed()),
            2 | 3 if !is_stream => ("consume_tx", transactions::run(self, quota, rng).boxed()),
            _ => ("a subscription", subscribing::run(self, quota, rng).boxed()),
        };
        let reader = reader.map(|read| match read {
            // The verdict has judged the broker's reason.
            Err(error) if error.kind() == ErrorKind::ChannelClosed && self.was_deleted() => Ok(()),
            Err(error) if is_unavailable(&error) && self.met_outage() => Ok(()),
            read => read,
        });
        self.require(name, reader).await
    }

    async fn require(
        &self,
        name: &str,
        task: impl Future<Output = Result<(), Error>>,
    ) -> Option<()> {
        let call = format!("{name} on {}", self.queue.name);
        let verdict = &self.program.seed.verdict;
        // The hang is judged while the task still has its consumer.
        let hang = verdict.out_of_patience().map(|()| self.hang());
        let task = async {
            tokio::select! {
                done = task => done,
                error = hang => Err(error),
            }
        };
        verdict.require(0, &call, task).await
    }

    fn hang(&self) -> Error {
        let seed = &self.program.seed;
        let loses_node = self
            .outage()
            .is_some_and(|outage| matches!(outage.trouble, Trouble::Kill | Trouble::CutOff));
        let health = self.program.client.health();
        let history = self.program.history();
        if seed.version == Version::V3_10 && history.has_stranded_result(health.not_ready()) {
            seed.verdict.set_aside(Reason::StrandedByStall);
        }
        if (seed.version, self.queue.kind) == (Version::V4_0, Kind::Quorum)
            && loses_node
            && history.awaits_cancelled_consumers(&self.queue)
        {
            seed.ledger.excuse(&self.queue);
            seed.verdict.set_aside(Reason::KeptByLostNode);
        }
        history.hang(&self.queue)
    }

    pub(super) fn is_done(&self) -> bool {
        self.has_published.load(Ordering::SeqCst) && !self.program.history().has_work(&self.queue)
    }

    /// Whether the outage can leave a channel without confirms or deliveries from this queue.
    pub(super) fn may_be_silenced(&self) -> bool {
        match (self.queue.kind, self.outage().map(|outage| outage.trouble)) {
            (Kind::Stream, Some(Trouble::CutOff)) => true,
            (Kind::Quorum, Some(Trouble::Freeze)) => self.program.seed.version == Version::V4_0,
            _ => false,
        }
    }

    /// Only a new reader helps against such a silence.
    pub(super) fn should_leave(&self) -> bool {
        let is_silenced = self.may_be_silenced()
            && self.met_outage()
            && self.heard.lock().unwrap().elapsed() > SILENCE;
        is_silenced || self.is_done()
    }

    pub(super) fn awaits_end_of_outage(&self) -> bool {
        self.outage()
            .is_some_and(|outage| !outage.has_reached(Phase::Over))
    }

    pub(super) fn outage(&self) -> Option<&Outage> {
        self.program.seed.verdict.outage.as_deref()
    }

    pub(super) fn met_outage(&self) -> bool {
        self.program.history().met_outage(&self.queue.name)
    }

    pub(super) fn was_disturbed(&self) -> bool {
        self.program.history().was_disturbed(&self.queue.name)
    }

    pub(super) fn was_deleted(&self) -> bool {
        self.program.history().was_deleted(&self.queue.name)
    }

    pub(super) fn step(&self) {
        self.program.seed.steps.fetch_add(1, Ordering::Relaxed);
    }

    /// Enters a new subscription into the history, and completes its options.
    pub(super) fn begin(&self, consume: Consume, rng: &mut Rng) -> (SubscriptionId, Consume) {
        let subscriptions = &mut self.program.history().subscriptions;
        let id = subscriptions.len();
        subscriptions.push(Stage::Running);
        let mut consume = consume.argument(SUBSCRIPTION, id.to_string());
        if rng.bool() {
            consume = consume.budget(16 << 10, Overflow::default());
        }
        if self.queue.kind == Kind::Stream {
            consume = consume.stream_offset(StreamOffset::First);
        }
        (id, consume)
    }

    pub(super) fn end(&self, id: SubscriptionId) {
        self.program.history().subscriptions[id] = Stage::Ended;
    }

    pub(super) fn random_prefetch(&self, rng: &mut Rng) -> u16 {
        match rng.choice([0, 0, 1, 3, 9, 10, 50]).unwrap() {
            0 if self.queue.kind == Kind::Stream => 2,
            prefetch => prefetch,
        }
    }

    pub(super) fn random_verdict(&self, rng: &mut Rng) -> Verdict {
        let failures = [Verdict::Requeue, Verdict::RequeueAsFailed, Verdict::Reject];
        match self.queue.kind != Kind::Stream && rng.u8(..100) < self.failed {
            true => rng.choice(failures).unwrap(),
            false => Verdict::Ack,
        }
    }

    pub(super) fn receive(&self, delivery: &proto::Delivery) -> Result<Id, Error> {
        self.step();
        *self.heard.lock().unwrap() = Instant::now();
        let ledger = &self.program.seed.ledger;
        let id = ledger.deliver(&self.queue, delivery)?;
        ledger.may_be_leaving(id);
        Ok(id)
    }

    pub(super) fn settle(
        &self,
        id: Id,
        delivery: &Delivery,
        verdict: Verdict,
    ) -> Result<(), Error> {
        self.program.history().intend(id, verdict);
        let settled = match verdict {
            Verdict::Requeue => delivery.requeue(),
            Verdict::RequeueAsFailed => delivery.requeue_as_failed(),
            Verdict::Reject => delivery.reject(),
            _ => delivery.ack(),
        };
        match removes(verdict) && settled != Settled::ComesAgain {
            true => self.program.history().remove(&self.queue, id),
            false => Ok(()),
        }
    }

    /// Awaits a call, or drops it after one poll or a moment. `before_drop` writes that down.
    pub(super) async fn may_drop<T>(
        &self,
        rng: &mut Rng,
        call: impl Future<Output = T>,
        before_drop: impl FnOnce(),
    ) -> Option<T> {
        if rng.u8(..100) >= self.dropped {
            return Some(call.await);
        }
        let mut call = std::pin::pin!(call);
        let output = match rng.u64(..8) {
            0 => call.as_mut().now_or_never(),
            millis => timeout(Duration::from_millis(millis - 1), &mut call)
                .await
                .ok(),
        };
        if output.is_none() {
            before_drop();
        }
        output
    }
}

fn is_unavailable(error: &Error) -> bool {
    use ErrorKind::{ChannelClosed, ConnectionClosed, Timeout};
    // The error of a worker has no kind of its own.
    error.to_string().contains("cannot be declared")
        || matches!(error.kind(), ChannelClosed | ConnectionClosed | Timeout)
}

pub(super) fn removes(verdict: Verdict) -> bool {
    matches!(verdict, Verdict::Ack | Verdict::Reject)
}

pub(super) async fn until(holds: impl Fn() -> bool) {
    while !holds() {
        sleep(Duration::from_millis(3)).await;
    }
}
