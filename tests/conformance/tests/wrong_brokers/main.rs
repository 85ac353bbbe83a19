//! Each check can fail: brokers that are wrong on purpose, each caught by the checks that it names.
//!
//! A wrong broker is a real RabbitMQ behind a [proxy](amqp_tests::proxy) that changes what is said: one file a
//! group of checks says which, in the words of [`WrongBroker`]. For each of them a check that it names must pass
//! through the same proxy when nothing is changed, and fail when it is. And each check can pass: what no RabbitMQ does
//! as the specification says is [mended](mended). A broker that is [strange](strange) in one way costs no other check.
//! `failures.toml` says how each check must fail, and [losses] are planted under each check that
//! guards messages.
//! `cargo test -p amqp-conformance --test wrong_brokers NAME` runs one.

mod failures;
mod losses;
mod mended;
mod strange;
mod trial;

mod authentication;
mod basic_ack;
mod basic_consume;
mod basic_get;
mod basic_publish;
mod basic_return;
mod channel;
mod closing;
mod confirm;
mod connection;
mod connection_tune;
mod content;
mod exchange;
mod field_table;
mod framing;
mod handshake;
mod heartbeat;
mod limits;
mod properties;
mod queue;
mod queue_arguments;
mod queue_types;
mod races;
mod routing;
mod tx;
mod xml_rules;

use amqp_conformance::{Profile, checks};
use amqp_tests::wrong::WrongBroker;
use libtest_mimic::{Arguments, Trial};

/// How many wrong brokers there are at least.
const AT_LEAST: usize = 60;

fn main() {
    let mut arguments = Arguments::from_args();
    // They wait most of the time.
    arguments.test_threads.get_or_insert(12);
    let brokers = brokers();
    let mut trials = vec![
        Trial::test("all/checks-are-caught", {
            let caught = brokers.iter().flat_map(|it| it.caught_by.clone()).collect();
            move || trial::every_check_is_caught(&caught)
        }),
        Trial::test("all/distinct", {
            let names = brokers.iter().map(|it| it.name).collect();
            move || trial::distinct(names, AT_LEAST)
        }),
        Trial::test("all/rows-are-used", {
            let brokers = brokers.clone();
            move || failures::no_row_is_left_over(&brokers)
        }),
    ];
    trials.extend(
        brokers
            .into_iter()
            .map(|broker| Trial::test(broker.name, move || trial::is_caught(&broker))),
    );
    let mended = mended::brokers();
    trials.push(Trial::test("all/checks-can-pass", {
        let passed = mended.iter().flat_map(|it| it.passes.clone());
        let passed = passed.chain(passed_by_4_3()).collect();
        move || trial::every_check_can_pass(&passed)
    }));
    trials.extend(
        mended
            .into_iter()
            .map(|broker| Trial::test(broker.name, move || trial::passes(&broker))),
    );
    trials.extend(strange::trials());
    trials.extend(losses::trials());
    libtest_mimic::run(&arguments, trials).exit();
}

/// These need no mended broker. That 4.3 keeps to its profile is tested by `brokers` in `--test suite`.
fn passed_by_4_3() -> impl Iterator<Item = &'static str> {
    let all = checks::all();
    let profile = Profile::load("rabbitmq-4.3", &all).expect("a built-in profile");
    let names = all.into_iter().map(|check| check.name);
    names.filter(move |name| profile.deviation(name).is_none())
}

fn brokers() -> Vec<WrongBroker> {
    [
        authentication::brokers(),
        basic_ack::brokers(),
        basic_consume::brokers(),
        basic_get::brokers(),
        basic_publish::brokers(),
        basic_return::brokers(),
        channel::brokers(),
        closing::brokers(),
        confirm::brokers(),
        connection::brokers(),
        connection_tune::brokers(),
        content::brokers(),
        exchange::brokers(),
        field_table::brokers(),
        framing::brokers(),
        handshake::brokers(),
        heartbeat::brokers(),
        limits::brokers(),
        properties::brokers(),
        queue::brokers(),
        queue_arguments::brokers(),
        queue_types::brokers(),
        races::brokers(),
        routing::brokers(),
        tx::brokers(),
        xml_rules::brokers(),
    ]
    .into_iter()
    .flatten()
    .collect()
}
