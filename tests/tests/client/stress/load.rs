//! 50 tasks that publish and two that consume, on live nodes. In the end both consumers must have received every confirmed
//! message of their queues. Then every queue is read, and every message must be accounted for.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use amqp_client::client::{Client, FailureReason, Publisher, Topology};
use amqp_client::{Binding, Consume, ExchangeDeclare, ExchangeKind, Message, QueueDeclare};
use amqp_tests::{Broker, drain};
use futures_util::future::join_all;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::support::{soon, until};

const PUBLISHERS: usize = 50;
/// A consumer of its own empties each of these queues.
const CONSUMED: [&str; 2] = ["first", "second"];
/// The queues and their routing keys.
const QUEUES: [&str; 3] = ["left", CONSUMED[0], CONSUMED[1]];
/// How long one publish may take.
const DEADLINE: Duration = Duration::from_secs(20);
/// A call that has not ended by then hangs.
const HANG: Duration = Duration::from_secs(60);

/// What became of a publish.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
enum Fate {
    /// A queue has it.
    Acked,
    /// A queue may have it.
    Unknown,
    /// No queue has it.
    Unroutable,
    Rejected,
    NotSent,
    Invalid,
}

#[derive(Default)]
struct Ledger {
    fates: Mutex<HashMap<String, Fate>>,
    confirmed: AtomicUsize,
    consumed: Mutex<HashMap<String, usize>>,
    is_over: AtomicBool,
}

pub(crate) struct Load {
    client: Client,
    ledger: Arc<Ledger>,
    publishers: Vec<JoinHandle<()>>,
    workers: Vec<JoinHandle<()>>,
}

impl Load {
    /// Declares the exchange `load` with its queues, of the kind that `queue` declares, and starts.
    pub(crate) async fn start(client: &Client, queue: fn(&'static str) -> QueueDeclare) -> Load {
        let exchange = ExchangeDeclare::new("load", ExchangeKind::Direct).durable();
        let topology = QUEUES
            .iter()
            .fold(Topology::new().exchange(exchange), |topology, name| {
                let binding = Binding::queue(*name).to("load").key(*name);
                topology.queue(queue(name)).binding(binding)
            });
        soon("the topology", client.declare(topology))
            .await
            .unwrap();
        let ledger = Arc::new(Ledger::default());
        let publisher = client.publisher().deadline(DEADLINE);
        Load {
            publishers: (0..PUBLISHERS)
                .map(|task| tokio::spawn(publish(publisher.clone(), task, ledger.clone())))
                .collect(),
            workers: CONSUMED
                .iter()
                .map(|queue| tokio::spawn(work(client.clone(), queue, ledger.clone())))
                .collect(),
            client: client.clone(),
            ledger,
        }
    }

    /// How many publishes were confirmed so far.
    pub(crate) fn confirmed(&self) -> usize {
        self.ledger.confirmed.load(Ordering::Relaxed)
    }

    /// Ends the load and closes the client. Then it reads every queue at this node, and holds what is in it against what the publishers
    /// were told.
    pub(crate) async fn end(self, node: &Broker) {
        self.ledger.is_over.store(true, Ordering::Relaxed);
        for publisher in self.publishers {
            let ended = timeout(HANG + DEADLINE, publisher).await;
            ended.expect("a publisher hangs").unwrap();
        }
        self.ledger.all_consumed().await;
        let closed = timeout(HANG, self.client.close()).await;
        if let Err(error) = closed.expect("closing hangs") {
            println!("closed: {error}");
        }
        for worker in self.workers {
            let ended = timeout(HANG, worker).await;
            ended.expect("a worker hangs").unwrap();
        }
        self.ledger.check(node).await;
    }
}

async fn publish(publisher: Publisher, task: usize, ledger: Arc<Ledger>) {
    let key = QUEUES[task % QUEUES.len()];
    for number in 0.. {
        if ledger.is_over.load(Ordering::Relaxed) {
            return;
        }
        let id = format!("{key}-{task}-{number}");
        let message = Message::new(id.clone()).message_id(&id);
        let publish = timeout(HANG, publisher.publish("load", key, message));
        let fate = match publish.await.expect("a publish hangs") {
            Ok(published) => {
                assert_eq!(published.id, id.as_str());
                ledger.confirmed.fetch_add(1, Ordering::Relaxed);
                Fate::Acked
            }
            Err(failure) => {
                assert_eq!(failure.publication.message.body(), id.as_bytes());
                match failure.reason {
                    FailureReason::Unknown(_) => Fate::Unknown,
                    FailureReason::Unroutable { .. } => Fate::Unroutable,
                    FailureReason::Rejected => Fate::Rejected,
                    FailureReason::NotSent(_) => Fate::NotSent,
                    other => {
                        println!("{id}: {other}");
                        Fate::Invalid
                    }
                }
            }
        };
        ledger.fates.lock().unwrap().insert(id, fate);
        // 50 tasks at a few hundred messages a second each: enough to be in the way of everything.
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

async fn work(client: Client, queue: &'static str, ledger: Arc<Ledger>) {
    let mut random = StdRng::seed_from_u64(queue.len() as u64);
    loop {
        let consume = client.consume(Consume::new(queue).prefetch(20));
        let consuming = timeout(HANG, consume).await.expect("consuming hangs");
        let Ok(mut subscription) = consuming else {
            if client.state().borrow().is_closed() {
                return;
            }
            continue;
        };
        // Then the consumer stops, and another one takes its place.
        for _ in 0..random.random_range(100..2000) {
            let Some(delivery) = subscription.next().await else {
                return;
            };
            let id = String::from_utf8(delivery.body().to_vec()).unwrap();
            *ledger.consumed.lock().unwrap().entry(id).or_default() += 1;
            delivery.ack();
        }
    }
}

impl Ledger {
    /// Waits until the workers have received every confirmed message of their queues. Fails if one of them falls silent
    /// before.
    async fn all_consumed(&self) {
        let is_missing = |(id, fate): (&String, &Fate)| {
            let is_consumed = CONSUMED.iter().any(|queue| id.starts_with(queue));
            *fate == Fate::Acked && is_consumed && !self.consumed.lock().unwrap().contains_key(id)
        };
        loop {
            let before = self.consumed.lock().unwrap().len();
            if !self.fates.lock().unwrap().iter().any(is_missing) {
                return;
            }
            let next = "the next message of a worker";
            until(next, || self.consumed.lock().unwrap().len() > before).await;
        }
    }

    async fn check(&self, node: &Broker) {
        let mut arrived = self.consumed.lock().unwrap().clone();
        for queue in QUEUES {
            // A quorum queue gives single messages slowly, but many at once.
            let readers = (0..50).map(|_| drain(node.address(), "/", queue));
            for message in join_all(readers).await.concat() {
                let id = String::from_utf8(message.body.to_vec()).unwrap();
                *arrived.entry(id).or_default() += 1;
            }
        }
        let fates = self.fates.lock().unwrap();
        let mut counts = HashMap::new();
        let (mut missing, mut false_denials) = (Vec::new(), Vec::new());
        for (id, fate) in &*fates {
            *counts.entry(*fate).or_insert(0) += 1;
            match (fate, arrived.contains_key(id)) {
                (Fate::Acked, false) => missing.push(id),
                (Fate::Acked | Fate::Unknown, _) | (_, false) => {}
                (_, true) => false_denials.push((id, fate)),
            }
        }
        let duplicates = arrived.values().filter(|count| **count > 1).count();
        println!(
            "{} publishes: {counts:?}; {duplicates} arrived more than once",
            fates.len()
        );
        assert!(missing.is_empty(), "acked and in no queue: {missing:?}");
        assert!(
            false_denials.is_empty(),
            "said to be in no queue: {false_denials:?}"
        );
        assert!(
            arrived.keys().all(|id| fates.contains_key(id)),
            "messages that nobody published"
        );
        assert!(
            counts.get(&Fate::Acked).is_some_and(|acked| *acked > 100),
            "hardly anything arrived"
        );
    }
}
