//! Workers with default options meet a hazard when their reserves are full. Each seed plays its
//! story twice, the second time with a prefetch of the concurrency, which has no reserve.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use amqp_broker::Version;
use amqp_client::codec::ReplyCode;
use amqp_client::prelude::*;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::journal::Report;
use crate::random::Random;
use crate::runner;
use crate::stage::{Stage, durable, number};

pub(crate) const FULL: &str = "a hazard with full reserves";

const HANDLERS: usize = 10;
const QUICK_CALL: Duration = Duration::from_millis(15);
/// For each worker, so many messages come before the hazard, and so many after it.
const BEFORE: usize = 700;
const AFTER: usize = 200;
const PAUSE: Duration = Duration::from_secs(3);
/// The time in which a reserve goes back: the rest of a window, and two more.
const REACTION: Duration = Duration::from_millis(750);

#[derive(Debug, Clone, Copy, PartialEq)]
enum Hazard {
    /// Each call takes 400 ms.
    TurnsSlow,
    /// One call in a hundred takes two seconds.
    SomeSlow,
    /// The calls of the first worker hang for a while.
    Hang,
    Outage,
    /// The first worker stops.
    Stop,
    /// The broker closes one channel of each connection.
    ChannelClosed,
    Cut,
}

#[derive(Debug, Clone, Copy)]
struct Plan {
    kind: QueueType,
    hazard: Hazard,
    workers: usize,
}

/// One telling of the story, on a queue of its own.
struct Run {
    stage: Stage,
    plan: Plan,
    queue: &'static str,
    prefetch: u16,
    hazard_at: OnceLock<Instant>,
    has_hazard: CancellationToken,
    /// The number of each message, and the end of its call.
    calls: Mutex<Vec<(usize, Instant)>>,
}

pub(crate) fn simulate(seed: u64, record: bool) -> Report {
    runner::play(seed, record, async |journal| {
        play(Stage::new(journal).await).await
    })
    .report()
}

async fn play(stage: Stage) {
    use Hazard::*;

    let journal = &stage.journal;
    let mut random = Random::of(journal.seed, "reserves", 0);
    let hazards = [TurnsSlow, SomeSlow, Hang, Outage, Stop, ChannelClosed, Cut];
    let plan = Plan {
        kind: match stage.version {
            Version::V4_3 => {
                random.pick(&[QueueType::Classic, QueueType::Quorum, QueueType::Quorum])
            }
            _ => QueueType::Classic,
        },
        hazard: hazards[journal.seed as usize % hazards.len()],
        workers: random.pick(&[2, 2, 3]),
    };
    journal.note(format_args!("{plan:?}"));

    let with_reserve = Run::new(&stage, plan, "reserve", 0).play().await;
    let without = Run::new(&stage, plan, "fixed", HANDLERS as u16)
        .play()
        .await;
    let margin = match plan.hazard {
        // One slow call, which can be the very last, takes longer than the rest of the story.
        SomeSlow => Duration::from_secs(2),
        // The pause before the probe that ends an outage is random.
        Outage => PAUSE,
        _ => REACTION,
    };
    if with_reserve > (without * 4 / 3).max(without + margin) {
        journal.fault(format_args!(
            "{with_reserve:?} in place of {without:?}: {plan:?}"
        ));
    }
}

impl Run {
    fn new(stage: &Stage, plan: Plan, queue: &'static str, prefetch: u16) -> Arc<Self> {
        Arc::new(Run {
            stage: stage.clone(),
            plan,
            queue,
            prefetch,
            hazard_at: OnceLock::new(),
            has_hazard: CancellationToken::new(),
            calls: Mutex::default(),
        })
    }

    /// Returns the time from the hazard to the end of the last call.
    async fn play(self: Arc<Self>) -> Duration {
        let Run {
            stage, plan, queue, ..
        } = &*self;
        let topology = Topology::new().queue(durable(queue, plan.kind));
        let clients = join_all((0..plan.workers).map(|_| stage.client(topology.clone()))).await;
        let messages = (BEFORE + AFTER) * plan.workers;
        stage.fill(queue, messages);

        let end = CancellationToken::new();
        let work = clients
            .iter()
            .enumerate()
            .map(|(index, client)| self.work(index, client, &end));
        let direct = async {
            self.has_hazard.cancelled().await;
            self.strike().await;
            stage.until_empty(queue).await;
            sleep(2 * REACTION).await;
            let consumers = stage.broker.queue(queue).consumers();
            if consumers > plan.workers {
                self.fault(&format!("an empty queue has {consumers} consumers"));
            }
            end.cancel();
        };
        tokio::join!(biased; join_all(work), direct);
        for client in clients {
            client.close().await.unwrap();
        }

        let calls = self.calls.lock().unwrap();
        let handled = BTreeSet::from_iter(calls.iter().map(|(number, _)| *number)).len();
        let repeats = match plan.hazard {
            // The running calls, and the acks that are held or on their way.
            Hazard::ChannelClosed | Hazard::Cut => 4 * HANDLERS * plan.workers,
            _ => 0,
        };
        if handled < messages || calls.len() > messages + repeats {
            self.fault(&format!(
                "{} calls for {handled} of {messages} messages",
                calls.len()
            ));
        }
        calls.last().unwrap().1 - *self.hazard_at.get().unwrap()
    }

    async fn work(self: &Arc<Self>, index: usize, client: &Client, end: &CancellationToken) {
        let stop = async {
            tokio::select! {
                biased;
                () = self.has_hazard.cancelled(), if (index, self.plan.hazard) == (0, Hazard::Stop) => {}
                () = end.cancelled() => {}
            }
        };
        let run = self.clone();
        let handle = move |message: Arc<Delivery>| run.clone().call(index, number(message.body()));
        let worker = client.worker(self.queue).prefetch(self.prefetch);
        worker
            .dead_letter_failures()
            .run(handle, stop)
            .await
            .unwrap();
    }

    async fn call(self: Arc<Self>, worker: usize, number: usize) -> Result<(), HandlerError> {
        if number >= BEFORE * self.plan.workers {
            self.hazard_at.get_or_init(Instant::now);
            self.has_hazard.cancel();
        }
        let since = self.hazard_at.get().copied();
        let is_after = number >= BEFORE * self.plan.workers;
        match (self.plan.hazard, since) {
            (Hazard::TurnsSlow, _) if is_after => sleep(Duration::from_millis(400)).await,
            (Hazard::SomeSlow, _) if is_after && number.is_multiple_of(100) => {
                sleep(Duration::from_secs(2)).await
            }
            (Hazard::Hang, Some(since)) if worker == 0 => sleep_until(since + PAUSE).await,
            (Hazard::Outage, Some(since)) if since.elapsed() < PAUSE => {
                return Err(HandlerError::unavailable("the database is down"));
            }
            _ => {}
        }
        sleep(QUICK_CALL).await;
        self.calls.lock().unwrap().push((number, Instant::now()));
        Ok(())
    }

    async fn strike(&self) {
        let Run { stage, plan, .. } = self;
        let queue = stage.broker.queue(self.queue);
        if queue.unacked() > 5 * HANDLERS * plan.workers {
            stage.journal.saw(FULL);
        }

        let mut random = Random::of(stage.journal.seed, "strike", 0);
        for connection in stage.broker.clients() {
            match plan.hazard {
                Hazard::Cut => connection.cut(),
                Hazard::ChannelClosed => {
                    let text = "delivery acknowledgement timed out";
                    connection.close_channel(
                        random.pick(&[1, 2]),
                        ReplyCode::PRECONDITION_FAILED,
                        text,
                    );
                }
                _ => {}
            }
        }

        // A worker that stands still keeps its running calls, and the messages of its first consumer.
        if matches!(plan.hazard, Hazard::Hang | Hazard::Outage) {
            sleep(2 * REACTION).await;
            if queue.unacked() > 2 * HANDLERS * plan.workers {
                self.fault(&format!("{} messages are unacked", queue.unacked()));
            }
        }
    }

    fn fault(&self, what: &str) {
        let Run {
            stage, plan, queue, ..
        } = self;
        stage
            .journal
            .fault(format_args!("{queue}: {what}: {plan:?}"));
    }
}
