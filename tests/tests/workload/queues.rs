//! The queues of a seed.

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use amqp_client::{QueueDeclare, QueueOverflow, QueueType};
use amqp_tests::Version;
use fastrand::Rng;

pub(crate) const DEAD_LETTERS: &str = "dead-letters";

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Queue {
    pub(crate) name: String,
    pub(crate) kind: Kind,
    pub(crate) feature: Feature,
    pub(crate) usage: Usage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Classic,
    Quorum,
    Stream,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Feature {
    Plain,
    /// Rejects publishes beyond a few messages.
    Full,
    AutoDelete,
    SingleActive,
    /// Moves a message to [`DEAD_LETTERS`] when it has failed more often than this.
    DeliveryLimit(u32),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Usage {
    /// All actors use it, and it must lose nothing.
    Kept,
    /// All actors use it, and it may be deleted, purged, or read without acks.
    Disposable,
    /// One actor uses it, so no other consumer can take its messages.
    Private,
}

impl Queue {
    /// No name is used twice, so that the ledger can tell a queue from its replacement.
    pub(crate) fn new(kind: Kind, feature: Feature, usage: Usage) -> Self {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let name = format!("{usage:?}-{feature:?}-{kind:?}-{number}").to_lowercase();
        Queue {
            name,
            kind,
            feature,
            usage,
        }
    }

    pub(crate) fn private(kind: Kind) -> Self {
        Queue::new(kind, Feature::Plain, Usage::Private)
    }

    fn random(rng: &mut Rng, usage: Usage, version: Version) -> Self {
        use Feature::{AutoDelete, Full, Plain, SingleActive};
        let kind = rng
            .choice([Kind::Classic, Kind::Classic, Kind::Quorum, Kind::Stream])
            .unwrap();
        let features: &[Feature] = match (kind, usage) {
            (Kind::Stream, _) => &[Plain],
            (Kind::Classic, Usage::Disposable) => &[Plain, Plain, Full, AutoDelete],
            // With a single active consumer, `rabbit_amqqueue_process:attempt_delivery` can crash there.
            (Kind::Classic, _) if version == Version::V3_10 => &[Plain, Plain, Full],
            (Kind::Classic | Kind::Quorum, _) => &[Plain, Plain, Full, SingleActive],
        };
        Queue::new(kind, *rng.choice(features).unwrap(), usage)
    }

    pub(crate) fn declaration(&self) -> QueueDeclare {
        let declare = QueueDeclare::new(&self.name).durable();
        let declare = match self.kind {
            Kind::Classic => declare,
            // By default, 4.x drops a message after 20 failed deliveries.
            Kind::Quorum => declare
                .queue_type(QueueType::Quorum)
                .delivery_limit(1_000_000),
            Kind::Stream => declare.queue_type(QueueType::Stream),
        };
        match self.feature {
            Feature::Plain => declare,
            Feature::Full => declare.max_length(5).overflow(QueueOverflow::RejectPublish),
            Feature::AutoDelete => declare.auto_delete(),
            Feature::SingleActive => declare.single_active_consumer(),
            Feature::DeliveryLimit(limit) => declare
                .delivery_limit(limit)
                .dead_letter_exchange("")
                .dead_letter_routing_key(DEAD_LETTERS),
        }
    }

    /// Whether it can lose messages unasked.
    pub(crate) fn is_unreliable(&self) -> bool {
        self.feature == Feature::AutoDelete
    }

    pub(crate) fn allows_get(&self) -> bool {
        !matches!(
            (self.kind, self.feature),
            (Kind::Stream, _) | (Kind::Quorum, Feature::SingleActive)
        )
    }

    /// A commit succeeds even if a full quorum queue rejects its messages.
    pub(crate) fn keeps_commits(&self) -> bool {
        (self.kind, self.feature) != (Kind::Quorum, Feature::Full)
    }
}

/// The queues that all actors use.
pub(crate) struct Queues(Mutex<Vec<Queue>>);

impl Queues {
    pub(crate) fn random(rng: &mut Rng, version: Version) -> Self {
        let mut usages = vec![Usage::Kept; rng.usize(1..=3)];
        usages.extend(vec![Usage::Disposable; rng.usize(0..=2)]);
        let queues = usages
            .into_iter()
            .map(|usage| Queue::random(rng, usage, version));
        Queues(Mutex::new(queues.collect()))
    }

    pub(crate) fn all(&self) -> Vec<Queue> {
        self.0.lock().unwrap().clone()
    }

    pub(crate) fn pick(&self, rng: &mut Rng) -> Queue {
        rng.choice(self.all()).unwrap()
    }

    pub(crate) fn add(&self, queue: Queue) {
        self.0.lock().unwrap().push(queue);
    }

    /// Returns whether the queue was still there.
    pub(crate) fn remove(&self, queue: &Queue) -> bool {
        let mut queues = self.0.lock().unwrap();
        queues.extract_if(.., |other| other == queue).count() > 0
    }
}
