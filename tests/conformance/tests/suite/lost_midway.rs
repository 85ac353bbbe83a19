//! `compare` and `fuzz` on a broker that dies, hangs or drips in the middle of a run.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use amqp_codec::{Method, MethodId, OwnedFrame, basic};
use amqp_tests::wrong::{Action, Fault, Out, delays, frames, rewrites, serve};
use tokio::time::timeout;

use crate::compare::behind;
use crate::program::program;

/// The runs below would take many times as long if they waited for the broker at each step.
async fn run(command: &str, address: SocketAddr, options: &str) -> (i32, String) {
    let line = format!("{command} amqp://{address} {options}");
    let words: Vec<&str> = line.split(' ').collect();
    let ran = timeout(Duration::from_secs(100), program(&words)).await;
    ran.expect("the run ends")
}

type Treatment = fn(OwnedFrame, &mut Out);

/// Once `begins` is true of a method, each frame of each client meets `then`.
fn from_then_on(
    begins: impl Fn(&Method<'_>) -> bool + Send + Sync + 'static,
    then: Treatment,
) -> Fault {
    let (begins, has_begun) = (Arc::new(begins), Arc::new(AtomicBool::new(false)));
    frames(move |frame, out| {
        let begins_now = frame.method().is_some_and(|method| begins(&method));
        match has_begun.fetch_or(begins_now, SeqCst) || begins_now {
            true => then(frame, out),
            false => out.tell_server(&frame),
        }
    })
}

fn dies(_: OwnedFrame, out: &mut Out) {
    out.act(Action::Cut);
}

fn ignores_declarations(frame: OwnedFrame, out: &mut Out) {
    if !matches!(frame.method(), Some(Method::QueueDeclare(_))) {
        out.tell_server(&frame);
    }
}

/// The broker lives, and still declares, publishes and gets. But the barrier of a step hangs.
fn ignores_flow(frame: OwnedFrame, out: &mut Out) {
    if !matches!(frame.method(), Some(Method::ChannelFlow(_))) {
        out.tell_server(&frame);
    }
}

/// Tells the plays apart by their first exchange.
#[derive(Clone, Default)]
struct Plays(Arc<Mutex<BTreeSet<String>>>);

impl Plays {
    fn count(&self) -> usize {
        self.0.lock().expect("no panic").len()
    }

    /// True once so many plays are over, and the next one has begun.
    fn after(self, plays: usize) -> impl Fn(&Method<'_>) -> bool {
        move |method| {
            if let Method::ExchangeDeclare(declare) = method
                && declare.exchange.as_bytes().ends_with(b"-x0")
            {
                let mut names = self.0.lock().expect("no panic");
                names.insert(declare.exchange.to_string());
            }
            self.count() > plays
        }
    }
}

/// A plain fault, which the first play of `ONE` shows.
async fn redelivering(address: SocketAddr) -> SocketAddr {
    let fault = rewrites(|deliver: &mut basic::Deliver<'static>| deliver.redelivered ^= true);
    serve(address, fault).await
}

const ONE: &str = "--seed=0 --sequences=1 --only= --reduce-seconds=600 --timeout-factor=0.3";

#[tokio::test]
async fn a_broker_that_stops_declaring_is_lost() {
    // In the search, in the first repetition, and in the reduction.
    let plays = [0, 1, 2].map(async |play| {
        let (_broker, address) = behind(from_then_on(
            Plays::default().after(play),
            ignores_declarations,
        ))
        .await;
        let (status, text) = run("compare", redelivering(address).await, ONE).await;
        assert!(
            status == 3 && text.contains("the broker stopped serving"),
            "{text}"
        );
        assert!(
            text.contains(" s: the comparison is incomplete\n"),
            "{text}"
        );
        assert!(
            !text.contains("went away") && !text.contains("internal-error"),
            "{text}"
        );
        assert!(text.contains("  | A: queue.declare queue="), "{text}");
    });
    futures_util::future::join_all(plays).await;
}

/// Each of the three sequences has the difference, and each repetition would wait in vain.
#[tokio::test]
async fn a_repetition_that_hangs_shows_nothing_and_is_the_last_after_the_time() {
    let plays = Plays::default();
    let (_broker, address) = behind(from_then_on(plays.clone().after(3), ignores_flow)).await;
    let options = "--seed=0 --sequences=3 --only= --jobs=1 --reduce-seconds=1 --timeout-factor=0.3";
    let (status, text) = run("compare", redelivering(address).await, options).await;

    assert!(
        status == 1 && text.contains("the repetitions could not finish"),
        "{text}"
    );
    assert!(
        !text.contains("went away") && !text.contains("no difference"),
        "{text}"
    );
    assert_eq!(plays.count(), 4, "{text}");
}

#[tokio::test]
async fn a_dripping_broker_does_not_outlast_the_time_for_sequences() {
    let drips = delays(MethodId::CHANNEL_FLOW_OK, Duration::from_millis(1500));
    let (_broker, address) = behind(drips).await;
    let options = "--seed=3 --seconds=1 --jobs=1 --only= --reduce-seconds=0 --timeout-factor=0.2";
    let (_, text) = run("compare", address, options).await;
    assert!(text.contains("\n1 sequence with "), "{text}");
}

/// Exactly the commands whose sequences have the fatal method end with 3.
#[tokio::test]
async fn the_sequences_under_way_lead_to_the_guilty_one() {
    let is_fatal = |method: &Method<'_>| match method {
        Method::QueuePurge(purge) => purge.queue.as_bytes().ends_with(b"-q0"),
        _ => false,
    };
    let (_broker, address) = behind(from_then_on(is_fatal, dies)).await;
    let file = tempfile::NamedTempFile::new().expect("a file");
    let options = format!(
        "--seed=0 --only=purge --jobs=3 --json={}",
        file.path().display()
    );
    let (status, text) = run("compare", address, &options).await;
    assert!(
        status == 3 && text.contains("the broker went down"),
        "{text}"
    );
    assert!(text.contains("run each command above by itself"), "{text}");

    let json: serde_json::Value = serde_json::from_reader(&file).expect("JSON");
    let under_way = json["under_way"].as_array().expect("a list");
    let guilty = under_way.iter().find(|sequence| {
        let last = sequence["last_steps"]
            .as_array()
            .and_then(|steps| steps.last());
        last.and_then(|step| step.as_str())
            .is_some_and(|step| step.contains("purge queue=\"q0\""))
    });
    let repeat = guilty.expect(&text)["repeat"].as_str().expect("a command");
    assert!(under_way.len() <= 3 && text.contains(repeat), "{text}");

    let (_broker, address) = behind(from_then_on(is_fatal, dies)).await;
    let (status, text) = run(
        "compare",
        address,
        repeat.split_once("' ").expect("a URL").1,
    )
    .await;
    assert!(
        status == 3 && text.matches(" was under way ").count() == 1,
        "{text}"
    );
}

#[tokio::test]
async fn fuzz_names_the_conversations_under_way() {
    let is_fatal = |method: &Method<'_>| matches!(method, Method::BasicReject(_));
    for (end, words) in [
        (dies as Treatment, "went down"),
        (ignores_declarations, "stopped serving"),
    ] {
        let (_broker, address) = behind(from_then_on(is_fatal, end)).await;
        let (status, text) = run("fuzz", address, "--jobs=3 --timeout-factor=0.3").await;
        assert!(
            status == 3 && text.contains(&format!("error: the broker {words}")),
            "{text}"
        );
        let (_, list) = text.split_once(" was under way ").expect(&text);
        assert!(
            list.contains("\n  | client") && list.contains(" --conversations=1"),
            "{text}"
        );
    }
}
