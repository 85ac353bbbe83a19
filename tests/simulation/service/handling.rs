//! The tasks that run handlers: workers and servers.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use amqp_client::client::{Delivery, HandlerError, Settled};
use amqp_client::{Consume, Error, Message};
use tokio::time::sleep;

use super::incident::{Cause, Target};
use super::plan::{Kind, REQUESTS, Stay};
use super::progress::Work;
use super::reading::{begins_again, end_of, enrol, has_started};
use super::stage::{Stage, id_of};
use super::user::User;
use crate::random::Random;

const TIME_LIMIT: Duration = Duration::from_secs(4);

/// What the handlers of one worker share.
struct Desk {
    stage: Arc<Stage>,
    queue: usize,
    reader: u64,
    concurrency: u16,
    is_ordered: bool,
    /// The messages whose handlers run, by a number for each call.
    running: Mutex<BTreeSet<(u64, usize)>>,
    /// When the last handler has ended, or the program has asked for the stop.
    busy_until: AtomicU64,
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
        let desk = Arc::new(Desk {
            stage: stage.clone(),
            queue,
            reader,
            concurrency: user.random.pick(&[1, 3, 10]),
            is_ordered: user.random.chance(250),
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
        let shared: Arc<Desk> = desk.clone();
        let run = worker.run(move |delivery| handle(shared.clone(), delivery), stop);
        let has_run: bool = run_to_its_end(&mut user, "a worker", run).await;
        if has_run && !user.service.closing.is_set() {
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
    // A client that cannot ask for the type of a queue does not replay what may be from a stream.
    let may_refuse = planned.is_shovelled && stage.plan.hides_type_of(planned);
    if !may_refuse && user.value("replay", moved) > Some(0) {
        stage.saw("replayed");
    }
}

async fn handle(desk: Arc<Desk>, delivery: Arc<Delivery>) -> Result<(), HandlerError> {
    let (stage, id, attempt) = (&desk.stage, id_of(delivery.body()), delivery.attempt());
    stage.note(format_args!(
        "message {id}: attempt {attempt} by reader {}",
        desk.reader
    ));
    has_started(stage, desk.queue, desk.reader);
    let running = desk.begin(&delivery, id);
    let planned = &stage.plan.queues[desk.queue];
    // The same message always has the same trouble.
    let trouble = Random::of(stage.seed, "trouble", id as u64).index(24);
    let mut random = Random::of(stage.seed, "handler", running.key.0);
    let trouble = if stage.calm.is_set() {
        usize::MAX
    } else {
        trouble
    };
    let longest = if trouble == usize::MAX {
        0
    } else {
        random.pick(&[0, 20, 20, 300, 2500])
    };
    sleep(random.millis(longest)).await;
    let can_refuse = planned.kind != Kind::Stream;
    match trouble {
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
        _ => {
            stage.handled(id, desk.reader);
            return Ok(());
        }
    }
    Err(std::io::Error::other("as planned").into())
}

impl Desk {
    /// Checks what a worker promises its handlers.
    fn begin(self: &Arc<Self>, delivery: &Delivery, id: usize) -> Running {
        let (stage, planned) = (&self.stage, &self.stage.plan.queues[self.queue]);
        let complain = |what: &str| stage.fault(format_args!("the handler of message {id} {what}"));
        let mut running = self.running.lock().unwrap();
        if running.len() >= self.concurrency.into() {
            complain("exceeds the concurrency");
        }
        if self.is_ordered
            && running
                .iter()
                .any(|(_, other)| key_of(*other) == key_of(id))
        {
            complain("runs beside another one of its key");
        }
        if delivery.exchange().as_bytes() != stage.ledger().messages[id].exchange.as_bytes() {
            complain("does not see its first exchange");
        }
        if delivery.attempt() as usize > planned.retries.as_ref().map_or(0, Vec::len) + 1 {
            complain("has too many attempts");
        }
        if delivery.attempt() > 1 {
            stage.saw("retry");
        }
        let key = (stage.number(), id);
        running.insert(key);
        Running {
            desk: self.clone(),
            key,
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
