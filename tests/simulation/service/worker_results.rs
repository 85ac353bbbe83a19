//! The workers whose handlers return results, and the queue that gets them.
//!
//! The body of a result names the call of the handler that has made it, so each result on a socket
//! or in the queue can be held against the outcome of that call.

use std::collections::BTreeSet;
use std::convert::identity;
use std::sync::{Arc, Weak};
use std::time::Duration;

use amqp_broker::codec::{queue, table};
use amqp_broker::{Broker, Version};
use amqp_client::client::Delivery;
use amqp_client::{Message, Publication};
use tokio::time::sleep;

use super::excuses::Excuses;
use super::handling::TIME_LIMIT;
use super::incident::Cause;
use super::ledger::{Answer, Ledger, Transfer};
use super::plan::{Kind, Plan, Role};
use super::stage::{Stage, id_of};
use crate::random::Random;

const QUEUE: &str = "worker-results";
/// Far more than the results of a seed, so the queue is full only on purpose.
const MAX_BYTES: i32 = 1 << 18;

/// What the ledger knows of these workers.
#[derive(Default)]
pub(super) struct Calls {
    /// By the number in the bodies of their results.
    all: Vec<Call>,
    /// The message and the number of each attempt that another kind of worker has made.
    other_attempts: BTreeSet<(usize, u32)>,
    /// The results that were found in the queue.
    stored: BTreeSet<ResultId>,
    /// The calls whose deliveries were acked with neither their results nor a copy.
    acked_early: Vec<usize>,
}

/// One call of a handler.
#[derive(Debug)]
pub(super) struct Call {
    message: usize,
    reader: u64,
    attempt: u32,
    /// Tells one delivery from another, and does not keep it.
    delivery: Weak<Delivery>,
    /// The place of its delivery among those of the message.
    place: usize,
    outcome: Outcome,
    results: usize,
    returned_at: Option<u64>,
    /// When the client has learned that the broker has taken the delivery back.
    taken_back_at: Option<u64>,
    /// Whether the broker has returned a result.
    is_unroutable: bool,
    /// The results that the client has written to a socket.
    written: BTreeSet<usize>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    /// The call still runs, or has failed, panicked, timed out or made an invalid result.
    NoSuccess,
    Success,
    AckedByHandler,
    /// The handler has requeued or rejected its delivery, and has returned results all the same.
    RefusedByHandler,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ResultId {
    call: usize,
    index: usize,
}

impl ResultId {
    pub(super) fn of(body: &[u8]) -> Option<Self> {
        let numbers = str::from_utf8(body.strip_prefix(b"result ")?).ok()?;
        let (call, index) = numbers.split_once('.')?;
        Some(ResultId {
            call: call.parse().ok()?,
            index: index.parse().ok()?,
        })
    }

    fn to(self, queue: &str, change: fn(Message) -> Message) -> Publication {
        let body = format!("result {}.{}", self.call, self.index);
        Publication::new("", queue, change(Message::new(body))).unwrap()
    }
}

/// Half of the workers that take no batches return results.
pub(super) fn is_chosen(seed: u64, reader: u64) -> bool {
    Random::of(seed, "worker results", reader).chance(500)
}

// ----- the queue -----

/// Returns `true` if the queue is to be full for a while.
pub(super) fn declare_queue(broker: &Broker, plan: &Plan, seed: u64) -> bool {
    let mut random = Random::of(seed, "queue of worker results", 0);
    let kind = random.pick(&["classic", "quorum"]);
    let mut roles = plan.services.iter().flatten();
    let gets_full = random.chance(500)
        && plan.version != Version::RobustMq
        && roles.any(|role| matches!(role, Role::Worker(..)));
    let arguments = match gets_full {
        true => table! {
            "x-queue-type" => kind,
            "x-max-length-bytes" => MAX_BYTES,
            "x-overflow" => "reject-publish",
        },
        false => table! { "x-queue-type" => kind },
    };
    let declare = queue::Declare {
        durable: true,
        arguments,
        ..Default::default()
    };
    broker.queue(QUEUE).declare_with(declare).unwrap();
    gets_full
}

/// Keeps the queue full for a while. This is no incident, so it excuses nothing.
pub(super) async fn fill_queue(stage: Arc<Stage>) {
    let mut random = Random::of(stage.seed, "full queue of worker results", 0);
    let queue = stage.broker.queue(QUEUE);
    sleep(random.millis(stage.plan.busy / 2)).await;
    stage.note(format_args!("{QUEUE} is full"));
    // A queue refuses what does not fit, so ever smaller bodies use up its last byte.
    for power in (0..=MAX_BYTES.ilog2()).rev() {
        queue.put(vec![b' '; 1 << power]);
    }

    let longest = random.pick(&[300, 3000, 20_000, 45_000]);
    sleep(random.millis(longest)).await;
    stage.note(format_args!("{QUEUE} has room"));
    look_into_queue(&stage);
    queue.purge();
}

fn look_into_queue(stage: &Stage) {
    let messages = stage.broker.queue(QUEUE).messages();
    let results = messages.iter().map(|message| ResultId::of(message.body()));
    stage.ledger().calls.stored.extend(results.flatten());
}

// ----- the handler -----

/// Enters a call into the ledger, and returns its number.
pub(super) fn begin(stage: &Stage, service: usize, reader: u64, delivery: &Arc<Delivery>) -> usize {
    let message = id_of(delivery.body());
    let weak = Arc::downgrade(delivery);
    let ledger = &mut *stage.ledger();
    let mut earlier = ledger.calls.all.iter();
    let previous = earlier.rfind(|call| call.delivery.ptr_eq(&weak));
    if previous.is_some_and(|call| call.outcome != Outcome::NoSuccess) {
        stage.fault(format_args!(
            "the handler of message {message} gets the same delivery again after its success"
        ));
    }

    let is_same = |transfer: &Transfer| {
        transfer.tag == delivery.tag().number()
            && ledger.service_of(transfer.channel) == service
            && transfer.reader.is_none_or(|other| other == reader)
    };
    let mut transfers = ledger.messages[message].deliveries.iter();
    let place = (previous.map(|call| call.place)).or_else(|| transfers.rposition(is_same));
    let number = ledger.calls.all.len();
    stage.note(format_args!("message {message}: call {number}"));
    ledger.calls.all.push(Call {
        message,
        reader,
        attempt: delivery.attempt(),
        delivery: weak,
        place: place.expect("the broker has written each delivery"),
        outcome: Outcome::NoSuccess,
        results: 0,
        returned_at: None,
        taken_back_at: None,
        is_unroutable: false,
        written: BTreeSet::new(),
    });
    number
}

/// How a call can end badly with results. An error leaves a handler no way to return any.
#[derive(Clone, Copy)]
enum Trouble {
    TooLate,
    IteratorPanics,
    InvalidResult,
    UnroutableResult,
    Acks,
    Requeues,
    Rejects,
}

impl Trouble {
    fn choose(random: &mut Random, plan: &Plan, queue: usize) -> Option<Self> {
        match random.index(40) {
            0 => Some(Trouble::TooLate),
            1 => Some(Trouble::IteratorPanics),
            2 => Some(Trouble::InvalidResult),
            // RobustMQ creates a queue that is missing.
            3 if plan.version != Version::RobustMq => Some(Trouble::UnroutableResult),
            4 => Some(Trouble::Acks),
            5 if plan.queues[queue].kind != Kind::Stream => Some(Trouble::Requeues),
            6 if plan.dead_letters(queue) => Some(Trouble::Rejects),
            _ => None,
        }
    }

    async fn make(self, stage: &Stage, delivery: &Delivery) -> Outcome {
        match self {
            Trouble::TooLate => {
                stage.saw("results come too late");
                sleep(TIME_LIMIT + Duration::from_millis(100)).await;
                Outcome::NoSuccess
            }
            Trouble::IteratorPanics => {
                stage.saw("iterator of results panics");
                Outcome::NoSuccess
            }
            Trouble::InvalidResult => {
                stage.saw("invalid result");
                Outcome::NoSuccess
            }
            Trouble::UnroutableResult => Outcome::Success,
            Trouble::Acks => {
                stage.saw("results after the handler's ack");
                let _ = delivery.ack();
                Outcome::AckedByHandler
            }
            Trouble::Requeues => {
                stage.saw("results after the handler's requeue");
                stage.requeues(id_of(delivery.body()));
                let _ = delivery.requeue();
                Outcome::RefusedByHandler
            }
            Trouble::Rejects => {
                let _ = delivery.reject();
                Outcome::RefusedByHandler
            }
        }
    }

    /// Makes the last result of a call.
    fn spoil(self, result: ResultId) -> Publication {
        match self {
            Trouble::IteratorPanics => std::panic::resume_unwind(Box::new("as planned")),
            Trouble::InvalidResult => {
                result.to(QUEUE, |message| message.message_id("n".repeat(256)))
            }
            Trouble::UnroutableResult => result.to("nowhere", identity),
            Trouble::TooLate | Trouble::Acks | Trouble::Requeues | Trouble::Rejects => {
                result.to(QUEUE, identity)
            }
        }
    }
}

/// Makes the results of a call that has had none of the trouble of other handlers.
pub(super) async fn finish(
    stage: &Stage,
    call: usize,
    queue: usize,
    delivery: &Delivery,
) -> impl Iterator<Item = Publication> + use<> {
    let mut random = Random::of(stage.seed, "results of a call", call as u64);
    let is_first = delivery.attempt() == 1 && !delivery.redelivered();
    let trouble = Trouble::choose(&mut random, &stage.plan, queue)
        .filter(|_| is_first && !stage.calm.is_set());
    let (results, outcome) = match trouble {
        Some(trouble) => (random.pick(&[1, 3]), trouble.make(stage, delivery).await),
        None => (random.pick(&[0, 1, 1, 2, 5]), Outcome::Success),
    };

    let entry = &mut stage.ledger().calls.all[call];
    (entry.outcome, entry.results) = (outcome, results);
    entry.returned_at = Some(stage.now());
    stage.note(format_args!(
        "message {}: call {call} returns {results} results, {outcome:?}",
        entry.message
    ));
    (0..results).map(move |index| match trouble {
        Some(trouble) if index + 1 == results => trouble.spoil(ResultId { call, index }),
        Some(_) | None => ResultId { call, index }.to(QUEUE, identity),
    })
}

/// Checks that a failure, and no wait for results, has used up the attempt before this one.
pub(super) fn check_attempt(stage: &Stage, id: usize, attempt: u32, returns_results: bool) {
    let calls = &mut stage.ledger().calls;
    if !returns_results {
        calls.other_attempts.insert((id, attempt));
    }
    let is_previous = |call: &&Call| (call.message, call.attempt + 1) == (id, attempt);
    let mut previous = calls.all.iter().filter(is_previous).peekable();
    if previous.peek().is_some()
        && previous.all(|call| call.outcome != Outcome::NoSuccess)
        && !calls.other_attempts.contains(&(id, attempt - 1))
    {
        stage.fault(format_args!(
            "message {id} has attempt {attempt}, although the one before has succeeded"
        ));
    }
}

// ----- the sockets -----

/// Checks a result that a client writes.
pub(super) fn is_written(stage: &Stage, result: ResultId) {
    let ledger = &mut *stage.ledger();
    let call = &mut ledger.calls.all[result.call];
    let id = call.message;
    let index = result.index;
    stage.note(format_args!(
        "message {id}: result {index} of call {} is written",
        result.call
    ));
    if !call.written.insert(index) {
        stage.saw("result repeated");
    }

    let queue = ledger.messages[id].queue.expect("a worker has a queue");
    // A stream does not deliver a message again, so its results outlive the consumer.
    let comes_again = stage.plan.queues[queue].kind != Kind::Stream;
    // In the same millisecond, the result may have been in the connection's buffer already.
    let is_late = call.taken_back_at.is_some_and(|at| at < stage.now());
    let complaint = match call.outcome {
        Outcome::NoSuccess => "of a call that has failed",
        Outcome::RefusedByHandler => "although its handler has refused it",
        Outcome::Success if comes_again && is_late => "after it was taken back",
        Outcome::Success | Outcome::AckedByHandler => return,
    };
    stage.fault(format_args!(
        "message {id} has a result {complaint}: {call:?}"
    ));
}

/// Nobody reads the queue, so the broker writes a result only to return it.
pub(super) fn is_returned(stage: &Stage, result: ResultId) {
    stage.ledger().calls.all[result.call].is_unroutable = true;
}

/// A client learns that the deliveries of one channel of a connection are gone, or those of all.
pub(super) fn are_taken_back(stage: &Stage, connection: usize, number: Option<u16>) {
    let ledger = &mut *stage.ledger();
    for call in &mut ledger.calls.all {
        let transfer = &ledger.messages[call.message].deliveries[call.place];
        let channel = &ledger.channels[transfer.channel];
        if channel.connection == connection && number.is_none_or(|number| number == channel.number)
        {
            call.taken_back_at.get_or_insert(stage.now());
            let is_waiting = !call.written.is_empty() && call.delivery.strong_count() > 0;
            if is_waiting {
                stage.saw("taken back while its results wait");
            }
        }
    }
}

/// Checks the answer that the broker reads for the delivery at this place.
pub(super) fn is_settled(stage: &Stage, id: usize, place: usize, answer: Answer) {
    let is_same = |call: &Call| (call.message, call.place) == (id, place);
    let Some(number) = stage.ledger().calls.all.iter().rposition(is_same) else {
        return;
    };
    look_into_queue(stage);

    let mut ledger = stage.ledger();
    let call = &ledger.calls.all[number];
    let entry = &ledger.messages[id];
    let excuses = Excuses::new(&stage.plan, &ledger);
    let complain = |what: &str| stage.fault(format_args!("message {id} {what}: {call:?}"));
    match answer {
        _ if call.outcome != Outcome::Success => {}
        Answer::Ack if ledger.calls.has_stored_all(number) => stage.saw(match call.results {
            0 => "acked with no result",
            1 => "acked with one result",
            _ => "acked with several results",
        }),
        // The program may not have read the report of a loss yet.
        Answer::Ack if !call.has_copy(&ledger) => ledger.calls.acked_early.push(number),
        Answer::Ack => match call.reason_for_copy(&stage.plan, &ledger) {
            Some(reason) => stage.saw(reason),
            None if stage
                .accepts(excuses.parked_after_success(entry, &entry.deliveries[place])) => {}
            None => complain("is moved, although its call has succeeded"),
        },
        Answer::Reject if call.is_unroutable => {}
        Answer::Reject => complain("is rejected, although its call has succeeded"),
        Answer::Requeue | Answer::RequeueAsFailed => stage.saw("requeued while its results wait"),
        Answer::NotNeeded => {}
    }
}

impl Calls {
    fn has_stored_all(&self, call: usize) -> bool {
        (0..self.all[call].results).all(|index| self.stored.contains(&ResultId { call, index }))
    }
}

impl Call {
    /// Whether the broker has confirmed a copy of the message to this service since the call.
    fn has_copy(&self, ledger: &Ledger) -> bool {
        let entry = &ledger.messages[self.message];
        let service = ledger.service_of(entry.deliveries[self.place].channel);
        entry.publishes.iter().any(|publish| {
            ledger.service_of(publish.channel) == service
                && publish.answer == Some(Answer::Ack)
                && self.returned_at <= Some(*publish.span.start())
        })
    }

    /// Why the worker may replace the message by a copy.
    fn reason_for_copy(&self, plan: &Plan, ledger: &Ledger) -> Option<&'static str> {
        let entry = &ledger.messages[self.message];
        let mut causes = ledger.touching(entry, &entry.deliveries[self.place]);
        match plan.queues[entry.queue?].kind {
            _ if self.is_unroutable => Some("parked for an unroutable result"),
            Kind::Stream => (causes.any(|cause| cause == Cause::Stop))
                .then_some("parked at a stop while its results wait"),
            Kind::Quorum => Some("saved while its results wait"),
            Kind::Classic | Kind::ServerNamed => None,
        }
    }
}

// ----- the end -----

/// When a call for this delivery has succeeded with at least one result.
pub(super) fn results_returned_at(ledger: &Ledger, delivery: &Transfer) -> Option<u64> {
    let call = ledger.calls.all.iter().rfind(|call| {
        let own = &ledger.messages[call.message].deliveries[call.place];
        (own.channel, own.tag) == (delivery.channel, delivery.tag)
    })?;
    let has_results = call.outcome == Outcome::Success && call.results > 0;
    call.returned_at.filter(|_| has_results)
}

pub(super) fn judge(stage: &Stage) {
    check_early_acks(stage);
    discount_unfinished_calls(stage);
}

fn check_early_acks(stage: &Stage) {
    let ledger = stage.ledger();
    let excuses = Excuses::new(&stage.plan, &ledger);
    for number in &ledger.calls.acked_early {
        let call = &ledger.calls.all[*number];
        let entry = &ledger.messages[call.message];
        let delivery = &entry.deliveries[call.place];
        let returned_at = call.returned_at.expect("the call has succeeded");
        if !stage.accepts(excuses.ack_without_results(entry, delivery, returned_at)) {
            stage.fault(format_args!(
                "message {} is acked without its results: {call:?}, {delivery:?}",
                call.message
            ));
        }
    }
}

/// A call has handled its message for good only if the broker has all its results. Takes the other
/// calls out of the ledger, so that their messages must be somewhere else, or count as lost.
fn discount_unfinished_calls(stage: &Stage) {
    look_into_queue(stage);
    let ledger = &mut *stage.ledger();
    for (number, call) in ledger.calls.all.iter().enumerate() {
        let is_finished = match call.outcome {
            Outcome::Success => ledger.calls.has_stored_all(number),
            Outcome::AckedByHandler => true,
            Outcome::NoSuccess | Outcome::RefusedByHandler => false,
        };
        if call.returned_at.is_some() && !is_finished {
            let readers = &mut ledger.messages[call.message].handled;
            let place = readers.iter().position(|reader| *reader == call.reader);
            readers.remove(place.expect("each call that returns is entered"));
        }
    }
}
