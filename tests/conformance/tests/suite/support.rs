use std::rc::Rc;

use amqp_conformance::report::{CheckResult, Report};
use amqp_conformance::runner::{self, Found, Options};
use amqp_conformance::{Check, Profile, Target, checks, report};
use amqp_tests::Broker;

/// connection.start in a frame: version 0.9, no properties, PLAIN, en_US.
pub(crate) const START: &[u8] =
    b"\x01\0\0\0\0\0\x1c\0\x0a\0\x0a\0\x09\0\0\0\0\0\0\0\x05PLAIN\0\0\0\x05en_US\xce";

/// The name of the profile of the series that this node runs.
pub(crate) fn profile_name(broker: &Broker) -> String {
    format!("rabbitmq-{}", broker.series())
}

pub(crate) fn profile(broker: &Broker) -> Profile {
    Profile::load(&profile_name(broker), &checks::all()).expect("a built-in profile")
}

/// The node, on a virtual host of its own.
pub(crate) async fn target(broker: &Broker) -> Target {
    let vhost = broker.vhost("conformance").await;
    Target::parse(&vhost.uri).expect("the harness makes URIs")
}

/// Runs the whole suite at its full size. The slowest checks need `AMQP_CONFORMANCE=long`.
pub(crate) async fn run(target: &Target, profile: &Profile, options: &Options) -> Vec<CheckResult> {
    const SLOW: [&str; 3] = ["/races", "/scale-", "/large-backlog-"];
    let is_long = std::env::var_os("AMQP_CONFORMANCE").is_some();
    let is_wanted = |check: &Check| is_long || !SLOW.iter().any(|part| check.name.contains(part));
    let checks = checks::all()
        .into_iter()
        .filter(is_wanted)
        .map(Check::at_full_size)
        .map(Rc::new)
        .collect();
    let found = runner::run(checks, target, Some(profile), options, |_| {}).await;
    found.results
}

/// The report of a run that is not strict.
pub(crate) fn report_of(found: Found) -> Report {
    let mut report = Report::new("B".to_owned(), "here".to_owned(), found.results);
    report.incidents = found.incidents;
    report
}

/// There must be no queue and no exchange of a check on this virtual host.
pub(crate) async fn assert_nothing_is_left(broker: &Broker, vhost: &str) {
    for list in ["rabbit_amqqueue:list", "rabbit_exchange:list"] {
        let left = broker.eval(&format!("{list}(<<\"{vhost}\">>)")).await;
        assert!(!left.contains("amqp-conformance"), "{list}: {left}");
    }
}

/// Fails with all about those that do not pass, SHOULDs and what is not implemented included.
pub(crate) fn assert_all_pass(results: &[CheckResult]) {
    let failures: Vec<String> = results
        .iter()
        .filter(|result| result.verdict.fails(true))
        .map(report::failure)
        .collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
