//! A verdict is about the broker, and not about its limits, its alarms or the load on its machine.

use std::rc::Rc;

use amqp_codec::{ReplyCode, basic, channel, connection, queue, table};
use amqp_conformance::runner::{self, Options};
use amqp_conformance::{Profile, Source, Target, Verdict, check, ensure};
use amqp_tests::wrong::{Fault, answers, ignores, rewrites};
use amqp_tests::{Broker, Version};

use crate::blame::Faulty;
use crate::program::program;
use crate::support::{assert_nothing_is_left, report_of};

const QUEUE_LIMIT: &str =
    "PRECONDITION_FAILED - cannot declare queue 'q': queue limit in vhost '/' (0) is reached";

async fn run(url: &str, options: &str) -> (i32, String) {
    let line = format!("--url {url} {options}");
    program(&line.split(' ').collect::<Vec<_>>()).await
}

/// The last lines of the report, the very last first.
fn last_lines(said: &str) -> Vec<&str> {
    let lines = said.lines().rev();
    lines
        .filter(|line| !line.starts_with("progress: "))
        .collect()
}

fn has_no_room_for_queues() -> Fault {
    answers(|_: queue::Declare<'static>| {
        channel::Close::new(ReplyCode::PRECONDITION_FAILED, QUEUE_LIMIT)
    })
}

pub(crate) fn calls_itself(product: &'static str, version: &'static str) -> Fault {
    rewrites(move |start: &mut connection::Start<'static>| {
        start.server_properties = table! { "product" => product, "version" => version };
    })
}

#[tokio::test]
async fn checks_take_turns_under_the_limits_of_rabbitmq() {
    let broker = Broker::shared(Version::V4_0).await;
    let vhost = broker.vhost("limits").await;
    let limits = r#""{\"max-connections\":4,\"max-queues\":3}""#;
    let name = &vhost.name;
    let set = format!("ok = rabbit_vhost_limit:parse_set(<<\"{name}\">>, {limits}, <<\"test\">>)");
    broker.eval(&set).await;
    let greedy = "routing.fanout/every-bound-queue";
    let options = format!("--timeout-factor 3 --filter basic.get queue.purge {greedy}");
    let (status, said) = run(&vhost.uri, &options).await;
    assert_eq!(status, 1, "{said}");
    assert!(
        last_lines(&said)[0].ends_with(": 0 do not pass, 1 were not run"),
        "{said}"
    );
    assert!(
        said.contains(&format!("  {greedy}: PRECONDITION_FAILED - cannot")),
        "{said}"
    );
    assert_nothing_is_left(&broker, name).await;
}

#[tokio::test]
async fn a_full_broker_is_not_lost() {
    let text = "NOT_ALLOWED - connection refused: node connection limit (1) is reached";
    let full = answers(move |_: connection::Open<'static>| {
        connection::Close::new(ReplyCode::NOT_ALLOWED, text)
    });
    let broker = Faulty::start(|_| vec![full]).await;
    let opens = check("x/opens").must(Source::Spec("none"), "made up");
    let checks = vec![Rc::new(opens.run(async |cx| cx.open().await.map(drop)))];
    let target = Target::parse(&broker.url).expect("a URL");
    let found = runner::run(checks, &target, None, &Options::default(), |_| {}).await;
    assert_eq!(found.incidents, []);
    assert_eq!(found.results[0].verdict, Verdict::NotRun);
    assert_eq!(found.results[0].detail.as_deref(), Some(text));
}

#[tokio::test]
async fn a_limit_fails_no_run_that_passed_with_it() {
    let broker = Faulty::start(|_| vec![has_no_room_for_queues()]).await;
    let declares = |rule: amqp_conformance::check::Builder, expects_refusal: bool| {
        Rc::new(rule.run(async move |cx| {
            let mut client = cx.open_channel().await?;
            let declared = client.declare_queue(1, cx.name("q")).await;
            ensure(declared.is_err() == expects_refusal, "the other", "this")
        }))
    };
    let source = Source::Spec("none");
    let checks = vec![
        declares(check("x/must").must(source, "made up"), false),
        declares(check("x/should").should(source, "made up"), false),
        declares(check("x/expects-it").must(source, "made up"), true),
        declares(check("x/listed").must(source, "made up"), false),
    ];
    let listed = amqp_conformance::profile::Deviation {
        check: "x/listed".to_owned(),
        instead: vec!["this".to_owned()],
        reason: "a small plan".to_owned(),
    };
    let profile = Profile::new("B".to_owned(), vec![listed]).with_newer_checks();
    let target = Target::parse(&broker.url).expect("a URL");
    let found = runner::run(checks, &target, Some(&profile), &Options::default(), |_| {}).await;
    let report = report_of(found);
    let verdicts: Vec<Verdict> = report.results.iter().map(|result| result.verdict).collect();
    assert_eq!(
        verdicts,
        [
            Verdict::NotRun,
            Verdict::NotRun,
            Verdict::Passed,
            Verdict::Deviation
        ]
    );
    let failures: Vec<&str> = report.failures().map(|result| &*result.check).collect();
    assert_eq!(failures, ["x/must"]);
}

#[tokio::test]
async fn the_fuzzer_names_the_limit() {
    let broker = Faulty::start(|_| vec![has_no_room_for_queues()]).await;
    let (status, said) = program(&["fuzz", &broker.url, "--jobs=1", "--reduce-seconds=0"]).await;
    assert_eq!(status, 1, "{said}");
    assert!(
        said.contains(&format!("stops the run ({QUEUE_LIMIT})")),
        "{said}"
    );
    assert!(said.contains(" 0 failed"), "{said}");
}

#[tokio::test]
async fn an_alarm_stops_the_run_at_its_start() {
    let broker = amqp_broker::Broker::start().await.expect("a free port");
    broker.block("low on disk");
    let (status, said) = run(&broker.url(), "--timeout-factor 0.6 --filter basic.get").await;
    assert_eq!(status, 3, "{said}");
    assert!(said.contains("it has an alarm (low on disk)"), "{said}");
}

#[tokio::test]
async fn silence_names_the_timeout_factor() {
    let broker = Faulty::start(|_| vec![ignores::<basic::Qos>()]).await;
    let (status, said) = run(
        &broker.url,
        "--timeout-factor 0.5 --filter basic.qos/answered",
    )
    .await;
    assert_eq!(status, 1, "{said}");
    assert!(
        last_lines(&said)[1].ends_with("try --timeout-factor 2."),
        "{said}"
    );
}

#[tokio::test]
async fn known_failures_are_counted_and_their_profile_is_named() {
    let checks =
        "--strict --filter basic.publish/immediate-without-consumer-returned basic.get/empty";
    let start = async |product, version| {
        let wrong = answers(|_: basic::Get<'static>| basic::QosOk {});
        Faulty::start(|_| vec![calls_itself(product, version), wrong]).await
    };
    let rabbitmq = start("RabbitMQ", "4.0.5").await;
    let (status, said) = run(&rabbitmq.url, checks).await;
    assert_eq!(status, 1, "{said}");
    let lines = last_lines(&said);
    assert!(
        lines[2].starts_with("1 of the 2 failures are known for RabbitMQ 4.0."),
        "{said}"
    );
    assert!(!said.contains("--timeout-factor"), "{said}");
    let first_line = said.lines().next().expect("a report");
    assert!(first_line.contains("--profile=rabbitmq-4.0,"), "{said}");

    let command = shlex::split(lines[1]).expect("a command");
    let arguments: Vec<&str> = command.iter().skip(1).map(String::as_str).collect();
    let (_, said) = program(&arguments).await;
    let sum = last_lines(&said)[0];
    assert!(
        sum.starts_with("2 checks against the profile rabbitmq-4.0"),
        "{said}"
    );
    assert!(
        sum.ends_with(": 1 do not pass")
            && !said.contains("are known")
            && !said.contains("is known to fail"),
        "{said}"
    );

    for (product, version) in [("RabbitMQ", "4.30.1"), ("Other", "4.0.5")] {
        let other = start(product, version).await;
        let (_, said) = run(&other.url, checks).await;
        assert!(
            said.contains("2 do not pass")
                && !said.contains("are known")
                && !said.contains("--profile"),
            "{said}"
        );
    }
}

#[test]
fn the_guide_shows_the_example_as_it_is() {
    let example = include_str!("../../examples/further_checks.rs");
    let (_, code) = example.split_once("\n\n").expect("a comment comes first");
    assert!(include_str!("../../../../docs/testing-a-broker.md").contains(code));
}
