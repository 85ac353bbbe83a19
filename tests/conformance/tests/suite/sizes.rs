//! Heavy checks run small unless the user asks for more, and neither that nor a limit fails a run.

use amqp_broker::Broker;
use amqp_codec::{ReplyCode, basic, channel, connection, queue};
use amqp_conformance::Verdict;
use amqp_conformance::report::{CheckResult, Report, first_profile};
use amqp_tests::wrong::{Fault, answers, ends_at, misreads, nothing, rewrites, serve};

use crate::program::program;
use crate::setting::calls_itself;

const CHANNELS: &str = "channel.open/many-side-by-side";
const BACKLOG: &str = "queue.classic/large-backlog-deleted";
const SMALL: &str = "not checked in full: a heavy check runs small without --full-size";

/// Runs one check. Returns the exit status, its result, and the output.
async fn run(fault: Fault, options: &str) -> (i32, CheckResult, String) {
    run_behind([fault], options).await
}

async fn run_behind(
    faults: impl IntoIterator<Item = Fault>,
    options: &str,
) -> (i32, CheckResult, String) {
    let broker = Broker::start().await.expect("a free port");
    let mut address = broker.address();
    for fault in faults {
        address = serve(address, fault).await;
    }
    let json = tempfile::NamedTempFile::new().expect("a file");
    let path = json.path().display();
    let line = format!("--url amqp://{address} --strict --json {path} {options}");
    let (status, text) = program(&line.split(' ').collect::<Vec<_>>()).await;

    let json = std::fs::read(json.path()).expect("it was just made");
    let mut report: Report = serde_json::from_slice(&json).expect(&text);
    (status, report.results.remove(0), text)
}

fn has_channels(count: u16) -> Fault {
    ends_at(move |frame| frame.channel > count)
}

#[tokio::test]
async fn the_full_size_has_to_be_asked_for() {
    let (status, result, text) = run(has_channels(32), &format!("--filter *{CHANNELS}")).await;
    assert_eq!((status, result.verdict), (0, Verdict::Passed), "{text}");
    assert!(text.contains(SMALL), "{text}");

    for options in ["--full-size --filter *", "--hurt --filter *", "--filter "] {
        let (status, _, text) = run(has_channels(32), &format!("{options}{CHANNELS}")).await;
        assert!(status == 1 && !text.contains(SMALL), "{options}: {text}");
        assert!(text.contains(&format!("--filter {CHANNELS}")), "{text}");
    }
}

#[tokio::test]
async fn the_command_that_repeats_a_small_run_is_small() {
    let (status, _, text) = run(has_channels(8), &format!("--filter *{CHANNELS}")).await;
    assert_eq!(status, 1, "{text}");
    assert!(text.contains(&format!("--filter '*{CHANNELS}'")), "{text}");
}

#[tokio::test]
async fn a_small_run_makes_no_deviation_stale() {
    let profile = tempfile::NamedTempFile::new().expect("a file");
    let deviation = format!("check = '{BACKLOG}'\ninstead = ['a loss']\nreason = 'size'");
    let content = format!("broker = 'B'\nedition = 9\n[[deviation]]\n{deviation}\n");
    std::fs::write(profile.path(), content).expect("it was just made");
    let miscounts = || rewrites(|ok: &mut queue::DeleteOk| ok.message_count += 1);

    for (fault, options, expected) in [
        (nothing(), "", (0, Verdict::Informational)),
        (miscounts(), "", (0, Verdict::Deviation)),
        (nothing(), " --full-size", (1, Verdict::StaleDeviation)),
    ] {
        let path = profile.path().display();
        let options = format!("--profile {path} --filter *{BACKLOG}{options}");
        let (status, result, text) = run(fault, &options).await;
        assert_eq!((status, result.verdict), expected, "{text}");
    }
}

#[tokio::test]
async fn a_limit_is_no_fault_in_a_heavy_check() {
    const CONSUMERS: &str = "NOT_ALLOWED - reached maximum (1) of consumers per channel";
    const SIZE: &str = "PRECONDITION_FAILED - message size 9 is larger than configured max size 8";
    let few_consumers = || {
        answers(|_: basic::Consume<'static>| {
            connection::Close::new(ReplyCode::NOT_ALLOWED, CONSUMERS)
        })
    };
    let small_messages =
        || answers(|_: basic::Qos| channel::Close::new(ReplyCode::PRECONDITION_FAILED, SIZE));

    for (fault, check, limit) in [
        (few_consumers(), "queue.classic/scale-consumers", CONSUMERS),
        (small_messages(), CHANNELS, SIZE),
    ] {
        let (status, result, text) = run(fault, &format!("--filter {check}")).await;
        let expected = (0, Verdict::Informational);
        assert_eq!((status, result.verdict), expected, "{text}");
        let is_told = |line: &str| line.contains("not checked in full") && line.contains(limit);
        assert!(text.lines().any(is_told), "{text}");
    }

    for (fault, check, verdict) in [
        (few_consumers(), "basic.cancel/answered", Verdict::NotRun),
        (small_messages(), "basic.qos/answered", Verdict::Failed),
    ] {
        let (status, result, text) = run(fault, &format!("--filter {check}")).await;
        assert_eq!((status, result.verdict), (1, verdict), "{text}");
    }
}

#[tokio::test]
async fn a_short_queue_excuses_a_backlog_only_on_rabbitmq() {
    for (product, expected) in [
        ("RabbitMQ", (0, Verdict::Informational)),
        ("Other", (1, Verdict::Failed)),
    ] {
        let short_queues = misreads(|declare: &mut queue::Declare<'static>| {
            let inserted = declare.arguments.insert("x-max-length", 1200);
            inserted.expect("the key is short");
        });
        let faults = [short_queues, calls_itself(product, "4.0.5")];
        let (status, result, text) = run_behind(faults, &format!("--filter *{BACKLOG}")).await;
        assert_eq!((status, result.verdict), expected, "{text}");
        assert!(text.contains("newest 1200 messages"), "{text}");
    }
}

#[tokio::test]
async fn a_profile_says_if_it_is_of_a_small_run() {
    for (filter, is_small) in [(format!("*{CHANNELS}"), true), (CHANNELS.to_owned(), false)] {
        let (_, result, _) = run(nothing(), &format!("--filter {filter}")).await;
        let report = Report::new("Other 1.0".to_owned(), String::new(), vec![result]);
        let profile = first_profile(&report).expect("it is TOML");
        assert_eq!(profile.contains("--full-size"), is_small, "{profile}");
    }
}
