//! What the program says about brokers that are unlike RabbitMQ, and what becomes of profiles of earlier editions.
//! The broker in memory plays these brokers, behind proxies.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use amqp_broker::Broker;
use amqp_codec::{
    MethodId, ReplyCode, Table, basic, channel, confirm, connection, exchange, queue, short, table,
    tx,
};
use amqp_conformance::Verdict;
use amqp_conformance::report::{CheckResult, Report};
use amqp_tests::wrong::{
    Action, Fault, Passing, Unit, answers, client, drops, duplicates, fault, ignores, method_frame,
    misreads, postpones, replaces, rewrites, serve, typed,
};
use tokio::process::Command;

use crate::blame::Faulty;
use crate::fuzz::reads_expiration_as_a_date;

const ORDER: &str = "basic.publish/mandatory-unroutable-returned-before-ack";
const NO_ROUTE: &str = "queue.quorum/at-least-once-keeps-what-has-no-route";
const MISSING_QUEUE: &str = "routing.default/missing-queue-is-unroutable";

/// One run of the program.
struct Run {
    status: i32,
    out: String,
    report: Report,
    json: serde_json::Value,
    /// What `amqp-conformance profile` makes of it.
    profile: String,
}

/// `arguments` are separated by spaces, and `profile` is the text of one.
async fn run(url: &str, profile: Option<&str>, arguments: &str) -> Run {
    let directory = tempfile::tempdir().expect("a directory");
    let program = async |line: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_amqp-conformance"));
        command.args(line.split(' ')).current_dir(&directory);
        command.output().await.expect("the program runs")
    };
    let mut line = format!("--url {url} --json a.json {arguments}");
    if let Some(profile) = profile {
        std::fs::write(directory.path().join("a.toml"), profile).expect("a file");
        line.push_str(" --profile a.toml");
    }
    let output = program(&line).await;
    let text = |bytes| String::from_utf8(bytes).expect("text");
    let errors = text(output.stderr);
    let json = std::fs::read(directory.path().join("a.json")).expect(&errors);
    Run {
        status: output.status.code().expect("it ends by itself"),
        out: text(output.stdout),
        report: serde_json::from_slice(&json).expect("a report"),
        json: serde_json::from_slice(&json).expect("JSON"),
        profile: text(program("profile a.json").await.stdout),
    }
}

impl Run {
    /// The checks that do not pass.
    fn others(&self) -> Vec<(&str, Verdict)> {
        let others = self.report.results.iter().filter(|it| it.found.is_some());
        others.map(|it| (it.check.as_str(), it.verdict)).collect()
    }

    /// The first line of each cause on the first screen, without its number.
    fn screen(&self) -> Vec<&str> {
        let lines = self.out.lines().take_while(|it| !it.is_empty());
        lines.skip(1).step_by(3).map(|it| &it[3..]).collect()
    }

    #[track_caller]
    fn exits(&self, status: i32) -> &Self {
        assert_eq!(self.status, status, "{}", self.out);
        self
    }

    #[track_caller]
    fn says(&self, text: &str) -> &Self {
        assert_eq!(self.out.matches(text).count(), 1, "{}", self.out);
        self
    }
}

async fn broker<const N: usize>(faults: [Fault; N]) -> Faulty {
    Faulty::start(|_| faults.into()).await
}

/// A profile without an edition, as releases wrote it that had none.
fn unmarked(deviations: &[(&str, &str)]) -> String {
    let entries = deviations.iter().map(|(check, instead)| {
        format!("[[deviation]]\ncheck = '{check}'\ninstead = '{instead}'\nreason = 'mine'\n")
    });
    format!("broker = 'B'\n{}", entries.collect::<String>())
}

fn announces(properties: Table<'static>) -> Fault {
    rewrites(move |it: &mut connection::Start<'static>| it.server_properties = properties.clone())
}

fn closing(reply_code: ReplyCode) -> connection::Close<'static> {
    connection::Close {
        reply_code,
        ..Default::default()
    }
}

/// The broker closes the connection at this method.
fn refuses<M: amqp_codec::OwnedMethod>(code: ReplyCode) -> Fault {
    client(move |_, _: M, out| out.tell_client(&Unit::method(0, &closing(code))))
}

fn ignores_rollbacks() -> Fault {
    answers(|_: tx::Rollback| tx::RollbackOk {})
}

#[tokio::test]
async fn a_relative_expiration_is_an_extension() {
    const ALONE: &str = "properties/expiration";
    const ALL: &str = "properties/all-at-once";
    let broker = broker([reads_expiration_as_a_date()]).await;
    let checks = format!("--filter {ALONE} {ALL}");

    let entries = [ALONE, ALL].map(|check| (check, "basic.get-empty"));
    let released = format!("edition = 8\n{}", unmarked(&entries));
    let (plain, known) = tokio::join!(
        run(&broker.url, None, &checks),
        run(&broker.url, Some(&released), &checks)
    );
    assert_eq!(plain.exits(0).others(), [(ALONE, Verdict::Extension)]);
    assert_eq!(known.exits(0).others(), [(ALONE, Verdict::Deviation)]);
}

/// LavinMQ starts a consumer without an offset at the first message.
#[tokio::test]
async fn each_consumer_of_a_stream_may_get_a_message_once() {
    const RACES: &str = "queue.stream/races";
    let replays = || {
        misreads(|consume: &mut basic::Consume<'static>| {
            consume.arguments = table! { "x-stream-offset" => "first" };
        })
    };
    let checks = format!("--filter {RACES}");

    let right = broker([replays()]).await;
    let released = format!("edition = 9\n{}", unmarked(&[(RACES, "a message twice")]));
    let found = run(&right.url, Some(&released), &checks).await;
    assert_eq!(found.exits(0).others(), []);

    let doubling = broker([replays(), duplicates(MethodId::BASIC_DELIVER)]).await;
    let crashes = format!(
        "edition = 9\n{}",
        unmarked(&[(RACES, "connection.close 541")])
    );
    let found = run(&doubling.url, Some(&crashes), &checks).await;
    found.exits(1).says("found a message twice,");
}

#[tokio::test]
async fn extensions_are_tried_without_an_announcement() {
    let broker = broker([postpones(MethodId::BASIC_RETURN), announces(Table::EMPTY)]).await;
    let checks = format!("--filter {ORDER} confirm basic.nack exchange.bind */direct-reply-to*");
    let found = run(&broker.url, None, &checks).await;
    assert_eq!(found.others(), [(ORDER, Verdict::Failed)]);
    assert!(found.screen()[0].contains(ORDER), "{}", found.out);
    found.exits(1).says("not announced").says(
        "not announced: basic.nack, direct_reply_to, exchange_exchange_bindings, publisher_confirms;",
    );

    // Editions 1 and 2 do not try. Only an entry of such a profile excuses a false answer to a publish.
    let entries = [ORDER, "confirm/unroutable-acked"].map(|it| (it, "capability not announced"));
    let checks = format!("--strict --filter {ORDER} confirm/unroutable-acked");
    let old = run(&broker.url, Some(&unmarked(&entries)), &checks).await;
    assert_eq!(old.exits(0).others(), [(ORDER, Verdict::Deviation)]);
    assert!(old.screen()[0].contains(ORDER), "{}", old.out);
    for profile in [
        unmarked(&[]),
        format!("edition = 3\n{}", unmarked(&entries)),
    ] {
        run(&broker.url, Some(&profile), &checks).await.exits(1);
    }
}

#[tokio::test]
async fn an_announced_extension_counts_without_a_profile() {
    let broker = broker([rewrites(|ack: &mut basic::Ack| ack.delivery_tag += 1000)]).await;
    let found = run(&broker.url, None, "--filter confirm/unroutable-acked").await;
    found.exits(1).says("1. failed: confirm/unroutable-acked");
}

#[tokio::test]
async fn a_lost_message_fails_a_run_without_a_profile() {
    let unacked = async {
        let broker = broker([
            misreads(|consume: &mut basic::Consume<'static>| consume.no_ack = true),
            misreads(|get: &mut basic::Get<'static>| get.no_ack = true),
        ])
        .await;
        let checks = "--filter basic.ack/unacked-come-back-*";
        let found = run(&broker.url, None, checks).await;
        assert_eq!(found.exits(1).report.count(Verdict::Failed), 2);
    };
    let published = async |profile, verdict| {
        let broker = broker([loses(|publish, _| {
            let queue = publish.routing_key.to_string();
            queue.ends_with("flushed") || queue.ends_with("routed")
        })])
        .await;
        let checks = "--filter */publishes-before-it-count */what-went-before-counts \
            basic.return/channel-goes-on";
        let found = run(&broker.url, profile, checks).await;
        assert_eq!(found.report.count(verdict), 3, "{}", found.out);
    };
    tokio::join!(
        unacked,
        published(None, Verdict::Failed),
        published(Some("broker = 'B'"), Verdict::Failed),
        published(Some("broker = 'B'\nedition = 5"), Verdict::Failed),
    );
}

#[tokio::test]
async fn a_redelivery_without_its_flag_is_no_loss() {
    let unflagged = rewrites(|deliver: &mut basic::Deliver<'static>| deliver.redelivered = false);
    let broker = broker([unflagged]).await;
    let found = run(&broker.url, None, "--filter */unacked-come-back*").await;
    assert_eq!(found.exits(0).report.count(Verdict::Extension), 2);
}

/// The broker routes these messages nowhere. `which` gets the method and the size of the body.
fn loses(which: fn(&basic::Publish<'_>, u64) -> bool) -> Fault {
    fault(move || {
        let mut held: Option<basic::Publish<'static>> = None;
        move |passing, out| {
            if let Passing::Client(frame) = &passing {
                if let Some(mut publish) = held.take() {
                    let size = frame.payload[4..12].try_into().expect("a header");
                    if which(&publish, u64::from_be_bytes(size)) {
                        publish.exchange = Default::default();
                        publish.routing_key = Default::default();
                    }
                    out.tell_server(&method_frame(frame.channel, &publish));
                }
                held = typed(frame);
                if held.is_some() {
                    return;
                }
            }
            out.pass(passing);
        }
    })
}

#[tokio::test]
async fn lost_empty_bodies_fail_their_own_check_and_none_of_routing() {
    const EMPTY: &str = "content/empty-has-no-body-frame";
    let broker = broker([loses(|publish, size| {
        size == 0 && !publish.exchange.is_empty()
    })])
    .await;
    let checks = format!("--filter {EMPTY} routing.direct routing.fanout routing.topic");
    let routing = [
        "routing.direct/empty-key",
        "routing.fanout/ignores-keys",
        "routing.topic/hash-alone",
    ];
    let knows = unmarked(&routing.map(|check| (check, "keys that arrived []")));
    let unaware = unmarked(&[]);
    let (plain, knows, unaware) = tokio::join!(
        run(&broker.url, None, &checks),
        run(&broker.url, Some(&knows), &checks),
        run(&broker.url, Some(&unaware), &checks),
    );
    assert_eq!(plain.exits(1).others(), [(EMPTY, Verdict::Failed)]);
    assert_eq!(unaware.exits(1).others(), [(EMPTY, Verdict::Failed)]);
    assert_eq!(knows.exits(1).others(), [(EMPTY, Verdict::Failed)]);
}

#[tokio::test]
async fn the_observer_reports_once_what_the_checks_overlook() {
    let broker = broker([duplicates(MethodId::BASIC_ACK)]).await;
    let checks = "--strict --chop --jobs 1 --filter confirm/unroutable-acked";
    let found = run(&broker.url, None, checks).await;
    assert_eq!(
        found.exits(1).others(),
        [("observer/confirms", Verdict::Failed)]
    );
    found.says("! the server confirmed publish 1 twice");
    let repeat = found.out.lines().nth(3).expect("a cause");
    assert!(
        repeat.ends_with("--filter confirm/unroutable-acked"),
        "{repeat}"
    );

    for (profile, status) in [("broker = 'B'\nedition = 4", 1), (&found.profile, 0)] {
        run(&broker.url, Some(profile), checks).await.exits(status);
    }
}

#[tokio::test]
async fn wrong_behaviour_ranks_above_a_feature_that_is_not_built() {
    let broker = broker([
        misreads(|declare: &mut queue::Declare<'static>| declare.arguments = Table::EMPTY),
        rewrites(|got: &mut basic::GetOk<'static>| got.message_count = 77),
    ])
    .await;
    let found = run(
        &broker.url,
        None,
        "--verbose --filter confirm/nack-* basic.get/counts-*",
    )
    .await;
    let screen = [
        "failed: basic.get/counts-what-is-left",
        // It needs a length limit, which the capability for confirms does not promise.
        "extension: confirm/nack-concerns-its-own-message",
    ];
    assert_eq!(found.screen(), screen, "{}", found.out);
}

#[tokio::test]
async fn messages_are_at_risk_only_if_a_check_has_found_that() {
    const RECOVER: &str = "basic.recover/requeues-and-delivers-again";
    const NACK: &str = "confirm/nack-concerns-its-own-message";
    const END: &str = "tx/connection-end-discards";
    const DROPPED: &str = "queue.arguments/dead-letter-of-the-dropped";
    const ORDERED: &str = "queue/messages-in-order";
    const OUTLIVES: &str = "queue.declare/outlives-its-connection";
    let declares = |change: fn(&mut queue::Declare<'static>)| misreads(change);
    let ignores = |argument: &'static str| {
        misreads(move |it: &mut queue::Declare<'static>| _ = it.arguments.remove(argument))
    };
    let omits_flag = rewrites(|it: &mut basic::Deliver<'static>| it.redelivered = false);
    let loses_all = client(|channel, recover: basic::Recover, out| {
        let ack = basic::Ack {
            multiple: true,
            ..Default::default()
        };
        out.tell_server(&method_frame(channel, &ack));
        out.tell_server(&method_frame(channel, &recover));
    });
    let publishes = Arc::new(AtomicUsize::new(0));
    let loses_second_publish = misreads(move |publish: &mut basic::Publish<'static>| {
        if publish.routing_key.to_string().contains("quorum")
            && publishes.fetch_add(1, Ordering::Relaxed) == 1
        {
            publish.routing_key = short!("no such queue");
        }
    });
    let commits_early = answers(|_: tx::Select| tx::SelectOk {});
    let rows = [
        (RECOVER, omits_flag, false),
        (RECOVER, drops(MethodId::BASIC_RECOVER_OK), false),
        (RECOVER, loses_all, true),
        (NACK, ignores("x-max-length"), false),
        (NACK, ignores("x-overflow"), true),
        (END, declares(|it| it.exclusive = false), false),
        (END, commits_early, true),
        (DROPPED, ignores("x-max-length"), false),
        (DROPPED, ignores("x-dead-letter-routing-key"), true),
        (ORDERED, postpones(MethodId::BASIC_DELIVER), false),
        (ORDERED, duplicates(MethodId::BASIC_DELIVER), true),
        (OUTLIVES, declares(|it| it.exclusive = true), true),
        (NO_ROUTE, ignores("x-max-length"), false),
        (NO_ROUTE, ignores("x-overflow"), true),
        (NO_ROUTE, loses_second_publish, true),
    ];

    let runs = rows.map(async |(check, fault, is_at_risk)| {
        let broker = broker([fault]).await;
        let found = run(&broker.url, None, &format!("--verbose --filter {check}")).await;
        let screen = found.screen();
        let title = screen.iter().find(|title| title.contains(check));
        let is_marked = title.map(|title| title.contains("messages are at risk"));
        assert_eq!(is_marked, Some(is_at_risk), "{}", found.out);
    });
    futures_util::future::join_all(runs).await;
}

#[tokio::test]
async fn damage_fails_the_run_unless_the_profile_lists_the_check() {
    let at_most_once = misreads(|declare: &mut queue::Declare<'static>| {
        declare.arguments.remove("x-dead-letter-strategy");
    });
    let broker = broker([at_most_once]).await;
    let checks = format!("--filter {NO_ROUTE}");
    let unaware = unmarked(&[]);
    let (plain, old) = tokio::join!(
        run(&broker.url, None, &checks),
        run(&broker.url, Some(&unaware), &checks)
    );
    for found in [&plain, &old] {
        let title = format!("failed: {NO_ROUTE}; messages are at risk");
        assert_eq!(found.exits(1).screen(), [title], "{}", found.out);
        found.says("\n  damage    a message is missing\n");
        assert_eq!(found.json["damage"][NO_ROUTE], "missing");
        let read: Report = serde_json::from_value(found.json.clone()).expect("a report");
        let damage: Vec<_> = read
            .results
            .iter()
            .flat_map(|result| result.damage)
            .collect();
        assert_eq!(damage, [amqp_conformance::Damage::Missing]);
    }
    run(&broker.url, Some(&plain.profile), &checks)
        .await
        .exits(0);
}

#[tokio::test]
async fn a_culprit_gets_the_mark_of_the_check_that_needs_it() {
    const CULPRIT: &str = "queue.declare/answered-with-name-and-counts";
    let counts_nothing = rewrites(|ok: &mut queue::DeclareOk<'static>| ok.message_count = 0);
    let broker = broker([counts_nothing]).await;
    let checks = "--filter */publishes-before-it-count */what-went-before-counts";
    let found = run(&broker.url, None, checks).await;

    let title = format!("failed: {CULPRIT}; 2 more need it; messages are at risk");
    assert_eq!(found.exits(1).screen(), [title], "{}", found.out);
    assert_eq!(
        found.json["damage"],
        serde_json::json!({CULPRIT: "missing"})
    );
    run(&broker.url, Some(&found.profile), checks)
        .await
        .exits(0);
}

#[tokio::test]
async fn the_filter_for_confirms_in_the_manual_finds_an_ack_before_its_return() {
    let manual = include_str!("../../../../docs/testing-a-broker.md");
    let mut examples = manual.split('`');
    let example = examples.find(|code| code.starts_with("--filter 'confirm"));
    let arguments = example.expect("an example").replace('\'', "");

    let robustmq = Broker::builder().version(amqp_broker::Version::RobustMq);
    let broker = robustmq.start().await.expect("a free port");
    let found = run(&broker.url(), None, &arguments).await;
    let is_shown = found.screen().iter().any(|title| title.contains(ORDER));
    assert!(is_shown, "{}", found.out);
}

#[tokio::test]
async fn a_flood_ends_at_the_limit() {
    let floods = client(|_, _: tx::Select, out| {
        // The beginning of a content header of 1 GiB.
        out.act(Action::ToClient(vec![2, 0, 1, 0x40, 0, 0, 0]));
        out.act(Action::ToClient(vec![0; 65 << 20]));
    });
    let broker = broker([floods]).await;
    let found = run(
        &broker.url,
        None,
        "--timeout-factor 15 --filter tx.select/answered",
    )
    .await;
    assert_eq!(
        found.report.results[0].found.as_deref(),
        Some("a flood of bytes")
    );
}

#[tokio::test]
async fn an_extension_that_is_missing_fails_no_check_and_is_asked_for_once() {
    let broker = broker([
        refuses::<confirm::Select>(ReplyCode::COMMAND_INVALID),
        ignores::<basic::Nack>(),
        announces(table! { "capabilities" => table! { "exchange_exchange_bindings" => false } }),
    ])
    .await;
    let checks = "--jobs 1 --filter confirm basic.nack exchange.bind \
        --exclude */none-without-select";
    let found = run(&broker.url, Some("broker = 'B'\nedition = 5"), checks).await;
    let results = &found.exits(0).report.results;
    for result in results {
        let outcome = (result.verdict, result.found.as_deref());
        let missing = (Verdict::Unimplemented, Some("capability not announced"));
        assert_eq!(outcome, missing, "{}", result.check);
    }
    let sent = |method: &str| {
        let sends = |it: &&CheckResult| it.transcript.contains(&format!("> [1] {method} "));
        results.iter().filter(sends).count()
    };
    let methods = ["confirm.select", "basic.nack", "exchange.bind"];
    assert_eq!(methods.map(sent), [1, 1, 0]);
    assert!(!found.out.contains("not announced"), "{}", found.out);
}

#[tokio::test]
async fn an_internal_error_is_shown_whatever_the_verdict() {
    let broker = broker([
        refuses::<basic::Reject>(ReplyCode::INTERNAL_ERROR),
        refuses::<tx::Select>(ReplyCode::INTERNAL_ERROR),
        refuses::<basic::Cancel<'static>>(ReplyCode::INTERNAL_ERROR),
        replaces(MethodId::BASIC_RETURN, || {
            closing(ReplyCode::INTERNAL_ERROR)
        }),
        refuses::<confirm::Select>(ReplyCode::NOT_IMPLEMENTED),
    ])
    .await;
    let shown = [
        "extension: basic.reject/unknown-tag-refused",
        "informational: basic.cancel/unknown-tag-is-fine",
        "non-strict: basic.return/empty-body",
        "unimplemented: tx.select/answered",
    ];
    let checks = shown.map(|it| it.split_once(": ").expect("a name").1);
    let checks = format!("--filter confirm.select/answered {}", checks.join(" "));
    let found = run(&broker.url, None, &checks).await;
    let mut screen = found.exits(0).screen();
    screen.sort_unstable();
    let shown = shown.map(|it| format!("{it}; internal error"));
    assert_eq!(screen, shown);
    found
        .says("not shown: 1 deviations")
        .says("they do not fail the run: 4 checks");
}

#[tokio::test]
async fn an_internal_error_is_not_put_down_to_a_missing_announcement() {
    let crashes = refuses::<exchange::Bind<'static>>(ReplyCode::INTERNAL_ERROR);
    let broker = broker([crashes, announces(Table::EMPTY)]).await;
    let found = run(&broker.url, None, "--filter exchange.bind/routes-on").await;
    found
        .exits(0)
        .says("; internal error\n   found reply code 541");
}

#[tokio::test]
async fn what_loses_messages_comes_first_and_invalid_input_last() {
    let broker = broker([
        ignores_rollbacks(),
        rewrites(|it: &mut basic::GetOk<'static>| it.message_count = 77),
        rewrites(|it: &mut channel::Close<'static>| it.reply_code = ReplyCode::NO_ROUTE),
    ])
    .await;
    let checks = "--filter */missing-queue-refused basic.get/counts-* tx.rollback/publishes-vanish \
        --exclude queue.unbind queue.delete";
    let found = run(&broker.url, None, checks).await;
    let screen = [
        "failed: tx.rollback/publishes-vanish; messages are at risk",
        "failed: basic.get/counts-what-is-left",
        "failed: basic.consume/missing-queue-refused and 2 more",
    ];
    assert_eq!(found.screen(), screen, "{}", found.out);
}

#[tokio::test]
async fn a_default_exchange_that_creates_queues_fails_one_check() {
    let broker = Arc::new(Broker::start().await.expect("a free port"));
    let created = Arc::new(Mutex::new(Vec::new()));
    let (queues, names) = (Arc::clone(&broker), Arc::clone(&created));
    let creates = client(move |channel, it: basic::Publish<'static>, out| {
        let name = it.routing_key.to_string();
        if it.exchange.is_empty() && !queues.queue(&name).exists() {
            let declare = queue::Declare {
                queue: it.routing_key.clone(),
                durable: true,
                no_wait: true,
                ..Default::default()
            };
            out.tell_server(&method_frame(channel, &declare));
            names.lock().expect("no panic").push(name);
        }
        out.tell_server(&method_frame(channel, &it));
    });
    let url = format!("amqp://{}", serve(broker.address(), creates).await);
    // The broker has no immediate flag, and the other two rightly publish to a name that no queue has.
    let checks = "--strict --filter basic.publish basic.return confirm routing.default tx.commit \
        --exclude */immediate-* */direct-reply-to* */queue-deleted-meanwhile";
    let old = unmarked(&[
        ("basic.return/channel-goes-on", "silence"),
        (ORDER, "basic.ack 1"),
    ]);
    let found = run(&url, Some(&old), checks).await;
    let others = found.exits(1).others();
    assert_eq!(others, [(MISSING_QUEUE, Verdict::Failed)]);
    assert!(found.profile.contains("a new queue"), "{}", found.profile);
    // No other check passes only because its message was routed after all.
    let created = created.lock().expect("no panic");
    assert!(matches!(&created[..], [name] if !broker.queue(name).exists()));
}

#[tokio::test]
async fn newer_checks_fail_a_run_only_on_request() {
    const NEWER: &str = "queue.quorum/limit-dead-letters";
    let broker = broker([
        misreads(|it: &mut queue::Declare<'static>| _ = it.arguments.remove("x-delivery-limit")),
        refuses::<queue::Purge<'static>>(ReplyCode::NOT_ALLOWED),
    ])
    .await;
    let checks = format!("--strict --filter {NEWER} queue.purge/removes-what-is-ready");
    let purge = ("queue.purge/removes-what-is-ready", "connection.close 530");
    let first = unmarked(&[purge]);
    let found = run(&broker.url, Some(&first), &checks).await;
    found
        .exits(0)
        .says("1 checks are newer than the profile")
        .says("The profile names no edition and is taken for edition 1.")
        .says(&format!("\n  {NEWER}: "));
    let asked = format!("{checks} --newer-checks");
    run(&broker.url, Some(&first), &asked).await.exits(1);

    // The second release wrote this one, because the first had no such check.
    let second = unmarked(&[purge, ("queue.stream/offset-last", "silence")]);
    for knows in [second, format!("edition = 2\n{first}")] {
        run(&broker.url, Some(&knows), &checks).await.exits(1);
    }

    // The way that the report names: the new profile has the old reasons and the latest edition.
    let adopted = &found.profile;
    assert!(adopted.contains("\nedition = 10\n"), "{adopted}");
    assert!(adopted.contains("mine") && !adopted.contains("newer"));
    let again = run(&broker.url, Some(adopted), &asked).await;
    assert!(!again.exits(0).out.contains("checks are newer"));
}

/// `queue.bind/answered` is newer than the profile, and is blamed for a check that is not.
#[tokio::test]
async fn an_old_profile_still_catches_a_regression() {
    let broker = broker([
        refuses::<queue::Bind<'static>>(ReplyCode::NOT_ALLOWED),
        postpones(MethodId::BASIC_RETURN),
        ignores_rollbacks(),
    ])
    .await;
    let old = unmarked(&[]);
    for checks in [
        "queue.bind/answered routing.fanout",
        "tx.rollback/publishes-vanish",
        ORDER,
    ] {
        let found = run(&broker.url, Some(&old), &format!("--filter {checks}")).await;
        let first = checks.split(' ').next().expect("a check");
        found.exits(1).says(&format!("1. failed: {first}"));
    }
}

/// The first release declared a transient queue here, which RabbitMQ 4.3 refuses.
#[tokio::test]
async fn a_check_that_has_changed_makes_no_older_profile_stale() {
    const CHANGED: &str = "queue.declare/auto-delete-goes-with-last-consumer";
    let broker = broker([]).await;
    let old = unmarked(&[(CHANGED, "connection.close 541")]);
    let checks = format!("--filter {CHANGED}");
    run(&broker.url, Some(&old), &checks).await.exits(0);
    let later = format!("edition = 2\n{old}");
    let found = run(&broker.url, Some(&later), &checks).await;
    found.exits(1).says("1. stale deviation: ");
}
