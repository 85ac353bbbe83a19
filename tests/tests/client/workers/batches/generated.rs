//! Generated workers, rows and faults. The simulation of services has more kinds of faults; here the
//! handler is simple enough to tell exactly which messages may be parked.

use std::collections::BTreeSet;
use std::future::pending;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::time::Duration;

use amqp_broker::Version;
use amqp_client::QueueType::Stream;
use amqp_client::prelude::*;
use fastrand::Rng;
use tokio::time::sleep;

use super::database::*;
use super::simulated::*;
use crate::fixtures::environment::number as setting;
use crate::fixtures::queue::{Running, number};
use crate::support::*;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Row {
    Good,
    FailsOnce,
    Error,
    Permanent,
    Panic,
    Hang,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Event {
    Publish,
    Cut,
    Restart,
    Drop,
}

#[derive(Debug)]
struct Plan {
    version: Version,
    kind: QueueType,
    size: u16,
    wait: Duration,
    concurrency: u16,
    prefetch: u16,
    retries: u32,
    dead_letters: bool,
    acks_itself: bool,
    rows: Vec<Row>,
    /// Each comes after its pause.
    events: Vec<(Duration, Event)>,
}

const ROWS_PER_PUBLISH: u32 = 25;

fn millis(rng: &mut Rng, choices: [u64; 4]) -> Duration {
    Duration::from_millis(rng.choice(choices).unwrap())
}

impl Plan {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let kind = rng.choice(KINDS).unwrap();
        let size = rng.choice([1, 2, 3, 7, 16, 50]).unwrap();

        // The next worker of a stream would begin anew.
        let all_events = [Event::Publish, Event::Cut, Event::Restart, Event::Drop];
        let allowed = rng.usize(1..=if kind == Stream { 2 } else { 4 });
        let mut events = vec![(Duration::ZERO, Event::Publish)];
        for _ in 0..rng.u8(..8) {
            let event = all_events[rng.usize(..allowed)];
            events.push((millis(&mut rng, [0, 5, 100, 300]), event));
        }

        let publishes = events.iter().filter(|(_, event)| *event == Event::Publish);
        let percent_bad = rng.choice([0, 2, 10, 60]).unwrap();
        let bad = [
            Row::FailsOnce,
            Row::Error,
            Row::Permanent,
            Row::Panic,
            Row::Hang,
        ];
        let row = |_| match rng.u8(..100) < percent_bad {
            true => rng.choice(bad).unwrap(),
            false => Row::Good,
        };
        let rows = (0..publishes.count() as u32 * ROWS_PER_PUBLISH)
            .map(row)
            .collect();

        let versions = [Version::V4_0, Version::V4_3, Version::LavinMq];
        Plan {
            version: rng.choice(versions).unwrap(),
            kind,
            size,
            wait: millis(&mut rng, [0, 1, 30, 200]),
            concurrency: rng.choice([1, 1, 2, 5]).unwrap(),
            prefetch: rng.choice([0, size, size + 1, 4 * size]).unwrap(),
            retries: rng.u32(1..4),
            dead_letters: kind != Stream && rng.u8(..4) == 0,
            acks_itself: rng.u8(..3) == 0,
            rows,
            events,
        }
    }

    fn count(&self, wanted: Event) -> usize {
        self.events
            .iter()
            .filter(|(_, event)| *event == wanted)
            .count()
    }

    async fn start(self: &Arc<Self>, stage: &Simulated, database: &Database) -> Running {
        let mut worker = stage
            .worker()
            .concurrency(self.concurrency)
            .prefetch(self.prefetch)
            .retries(self.retries, Duration::from_millis(50))
            .time_limit(Duration::from_millis(100));
        if self.dead_letters {
            worker = worker.dead_letter_failures();
        }
        let plan = self.clone();
        let database = database.clone();
        let handle = move |batch| plan.clone().handle(database.clone(), batch);
        Running::spawn(|stop| worker.run_batches(self.size, self.wait, handle, stop)).await
    }

    async fn handle(
        self: Arc<Self>,
        database: Database,
        batch: Deliveries,
    ) -> Result<(), HandlerError> {
        database.calls.push(numbers(&batch));
        sleep(Duration::from_millis(3)).await;

        let store = |message: &Delivery| database.rows.push(number(message.body()));
        for message in &batch {
            match self.rows[number(message.body()) as usize] {
                Row::FailsOnce if message.attempt() == 1 => return Err("not yet".into()),
                Row::Error => return Err("a bad row".into()),
                Row::Permanent => return Err(HandlerError::permanent("a bad row")),
                Row::Panic => resume_unwind(Box::new("a bad row")),
                Row::Hang => pending().await,
                Row::Good | Row::FailsOnce if self.acks_itself => {
                    store(message);
                    message.ack();
                }
                Row::Good | Row::FailsOnce => {}
            }
        }
        if !self.acks_itself {
            batch.iter().for_each(|message| store(message));
        }
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn generated_workers_store_each_good_row_and_park_each_bad_one() {
    for seed in 0..setting("AMQP_BATCH_SEEDS", 60) {
        let plan = Arc::new(Plan::new(seed));
        println!("seed {seed}");
        let (database, failed) = play(&plan).await;
        judge(&plan, &database, &failed);
    }
}

/// Also returns the messages that are parked or dead-lettered.
async fn play(plan: &Arc<Plan>) -> (Database, Vec<u32>) {
    let stage = Simulated::with(plan.version, plan.kind, |queue| queue, |options| options).await;
    let database = Database::default();
    let mut running = plan.start(&stage, &database).await;
    let mut published = 0;
    for (pause, event) in &plan.events {
        sleep(*pause).await;
        match event {
            Event::Publish => {
                stage.fill(published..published + ROWS_PER_PUBLISH);
                published += ROWS_PER_PUBLISH;
            }
            Event::Cut => cut(&stage.broker),
            Event::Restart => {
                running.stop().await;
                running = plan.start(&stage, &database).await;
            }
            Event::Drop => {
                running.abort().await;
                running = plan.start(&stage, &database).await;
            }
        }
    }
    // No pause of a worker that has work is as long as this.
    let mut calls = usize::MAX;
    while std::mem::replace(&mut calls, database.sizes().len()) != calls {
        sleep(10 * SECOND).await;
    }

    let metrics = stage.client.metrics();
    assert_eq!((metrics.unacked, metrics.losses), (0, 0), "{plan:?}");
    let failed = [stage.ready("work.parked"), stage.ready("work.dead")].concat();
    running.stop().await;
    (database, failed)
}

fn judge(plan: &Plan, database: &Database, failed: &[u32]) {
    let rows = database.rows.all();
    let calls = database.calls.all();
    let with = |wanted: fn(Row) -> bool| {
        let numbers = 0..plan.rows.len() as u32;
        BTreeSet::from_iter(numbers.filter(|number| wanted(plan.rows[*number as usize])))
    };
    let good = with(|row| matches!(row, Row::Good | Row::FailsOnce));
    let bad = with(|row| !matches!(row, Row::Good | Row::FailsOnce));
    assert_eq!(BTreeSet::from_iter(rows.iter().copied()), good, "{plan:?}");
    assert_eq!(BTreeSet::from_iter(failed.iter().copied()), bad, "{plan:?}");
    let sizes = 1..=usize::from(plan.size);
    assert!(
        calls.iter().all(|call| sizes.contains(&call.len())),
        "{plan:?}"
    );

    let breaks = plan.count(Event::Cut) + plan.count(Event::Drop);
    if breaks == 0 || plan.kind == Stream {
        assert_eq!(rows.len(), good.len(), "duplicates: {plan:?}");
    }
    if breaks + plan.count(Event::Restart) > 0 {
        return;
    }

    for number in bad {
        let alone = calls.iter().filter(|call| **call == [number]).count() as u32;
        let is_permanent = plan.rows[number as usize] == Row::Permanent;
        let attempts = if is_permanent { 1 } else { plan.retries + 1 };
        assert_eq!(alone, attempts, "{number}: {plan:?}");
    }
    let never_retried = with(|row| row == Row::Good);
    let order = rows.iter().filter(|number| never_retried.contains(number));
    assert!(plan.concurrency > 1 || order.is_sorted(), "{plan:?}");
}
