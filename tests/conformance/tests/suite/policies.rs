//! A run says so if a policy limits the broker's queues, and only then. It gives a policy nothing
//! to forward.

use std::sync::atomic::{AtomicU64, Ordering};

use amqp_codec::{basic, queue};
use amqp_tests::wrong::{Fault, misreads, rewrites};
use amqp_tests::{Broker, Version};

use crate::blame::Faulty;
use crate::program::program;

const NOTICE: &str = "A policy may be the cause";

/// The URL of a new virtual host, with an operator's policy on all its queues.
async fn with_policy(definition: &str) -> String {
    let broker = Broker::shared(Version::V4_0).await;
    let vhost = broker.vhost("policy").await;
    let name = &vhost.name;
    let set = format!(
        r#"ok = rabbit_policy:parse_set_op(<<"{name}">>, <<"plan">>, <<".*">>, {definition:?}, <<"0">>, <<"queues">>, <<"test">>)"#
    );
    broker.eval(&set).await;
    vhost.uri
}

async fn assert_noticed(definition: &str, check: &str, limit: &str) {
    let url = with_policy(definition).await;
    let directory = tempfile::tempdir().expect("a directory");
    let paths = ["a.json", "a.xml"].map(|name| directory.path().join(name));
    let [json, junit] = [0, 1].map(|index| paths[index].to_str().expect("a path of letters"));
    let (status, said) = program(&[
        "--url",
        &url,
        "--profile=rabbitmq-4.0",
        "--filter",
        check,
        "--json",
        json,
        "--junit",
        junit,
    ])
    .await;
    assert!(
        status == 1 && said.contains(limit) && said.contains(NOTICE),
        "{said}"
    );
    let second_line = said.lines().nth(1).expect("a report");
    assert!(second_line.contains("a policy may be the cause"), "{said}");
    assert!(
        !said.contains("try --timeout-factor") && !said.contains("clean-up"),
        "{said}"
    );
    let xml = std::fs::read_to_string(junit).expect("a file");
    assert!(xml.contains(NOTICE), "{xml}");
    let (status, said) = program(&["profile", json]).await;
    assert!(status == 0 && said.contains("due to a policy"), "{said}");
}

#[tokio::test]
async fn a_length_limit_that_rejects() {
    let definition = r#"{"max-length":1000,"overflow":"reject-publish"}"#;
    let limit =
        "A classic queue that is declared without limits refuses more when it holds 1000 messages";
    assert_noticed(
        definition,
        "queue.classic/max-length-drops-by-priority",
        limit,
    )
    .await;
}

#[tokio::test]
async fn a_high_length_limit_that_rejects() {
    let definition = r#"{"max-length":1000000,"overflow":"reject-publish"}"#;
    assert_noticed(
        definition,
        "queue.quorum/max-length-drops-by-priority",
        "though it has no x-overflow",
    )
    .await;
}

#[tokio::test]
async fn a_delivery_limit() {
    let limit =
        "A quorum queue that is declared without limits drops a message after 11 deliveries";
    assert_noticed(
        r#"{"delivery-limit":10}"#,
        "queue.quorum/limit-is-20-by-default",
        limit,
    )
    .await;
}

#[tokio::test]
async fn the_fuzzer_notices_a_length_limit_that_drops() {
    let url = with_policy(r#"{"max-length":2}"#).await;
    let file = tempfile::NamedTempFile::new().expect("a file");
    let junit = format!("--junit={}", file.path().display());
    let (status, said) = program(&["fuzz", &url, "--jobs=1", "--reduce-seconds=0", &junit]).await;
    assert!(
        status == 1 && said.contains("keeps only its newest 2 messages"),
        "{said}"
    );
    let xml = std::fs::read_to_string(&file).expect("a file");
    assert!(said.contains(NOTICE) && xml.contains(NOTICE), "{said}{xml}");
}

#[tokio::test]
async fn neither_a_fault_nor_a_default_is_taken_for_a_policy() {
    static PUBLISHES: AtomicU64 = AtomicU64::new(0);
    // The first two are for the delivery limit. The queue then lacks its oldest messages.
    let loses_some = misreads(|publish: &mut basic::Publish<'static>| {
        let is_probe = publish.routing_key.as_bytes().ends_with(b".limits");
        if is_probe && (2..9).contains(&PUBLISHES.fetch_add(1, Ordering::Relaxed)) {
            publish.routing_key = amqp_codec::short!("nowhere");
        }
    });
    let never_requeues = misreads(|reject: &mut basic::Reject| reject.requeue = false);
    let run = async |fault: Option<Fault>| {
        // This fault makes the check fail, so that the run looks for limits.
        let miscounts = rewrites(|ok: &mut queue::PurgeOk| ok.message_count += 1);
        let broker = Faulty::start(|_| [miscounts].into_iter().chain(fault).collect()).await;
        let options = [
            "--strict",
            "--filter=queue.quorum/purge-and-delete-count-the-ready",
        ];
        let (status, said) = program(&[&["--url", &broker.url], &options[..]].concat()).await;
        assert_eq!(status, 1, "{said}");
        said.contains("policy")
    };
    let noticed = tokio::join!(run(None), run(Some(loses_some)), run(Some(never_requeues)));
    assert_eq!(noticed, (false, false, false));
    assert!(
        PUBLISHES.load(Ordering::Relaxed) > 1000,
        "nothing was tried"
    );
}

/// Runs commands under a policy for all queues and exchanges, which forwards to the queue `theirs`.
/// They must pass, and leave that queue empty. Returns what they have said.
/// `SERIES` in a command stands for the series of the node.
async fn assert_nothing_is_forwarded(definition: &str, commands: &[&str]) -> String {
    let broker = Broker::shared(Version::V4_3).await;
    let vhost = broker.vhost("forwarding").await;
    let name = &vhost.name;
    let set_up = format!(
        r#"[X, Q] = [rabbit_misc:r(<<"{name}">>, Kind, <<"theirs">>) || Kind <- [exchange, queue]],
        rabbit_exchange:declare(X, fanout, true, false, false, [], <<"test">>),
        rabbit_amqqueue:declare(Q, true, false, [], none, <<"test">>),
        ok = rabbit_binding:add({{binding, X, <<>>, Q, []}}, <<"test">>),
        ok = rabbit_policy:parse_set(<<"{name}">>, <<"all">>, <<".*">>, {definition:?}, <<"0">>, <<"all">>, <<"test">>)"#
    );
    broker.eval(&set_up.replace('\n', " ")).await;
    let count = format!(
        r#"{{ok, Q}} = rabbit_amqqueue:lookup(rabbit_misc:r(<<"{name}">>, queue, <<"theirs">>)), rabbit_amqqueue:stat(Q)"#
    );

    let mut all = String::new();
    for command in commands {
        let command = command.replace("SERIES", broker.series());
        let line = format!("{command} --timeout-factor=4 --url={}", vhost.uri);
        let (status, said) = program(&Vec::from_iter(line.split_whitespace())).await;
        assert_eq!(broker.eval(&count).await.trim(), "{ok,0,0}", "{command}");
        assert_eq!(status, 0, "{said}");
        all += &said;
    }
    all
}

#[tokio::test]
async fn no_command_gives_a_policy_anything_to_forward() {
    let definition = r#"{"dead-letter-exchange":"theirs","alternate-exchange":"theirs"}"#;
    let commands = [
        "--profile=rabbitmq-SERIES --filter basic.re* routing* exchange.* queue.arguments */max-length*",
        "fuzz --conversations=8",
        "compare --like=SERIES --seed=0 --sequences=8 --accept-known --without=transient-queues",
        // RabbitMQ quotes the override when it refuses the second declaration.
        "compare --like=SERIES --generator=0.1.7 --seed=120 --steps=1,27 --only=alternate-exchange",
        "compare --like=SERIES --seed=499 --steps=29 --only=quorum,x-dead-letter-strategy",
    ];
    assert_nothing_is_forwarded(definition, &commands).await;
}

#[tokio::test]
async fn what_needs_dead_letters_without_a_key_names_the_policy() {
    let definition = r#"{"dead-letter-exchange":"","dead-letter-routing-key":"theirs"}"#;
    let commands = [
        "--profile=rabbitmq-SERIES --filter queue.arguments/dead-letter-*",
        "compare --like=SERIES --seed=0 --sequences=4 --only=dead-letters,reject,x-max-length",
    ];
    let said = assert_nothing_is_forwarded(definition, &commands).await;
    let policy = "a policy sets dead-letter-routing-key to \"theirs\"\n";
    assert!(
        said.contains(&format!("not checked in full: {policy}")),
        "{said}"
    );
    assert!(said.contains("\nleft out dead-letters: "), "{said}");
    assert_eq!(said.matches(policy).count(), 2, "{said}");
}
