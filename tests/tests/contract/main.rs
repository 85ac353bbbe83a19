//! What `Client` promises on every broker. Each case compares what the client says with what the broker has.
//!
//! With `AMQP_URL`, the cases run on that broker. Otherwise they run on each known target, which must lack exactly
//! what is listed here. `AMQP_RABBITMQ` chooses the series of the real RabbitMQ among them.
#![allow(clippy::unwrap_used, reason = "tests")]

mod consuming;
mod outcomes;
mod requests;
mod stage;
mod transactions;
mod truth;
mod workers;

use std::panic::{AssertUnwindSafe, resume_unwind};

use amqp_broker::Version;
use amqp_client::{BrokerKind, ConnectOptions};
use amqp_tests::rabbitmq::Builder;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use libtest_mimic::{Arguments, Completion, Trial};

use stage::{Lacks, Stage, Target, Verdict};

type Case = fn(&Stage) -> LocalBoxFuture<'_, Verdict>;

macro_rules! cases {
    ($($subject:ident: $($case:ident),+;)+) => {
        &[$($((
            concat!(stringify!($subject), "::", stringify!($case)),
            |stage| $subject::$case(stage).boxed_local(),
        ),)+)+]
    };
}

const CASES: &[(&str, Case)] = cases! {
    outcomes: routed, unroutable, own_ids, batch, wait_for_returns, without_return_numbers, missing_queue,
        missing_exchange, full_queue, wrong_user_id, strict_bodies, lenient_bodies, cut, ordered, deleted_exchange;
    transactions: commit, rollback, dropped, unroutable, full_queue, with_acks, acks_after_a_cut, acks_with_a_full_queue,
        direct_reply;
    consuming: ack, requeue, prefetch, reject, cut, stream_start, stream_empty, stream_cut, stream_early_cut,
        foreign_stream_cut;
    workers: handle, retry, park, replay, full_queue, waiting_retries, stream, foreign_stream, dead_letter_failures;
    requests: reply, failure, no_server;
};

/// The runtime of a case.
#[derive(Clone, Copy)]
enum Threads {
    One,
    /// Only for a real broker, because virtual time needs one thread.
    Two,
}

const LAVINMQ_LACKS: &[&str] = &["transactions::direct_reply"];

const ROBUSTMQ_LACKS: &[&str] = &[
    "outcomes::missing_queue",
    "outcomes::full_queue",
    "outcomes::strict_bodies",
    "transactions::direct_reply",
    "consuming::reject",
    "consuming::stream_start",
    "consuming::stream_empty",
    "consuming::stream_cut",
    "consuming::stream_early_cut",
    "consuming::foreign_stream_cut",
    "workers::full_queue",
    "workers::waiting_retries",
    "workers::stream",
    "workers::foreign_stream",
    "workers::dead_letter_failures",
    "requests::no_server",
];

const UNRECOGNIZED_LACKS: &[&str] = &["workers::waiting_retries", "workers::dead_letter_failures"];

fn main() {
    let trials = match std::env::var("AMQP_URL") {
        Ok(url) => on_url(&url),
        Err(_) => on_known_targets(),
    };
    // The cases mostly wait.
    let mut arguments = Arguments::from_args();
    arguments.test_threads.get_or_insert(8);
    libtest_mimic::run(&arguments, trials).exit();
}

/// A case that the broker lacks is shown as ignored, with the reason.
fn on_url(url: &str) -> Vec<Trial> {
    let options = ConnectOptions::try_from(url).unwrap_or_else(|error| panic!("AMQP_URL: {error}"));
    let trial = |&(name, case): &(&str, Case)| {
        let target = Target::Url(Box::new(options.clone()));
        Trial::ignorable_test(name, move || match run(target, Threads::One, case) {
            Ok(()) => Ok(Completion::Completed),
            Err(Lacks(reason)) => Ok(Completion::ignored_with(reason)),
        })
    };
    CASES.iter().map(trial).collect()
}

fn on_known_targets() -> Vec<Trial> {
    let memory = |version| Target::Memory(version, None);
    let hidden = Target::Memory(Version::V4_3, Some(BrokerKind::Other));
    let series = std::env::var("AMQP_RABBITMQ").unwrap_or_else(|_| "4.3".to_owned());
    let node = Builder::of_series(&series).unwrap_or_else(|error| panic!("AMQP_RABBITMQ: {error}"));
    let node = Target::RabbitMq(Box::new(node));
    let real = format!("v{}", series.replace('.', "_"));
    let real_two_threads = format!("{real}_two_threads");
    let targets: [(&str, Target, &[&str]); 6] = [
        ("like_4_0", memory(Version::V4_0), &[]),
        ("like_4_3", memory(Version::V4_3), &[]),
        ("like_lavinmq", memory(Version::LavinMq), LAVINMQ_LACKS),
        ("like_robustmq", memory(Version::RobustMq), ROBUSTMQ_LACKS),
        ("unrecognized", hidden, UNRECOGNIZED_LACKS),
        (&real, node.clone(), &[]),
    ];
    let on_one_thread = targets.map(|target| (target, Threads::One));
    let on_two_threads = ((real_two_threads.as_str(), node, &[][..]), Threads::Two);
    let mut trials = Vec::new();
    for ((prefix, target, lacks), threads) in on_one_thread.into_iter().chain([on_two_threads]) {
        for &(name, case) in CASES {
            // RabbitMQ offers a refused dead letter again only after three minutes.
            if matches!(target, Target::RabbitMq(_)) && name == "workers::full_queue" {
                continue;
            }
            let target = target.clone();
            let test = move || match (run(target, threads, case), lacks.contains(&name)) {
                (Ok(()), false) | (Err(_), true) => Ok(()),
                (Ok(()), true) => Err("it holds, but is listed as lacking".into()),
                (Err(Lacks(reason)), false) => Err(format!("it must hold, but {reason}").into()),
            };
            trials.push(Trial::test(format!("{prefix}::{name}"), test));
        }
    }
    trials
}

/// Runs a case on a runtime of its own. Time is virtual for the broker in memory.
fn run(target: Target, threads: Threads, case: Case) -> Verdict {
    let mut runtime = match threads {
        Threads::One => tokio::runtime::Builder::new_current_thread(),
        Threads::Two => tokio::runtime::Builder::new_multi_thread(),
    };
    let runtime = runtime.worker_threads(2);
    let runtime = runtime.start_paused(matches!(target, Target::Memory(..)));
    runtime.enable_all().build().unwrap().block_on(async {
        let stage = Stage::new(target).await;
        let case = tokio::time::timeout(2 * stage::LONGEST_WAIT, case(&stage));
        let case = async { case.await.expect("the case ends") };
        let verdict = AssertUnwindSafe(case).catch_unwind().await;
        stage.clean_up().await;
        verdict.unwrap_or_else(|panic| resume_unwind(panic))
    })
}
