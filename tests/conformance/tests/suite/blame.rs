//! A fault in set-up or teardown is reported once, under its own rule: the broker in memory behind proxies with faults.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use amqp_broker::{Broker, Version};
use amqp_codec::{Method, MethodId, ReplyCode, basic, channel, connection, exchange, queue};
use amqp_conformance::check::DEADLINE;
use amqp_conformance::control::Control;
use amqp_conformance::report::{self, CheckResult};
use amqp_conformance::runner::{self, Found, Options};
use amqp_conformance::{Check, Profile, Target, Verdict, checks};

use amqp_tests::wrong::{
    Action, Fault, Out, Passing, Unit, client, drops, fault, ignores, method_frame, rewrites, serve,
};

const DELETE: &str = "exchange.delete/removes";
const CLOSE: &str = "connection.close/with-a-consumer-on-an-exclusive-queue";

/// A broker with a fault, and who restarts it.
pub(crate) struct Faulty {
    _broker: Broker,
    pub(crate) url: String,
    hung: Hung,
}

/// The broker hears nothing any more, on any connection.
pub(crate) type Hung = Arc<AtomicBool>;

impl Faulty {
    /// The first fault is nearest to the broker.
    pub(crate) async fn start(faults: impl FnOnce(&Hung) -> Vec<Fault>) -> Self {
        let broker = Broker::start().await.expect("a free port");
        let (mut address, hung) = (broker.address(), Hung::default());
        for fault in faults(&hung) {
            address = serve(address, fault).await;
        }
        Self {
            _broker: broker,
            url: format!("amqp://{address}"),
            hung,
        }
    }

    /// Returns what was found, and the number of restarts.
    async fn run(&self, wanted: impl Fn(&Check) -> bool) -> (Found, usize) {
        let (hung, restarts) = (Arc::clone(&self.hung), Rc::new(Cell::new(0)));
        let count = Rc::clone(&restarts);
        let restart = Control::new(move |_, _| {
            hung.store(false, Ordering::Relaxed);
            count.set(count.get() + 1);
            async { Ok(()) }
        });
        let options = Options {
            restart: Some(restart),
            ..Options::default()
        };
        (self.run_with(&options, wanted).await, restarts.get())
    }

    async fn run_with(&self, options: &Options, wanted: impl Fn(&Check) -> bool) -> Found {
        let all = checks::all();
        let profile = amqp_broker_suite::profile(Version::V4_0);
        let checks = all.into_iter().filter(wanted).map(Rc::new).collect();
        let target = Target::parse(&self.url).expect("a URL");
        runner::run(checks, &target, Some(&profile), options, |_| {}).await
    }
}

/// The broker hangs at the first method of a connection, from either side, of which its trigger says so.
fn hangs<T>(hung: &Hung, trigger: impl Fn() -> T + Send + Sync + 'static) -> Fault
where
    T: FnMut(u16, Method<'static>) -> bool + Send + 'static,
{
    let hung = Arc::clone(hung);
    fault(move || {
        let (hung, mut trigger) = (Arc::clone(&hung), trigger());
        move |passing, out: &mut Out| {
            let frame = match &passing {
                Passing::Client(frame) => Some(frame),
                Passing::Server(unit) => unit.frames.first(),
                _ => None,
            };
            if frame.is_some_and(|it| {
                it.method()
                    .is_some_and(|method| trigger(it.channel, method))
            }) {
                hung.store(true, Ordering::Relaxed);
            }
            if !hung.load(Ordering::Relaxed) {
                out.pass(passing);
            }
        }
    })
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Cancel {
    Helps,
    DoesNotHelp,
}

/// The broker hangs when a connection closes with a consumer on an exclusive queue.
pub(crate) fn hangs_at_close(hung: &Hung, cancel: Cancel) -> Fault {
    hangs(hung, move || {
        let (mut exclusive, mut consumers) = (BTreeSet::new(), BTreeSet::new());
        let mut asked = false;
        move |channel, method| {
            match method {
                Method::QueueDeclare(it) if it.exclusive => {
                    _ = exclusive.insert(it.queue.to_string())
                }
                Method::BasicConsume(it) => asked = exclusive.contains(&it.queue.to_string()),
                Method::BasicConsumeOk(it) if asked => {
                    _ = consumers.insert((channel, it.consumer_tag.to_string()))
                }
                Method::BasicCancel(it) if cancel == Cancel::Helps => {
                    consumers.remove(&(channel, it.consumer_tag.to_string()));
                }
                Method::ChannelClose(_) => consumers.retain(|it| it.0 != channel),
                Method::ConnectionClose(_) => return !consumers.is_empty(),
                _ => {}
            }
            false
        }
    })
}

/// These checks, and no others, are to blame.
#[track_caller]
fn assert_blamed(found: &Found, expected: &[&str]) {
    let blamed = |it: &&CheckResult| it.verdict.fails(true) && it.needs().is_none();
    let names: BTreeSet<&str> = found
        .results
        .iter()
        .filter(blamed)
        .map(|it| it.check.as_str())
        .collect();
    let causes = report::causes(found.results.iter().filter(blamed)).join("\n");
    assert_eq!(names, expected.iter().copied().collect(), "{causes}");
}

fn result<'a>(found: &'a Found, check: &str) -> &'a CheckResult {
    let result = found.results.iter().find(|it| it.check == check);
    result.unwrap_or_else(|| panic!("{check} has no result"))
}

fn blocked<'a>(found: &'a Found, culprit: &str) -> Vec<&'a CheckResult> {
    let blocked: Vec<_> = found
        .results
        .iter()
        .filter(|it| it.needs() == Some(culprit))
        .collect();
    assert!(blocked.iter().all(|it| it.verdict == Verdict::NotRun));
    blocked
}

/// The whole suite, but for the checks that wait for the clock of the broker, the large ones and those of limits. On a busy machine, their
/// megabytes take longer through two proxies than a check waits.
#[tokio::test]
async fn two_faults_fail_only_the_checks_of_their_rules() {
    let faults = |hung: &Hung| {
        vec![
            ignores::<exchange::Delete<'static>>(),
            hangs_at_close(hung, Cancel::Helps),
        ]
    };
    let (found, restarts) = Faulty::start(faults)
        .await
        .run(|it| it.deadline <= DEADLINE && it.group() != "limits")
        .await;
    let broken = [
        CLOSE,
        DELETE,
        "exchange.delete/if-unused-refused-when-bound",
        "exchange.delete/missing-refused",
        "exchange.delete/no-wait-unanswered",
        "exchange.delete/predeclared-refused",
    ];
    assert_blamed(&found, &broken);
    assert_eq!(restarts, 1);
    assert_eq!(found.incidents[0].culprits, [CLOSE]);
    assert!(
        result(&found, DELETE)
            .transcript
            .contains("> [1] exchange.delete ")
    );
    assert_eq!(
        result(&found, "routing/deleted-exchange-is-404").needs(),
        Some(DELETE)
    );
    // Only checks that delete an exchange themselves are not run.
    assert!(
        blocked(&found, DELETE)
            .iter()
            .all(|it| it.transcript.contains("> [1] exchange.delete "))
    );
    assert!(blocked(&found, CLOSE).is_empty());
}

#[tokio::test]
async fn a_teardown_that_the_broker_does_not_survive_is_not_repeated() {
    let broker = Faulty::start(|hung| vec![hangs_at_close(hung, Cancel::DoesNotHelp)]).await;
    let (found, restarts) = broker.run(|it| it.group() == "basic.qos").await;
    assert_blamed(&found, &["connection.close/in-teardown"]);
    assert_eq!(restarts, 2);
    assert_eq!(
        found.incidents[0].culprits,
        ["connection.close/in-teardown"]
    );
}

/// Nobody restarts the broker.
#[tokio::test]
async fn a_single_check_keeps_its_verdict_when_its_teardown_hangs() {
    const CHECK: &str = "basic.deliver/tags-count-up";
    let broker = Faulty::start(|hung| vec![hangs_at_close(hung, Cancel::DoesNotHelp)]).await;
    let options = Options {
        patience: Some(std::time::Duration::ZERO),
        ..Options::default()
    };
    let found = broker.run_with(&options, |it| it.name == CHECK).await;
    assert_eq!(result(&found, CHECK).verdict, Verdict::Passed);
    assert_blamed(&found, &["connection.close/in-teardown"]);
    let fault = result(&found, "connection.close/in-teardown");
    assert_eq!(fault.found.as_deref(), Some("the broker stopped serving"));
    assert!(
        fault.transcript.contains("> [0] connection.close "),
        "{}",
        fault.transcript
    );
}

#[tokio::test]
async fn a_clean_up_fault_that_no_check_shows_has_its_own_result() {
    let refuses = client(|number, delete: queue::Delete<'static>, out| {
        match delete.queue.to_string().ends_with(".durable") {
            true => {
                let close = channel::Close {
                    reply_code: ReplyCode::ACCESS_REFUSED,
                    ..Default::default()
                };
                out.tell_client(&Unit::method(number, &close));
                out.act(Action::Cut);
            }
            false => out.tell_server(&method_frame(number, &delete)),
        }
    });
    let broker = Faulty::start(|_| vec![refuses]).await;
    let (found, _) = broker.run(|it| it.group() == "queue.declare").await;
    assert_blamed(&found, &["queue.delete/in-teardown"]);
    let fault = result(&found, "queue.delete/in-teardown");
    assert_eq!(fault.found.as_deref(), Some("channel.close 403"));
    assert!(
        fault.transcript.contains("> [1] queue.delete "),
        "{}",
        fault.transcript
    );
    assert_eq!(
        result(&found, "queue.declare/durable-answered").verdict,
        Verdict::Passed
    );
}

/// The check that is to blame was not selected. The broker's silence is waited for twice, not for each check.
#[tokio::test]
async fn a_set_up_that_is_not_answered_blames_its_own_check() {
    let broker = Faulty::start(|_| vec![drops(MethodId::QUEUE_BIND_OK)]).await;
    let options = Options {
        jobs: 1,
        ..Options::default()
    };
    let found = broker
        .run_with(&options, |it| it.group() == "routing.direct")
        .await;
    assert_blamed(&found, &["queue.bind/answered"]);
    let blocked = blocked(&found, "queue.bind/answered");
    assert_eq!(blocked.len(), found.results.len() - 1);
    let waited = blocked.iter().filter(|it| {
        it.transcript.contains("nothing for 3.") || it.transcript.contains("nothing for 4")
    });
    assert_eq!(waited.count(), 1);
}

#[tokio::test]
async fn a_set_up_that_the_broker_does_not_survive_is_not_repeated() {
    let binds = || |_, method: Method<'static>| method.id() == MethodId::QUEUE_BIND;
    let broker = Faulty::start(|hung| vec![crashes(hung, binds)]).await;
    let (found, restarts) = broker.run(|it| it.group() == "routing.topic").await;
    assert_blamed(&found, &["queue.bind/answered"]);
    assert_eq!(
        blocked(&found, "queue.bind/answered").len(),
        found.results.len() - 1
    );
    assert_eq!(restarts, 3);
    assert_eq!(found.incidents[0].culprits, ["queue.bind/answered"]);
}

/// As [`hangs`], but every connection ends as soon as something passes.
fn crashes<T>(hung: &Hung, trigger: impl Fn() -> T + Send + Sync + 'static) -> Fault
where
    T: FnMut(u16, Method<'static>) -> bool + Send + 'static,
{
    let (hangs, hung) = (hangs(hung, trigger), Arc::clone(hung));
    fault(move || {
        let (mut hook, hung) = (hangs(), Arc::clone(&hung));
        move |passing, out: &mut Out| {
            hook(passing, out);
            if hung.load(Ordering::Relaxed) {
                out.act(Action::Cut);
            }
        }
    })
}

/// As RabbitMQ 4.3 does by default.
#[tokio::test]
async fn a_broker_without_transient_queues_costs_one_check() {
    let refuses = client(|number, it: queue::Declare<'static>, out| {
        match it.passive || it.durable || it.exclusive {
            true => out.tell_server(&method_frame(number, &it)),
            false => {
                let close = connection::Close {
                    reply_code: ReplyCode::INTERNAL_ERROR,
                    ..Default::default()
                };
                out.tell_client(&Unit::method(0, &close));
            }
        }
    });
    let broker = Faulty::start(|_| vec![refuses]).await;
    let (found, _) = broker
        .run(|it| {
            ["queue.declare", "queue.arguments"].contains(&it.group())
                || it.name.ends_with("/flags-refused")
        })
        .await;
    assert_blamed(&found, &["queue.declare/transient-answered"]);
    assert!(found.results.iter().all(|it| it.needs().is_none()));
}

/// Runs these checks behind the fault, with a patience of two seconds.
async fn behind(fault: Fault, checks: &[&str]) -> Found {
    let options = Options {
        timeout_factor: 0.5,
        ..Options::default()
    };
    let broker = Faulty::start(|_| vec![fault]).await;
    broker
        .run_with(&options, |it| checks.contains(&it.name))
        .await
}

/// The first check alone is to blame, and all others need it.
async fn assert_all_need_the_first(fault: Fault, checks: &[&str]) {
    let found = behind(fault, checks).await;
    assert_blamed(&found, &checks[..1]);
    assert_eq!(blocked(&found, checks[0]).len(), checks.len() - 1);
}

#[tokio::test]
async fn missing_confirms_blame_one_check() {
    let checks = [
        "basic.publish/confirmed-when-routed",
        "basic.return/acked-after-it",
        "confirm/thousand-in-flight",
        "queue.arguments/stream-read-from-its-first",
        // It gets a delivery on another channel meanwhile.
        "queue.classic/consumer-priority",
        // A known deviation.
        "queue.quorum/delayed-retry-holds-back",
    ];
    assert_all_need_the_first(drops(MethodId::BASIC_ACK), &checks).await;
}

#[tokio::test]
async fn a_wrong_message_count_blames_one_check() {
    let checks = [
        "queue.declare/answered-with-name-and-counts",
        "basic.publish/confirmed-when-routed",
        "confirm/thousand-in-flight",
        "connection.tune/server-keeps-to-frame-max",
        "queue.delete/removes-with-its-messages",
        "queue.quorum/order-after-a-close",
    ];
    let fault = rewrites(|it: &mut queue::DeclareOk<'static>| it.message_count = 0);
    assert_all_need_the_first(fault, &checks).await;
}

#[tokio::test]
async fn a_missing_qos_ok_blames_one_check_and_makes_no_deviation_stale() {
    let checks = [
        "basic.qos/answered",
        "basic.consume/no-local",
        "framing/method-octet-by-octet",
    ];
    assert_all_need_the_first(drops(MethodId::BASIC_QOS_OK), &checks).await;
}

#[tokio::test]
async fn a_refused_step_of_a_script_blames_the_check_of_its_method() {
    let refuses = client(|_, _: basic::Qos, out| {
        let close = connection::Close {
            reply_code: ReplyCode::NOT_ALLOWED,
            ..Default::default()
        };
        out.tell_client(&Unit::method(0, &close));
    });
    assert_all_need_the_first(
        refuses,
        &["basic.qos/answered", "queue.classic/consumer-priority"],
    )
    .await;
}

/// Only the first publish is confirmed, so 99 confirms are missing in one check and 9 in the other.
#[tokio::test]
async fn counts_do_not_split_a_cause_but_reply_codes_do() {
    let first_only = rewrites(|it: &mut basic::Ack| it.delivery_tag = 1);
    let checks = [
        "basic.publish/confirmed-when-routed",
        "confirm/persistent-to-durable",
    ];
    let mut found = behind(first_only, &checks).await;
    assert_blamed(&found, &checks);
    let causes = report::causes(found.results.iter());
    let heading = "failed: 2 checks expected 99 more confirms of 100, found silence, or the same with other numbers: ";
    assert!(causes[0].starts_with(heading), "{causes:?}");
    found.results[0].found = Some("channel.close 404".to_owned());
    found.results[1].found = Some("channel.close 406".to_owned());
    assert_eq!(report::causes(found.results.iter()).len(), 2);
}

#[tokio::test]
async fn the_heading_of_stale_deviations_says_that_they_pass() {
    let broker = Faulty::start(|_| Vec::new()).await;
    let (all, target) = (checks::all(), Target::parse(&broker.url).expect("a URL"));
    let profile = Profile::load("rabbitmq-4.0", &all).expect("a built-in profile");
    let stale = all
        .into_iter()
        .filter(|it| ["framing/unknown-class", "framing/unknown-method"].contains(&it.name));
    let found = runner::run(
        stale.map(Rc::new).collect(),
        &target,
        Some(&profile),
        &Options::default(),
        |_| {},
    )
    .await;
    let causes = report::causes(found.results.iter());
    let heading = "stale deviation: 2 checks pass, though the profile lists a deviation: framing/";
    assert!(causes[0].starts_with(heading), "{causes:?}");
}
