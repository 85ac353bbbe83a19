//! The tasks that run handlers: workers and servers.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use amqp_client::client::{Delivery, HandlerError, Settled, Worker};
use amqp_client::{Consume, Error, Message, Publication};
use tokio::time::sleep;

use super::incident::{Cause, Target};
use super::ledger::Circumstance;
use super::plan::{Kind, REQUESTS, Stay};
use super::progress::Work;
use super::reading::{begins_again, end_of, enrol, has_started};
use super::stage::{Stage, id_of};
use super::user::User;
use super::worker_results;
use crate::random::Random;

pub(super) const TIME_LIMIT: Duration = Duration::from_secs(4);

/// What the handlers of one worker share.
struct Desk {
    stage: Arc<Stage>,
    service: usize,
    queue: usize,
    reader: u64,
    concurrency: u16,
    is_ordered: bool,
    batches: Option<Batches>,
    returns_results: bool,
    /// For each call that runs, a number and its first message.
    running: Mutex<BTreeSet<(u64, usize)>>,
    /// When the last handler has ended, or the program has asked for the stop.
    busy_until: AtomicU64,
}

/// The arguments of `run_batches`.
#[derive(Clone, Copy)]
struct Batches {
    size: u16,
    wait: Duration,
}

impl Batches {
    /// About a third of the workers take batches.
    fn choose(seed: u64, reader: u64) -> Option<Self> {
        let mut random = Random::of(seed, "batches", reader);
        random.chance(300).then(|| Batches {
            size: random.pick(&[1, 2, 5, 20]),
            wait: Duration::from_millis(random.pick(&[0, 20, 500])),
        })
    }
}

/// A handler that runs.
struct Running {
    desk: Arc<Desk>,
    key: (u64, usize),
}

impl Drop for Running {
    fn drop(&mut self) {
        self.desk.running.lock().unwrap().remove(&self.key);
        self.desk.busy_until.store(self.desk.stage.now(), Relaxed);
    }
}

fn key_of(id: usize) -> usize {
    id % 3
}

pub(super) async fn worker(mut user: User, queue: usize, stay: Stay) {
    let stage = user.stage.clone();
    let planned = &stage.plan.queues[queue];
    loop {
        let (reader, consume) = enrol(&mut user, queue, stay, Consume::new(&planned.name));
        let batches = Batches::choose(stage.seed, reader);
        let desk = Arc::new(Desk {
            stage: stage.clone(),
            service: user.service.number,
            queue,
            reader,
            concurrency: user.random.pick(&[1, 3, 10]),
            is_ordered: user.random.chance(250) && batches.is_none(),
            batches,
            returns_results: batches.is_none() && worker_results::is_chosen(stage.seed, reader),
            running: Mutex::default(),
            busy_until: AtomicU64::default(),
        });
        let mut worker = (user
            .client
            .worker(&planned.name)
            .consume_options(|_| consume))
        .concurrency(desk.concurrency)
        .prefetch(user.random.pick(&[0, 0, 20]))
        .time_limit(TIME_LIMIT);
        worker = match &planned.retries {
            Some(delays) => worker.retry_delays(delays),
            None => worker.dead_letter_failures(),
        };
        if desk.is_ordered {
            worker = worker.ordered_by(|delivery| key_of(id_of(delivery.body())));
        }
        let end = end_of(&mut user, stay);
        let stop = async {
            end.await;
            desk.busy_until.store(stage.now(), Relaxed);
            stage.begin(Cause::Stop, Target::Reader(reader));
        };
        let run = run_worker(worker, desk.clone(), stop);
        let has_run: bool = run_to_its_end(&mut user, "a worker", run).await;
        if has_run && !user.service.closing.is_set() {
            if desk.is_ordered {
                stage.holds(desk.service, Circumstance::OrderedStop(queue), 0);
            }
            let since: u64 = desk.busy_until.load(Relaxed);
            user.has_waited("the stop of a worker", Work::Stop, since);
        }
        if !has_run {
            stage.ledger().queues[queue]
                .lasting_readers
                .retain(|it, _| *it != reader);
        }
        if planned.retries.is_some()
            && planned.kind != Kind::Stream
            && !stage.plan.defaults_to_stream
            && stay == Stay::Passing
            && user.random.chance(300)
            // A worker that has failed may not have declared its parked queue.
            && has_run
        {
            replay(&mut user, queue).await;
        }
        if !begins_again(&mut user, stay).await {
            break;
        }
    }
}

async fn run_worker(
    worker: Worker,
    desk: Arc<Desk>,
    stop: impl Future<Output = ()>,
) -> Result<(), Error> {
    if desk.returns_results {
        desk.stage.saw("worker with results");
        let handle = move |one| handle_with_results(desk.clone(), one);
        return worker.run_with_results(handle, stop).await;
    }
    let batches = desk.batches;
    let handle = move |batch| handle(desk.clone(), batch, async {});
    match batches {
        Some(Batches { size, wait }) => worker.run_batches(size, wait, handle, stop).await,
        None => worker.run(move |one| handle(vec![one]), stop).await,
    }
}

/// Returns whether it has run until its stop.
async fn run_to_its_end(
    user: &mut User,
    what: &str,
    run: impl Future<Output = Result<(), Error>>,
) -> bool {
    let _waiting = user
        .stage
        .waits(format!("service {}: {what}", user.service.number));
    user.begin(what);
    let result = run.await;
    user.stage.note(format_args!(
        "service {}: {what} has ended",
        user.service.number
    ));
    result.inspect_err(|error| user.failed(what, error)).is_ok()
}

async fn replay(user: &mut User, queue: usize) {
    let (stage, client) = (user.stage.clone(), user.client.clone());
    let planned = &stage.plan.queues[queue];
    let moved = user
        .call(
            "replay",
            Work::Untimed,
            12,
            client.replay_parked(&planned.name),
        )
        .await;
    if let Some(Err(error)) = &moved
        && error.to_string().contains("has not grown")
        && stage.excuses(|excuses| excuses.shortfall(queue))
    {
        return;
    }
    // A client that cannot ask for the type of a queue does not replay what may be from a stream.
    let may_refuse = planned.is_shovelled && stage.plan.hides_type_of(planned);
    if !may_refuse && user.value("replay", moved) > Some(0) {
        stage.saw("replayed");
    }
}

async fn handle_with_results(
    desk: Arc<Desk>,
    delivery: Arc<Delivery>,
) -> Result<impl Iterator<Item = Publication>, HandlerError> {
    let call = worker_results::begin(&desk.stage, desk.service, desk.reader, &delivery);
    let finish = worker_results::finish(&desk.stage, call, desk.queue, &delivery);
    handle(desk.clone(), vec![delivery.clone()], finish).await
}

/// Handles a batch or a single message, as one transaction. `finish` is its last step.
async fn handle<T>(
    desk: Arc<Desk>,
    batch: Vec<Arc<Delivery>>,
    finish: impl Future<Output = T>,
) -> Result<T, HandlerError> {
    let stage = &desk.stage;
    let ids = Vec::from_iter(batch.iter().map(|delivery| id_of(delivery.body())));
    for (id, delivery) in ids.iter().zip(&batch) {
        let attempt = delivery.attempt();
        let reader = desk.reader;
        stage.note(format_args!(
            "message {id}: attempt {attempt} by reader {reader}"
        ));
        desk.check(delivery, *id);
    }
    has_started(stage, desk.queue, desk.reader);
    let running = desk.begin(&ids);

    if stage.calm.is_set() {
        sleep(Duration::ZERO).await;
    } else {
        let mut random = Random::of(stage.seed, "handler", running.key.0);
        let longest = random.pick(&[0, 20, 20, 300, 2500]);
        sleep(random.millis(longest)).await;
        for delivery in &batch {
            let result = make_trouble(&desk, delivery).await;
            result.inspect_err(|_| desk.note_failure(batch.len()))?;
        }
    }
    let output = finish.await;
    for id in ids {
        stage.handled(id, desk.reader);
    }
    Ok(output)
}

async fn make_trouble(desk: &Desk, delivery: &Delivery) -> Result<(), HandlerError> {
    let (stage, id, attempt) = (&desk.stage, id_of(delivery.body()), delivery.attempt());
    let can_refuse = stage.plan.queues[desk.queue].kind != Kind::Stream;
    // The same message always has the same trouble.
    match Random::of(stage.seed, "trouble", id as u64).index(24) {
        0 => return Err(HandlerError::permanent("as planned")),
        1 => {}
        2..5 if attempt == 1 => {}
        5 if attempt == 1 => {
            stage.saw("handler panics");
            std::panic::resume_unwind(Box::new("as planned"));
        }
        6 if attempt == 1 => {
            stage.saw("handler takes too long");
            std::future::pending::<()>().await;
        }
        7 => {
            if delivery.ack() != Settled::ComesAgain {
                stage.handled(id, desk.reader);
            }
        }
        8 if stage.plan.dead_letters(desk.queue) => drop(delivery.reject()),
        9 if can_refuse && !delivery.redelivered() => {
            stage.requeues(id);
            let _ = delivery.requeue();
        }
        _ => return Ok(()),
    }
    Err(std::io::Error::other("as planned").into())
}

impl Desk {
    fn complain(&self, id: usize, what: &str) {
        let fault = format_args!("the handler of message {id} {what}");
        self.stage.fault(fault);
    }

    /// Checks what a worker promises about each message.
    fn check(&self, delivery: &Delivery, id: usize) {
        let (stage, planned) = (&self.stage, &self.stage.plan.queues[self.queue]);
        if delivery.verdict().is_some() {
            self.complain(id, "gets a settled message");
        }
        if delivery.exchange().as_bytes() != stage.ledger().messages[id].exchange.as_bytes() {
            self.complain(id, "does not see its first exchange");
        }
        if delivery.attempt() as usize > planned.retries.as_ref().map_or(0, Vec::len) + 1 {
            self.complain(id, "has too many attempts");
        }
        if delivery.attempt() > 1 {
            stage.saw("retry");
        }
        worker_results::check_attempt(stage, id, delivery.attempt(), self.returns_results);
    }

    /// Checks what a worker promises about each call.
    fn begin(self: &Arc<Self>, ids: &[usize]) -> Running {
        let id = *ids.first().expect("no batch is empty");
        if ids.len() > self.batches.map_or(1, |batches| batches.size).into() {
            self.complain(id, "gets too many messages");
        }

        let mut running = self.running.lock().unwrap();
        if running.len() >= self.concurrency.into() {
            self.complain(id, "exceeds the concurrency");
        }
        if self.is_ordered
            && running
                .iter()
                .any(|(_, other)| key_of(*other) == key_of(id))
        {
            self.complain(id, "runs beside another one of its key");
        }
        let key = (self.stage.number(), id);
        running.insert(key);
        Running {
            desk: self.clone(),
            key,
        }
    }

    fn note_failure(&self, messages: usize) {
        if messages > 1 {
            self.stage.saw("batch fails");
        }
    }
}

pub(super) async fn server(mut user: User, stay: Stay) {
    loop {
        let (stage, reader) = (user.stage.clone(), user.stage.number());
        let answer = move |request: Arc<Delivery>| {
            let stage = stage.clone();
            async move {
                let id: usize = id_of(request.body());
                let mut random = Random::of(stage.seed, "request", id as u64);
                sleep(random.millis(200)).await;
                stage.handled(id, reader);
                match random.chance(100) {
                    true => Err(format!("{id:06}")),
                    false => Ok(Message::new(format!("{id:06}"))),
                }
            }
        };
        let server = user
            .client
            .server(REQUESTS)
            .concurrency(user.random.pick(&[1, 10]));
        let stop = end_of(&mut user, stay);
        run_to_its_end(&mut user, "a server", server.run(answer, stop)).await;
        if !begins_again(&mut user, stay).await {
            break;
        }
    }
}
