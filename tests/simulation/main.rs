//! Deterministic simulations over a simulated network, each from one seed and in virtual time. [`service`] runs whole
//! services with `Client`, [`events`] workers with several subscribers or many stops,
//! [`reserves`] workers that choose their prefetch, and [`price`] measures short programs without a fault. The other modules run connections,
//! their driver included, against a model of a broker:
//!
//! - The client is the real one: [`Connection::open_over`](amqp_client::Connection::open_over) one end of a stream that
//!   [`network`] makes. Client, broker and programs are tasks of one runtime with a single thread and a paused clock.
//! - [`plan`] draws from the seed what the simulation is like, [`workload`] what the programs do, [`broker`] what the
//!   broker does. Nothing else decides anything, so that a seed that fails does so again.
//! - [`truth`] is what the broker knows, [`log`] what the programs were told; [`checks`] compares them at the end, and
//!   [`explain`] looks for the reason of each failure when it happens.
//! - In some seeds of both simulations, [`races`] puts the broker's frames into RabbitMQ's untidy orders.
//! - There is no second thread. What one could do between a connection's task having found nothing to do and its going to
//!   sleep, a program does from within the poll of its stream
//!   ([`act_meanwhile`](journal::Journal::act_meanwhile)).
//! - Some seeds are *calm*: network and broker are fast, and no deadline of the client's is. There a call that takes long
//!   was not woken, for which no deadline and no heartbeat is allowed to make up. In seeds that are *faultless* too,
//!   nobody ends anything, and every call has to succeed.
//!
//! Not turmoil: that simulates hosts and sockets by name and brings TCP of its own, while the client takes any stream; a
//! stream of our own breaks at a chosen byte, writes in part, and tells how often it is polled.
//!
//! `AMQP_SIM_SEEDS=0..100000` chooses the seeds, `AMQP_SIM_SEED=17` replays one and prints its trace.

#![allow(clippy::unwrap_used, reason = "tests")]

mod broker;
mod checks;
mod events;
mod explain;
mod journal;
mod log;
mod network;
mod plan;
mod price;
mod races;
mod random;
mod reserves;
mod runner;
mod service;
mod stage;
mod truth;
mod workload;
mod world;

use std::ops::Range;

use self::journal::Report;
use self::plan::{Lie, Plan};
use self::runner::Simulation;
use self::world::World;

const CONNECTIONS: Simulation = Simulation {
    filter: "truth",
    simulate: |seed, record| simulate(seed, Plan::of(seed), record),
};

const SERVICES: Simulation = Simulation {
    filter: "services_hold",
    simulate: |seed, record| service::simulate(seed, None, record),
};

const EVENTS: Simulation = Simulation {
    filter: "events_keep",
    simulate: events::simulate,
};

const RESERVES: Simulation = Simulation {
    filter: "reserves_cost",
    simulate: reserves::simulate,
};

fn simulate(seed: u64, plan: Plan, record: bool) -> Report {
    let mut world = None;
    let journal = runner::play(seed, record, |journal| {
        workload::run(world.insert(World::new(journal, plan)).clone())
    });
    checks::check(&world.unwrap());
    journal.report()
}

fn chosen_seeds() -> Option<Range<u64>> {
    let range = std::env::var("AMQP_SIM_SEEDS").ok()?;
    let range = range
        .split_once("..")
        .and_then(|(from, to)| Some(from.parse().ok()?..to.parse().ok()?))
        .filter(|range: &Range<u64>| !range.is_empty());
    Some(range.expect("AMQP_SIM_SEEDS is FROM..TO, with at least one seed"))
}

/// Runs the chosen seeds, or the first `usual` ones. A run of `many` must come to all that is to be `reached`.
/// The usual ones must reach each of these `cases` in so many seeds, or a check has nothing to judge.
fn run(simulation: Simulation, usual: u64, many: u64, reached: &[&str], cases: &[(&str, u64)]) {
    if let Ok(seed) = std::env::var("AMQP_SIM_SEED") {
        let report = (simulation.simulate)(seed.parse().expect("AMQP_SIM_SEED is a number"), true);
        for line in &report.lines {
            eprintln!("{line}");
        }
        return assert!(report.faults.is_empty(), "{:#?}", report.faults);
    }
    let seeds: Range<u64> = chosen_seeds().unwrap_or(0..usual);
    let has_usual: bool = seeds.start == 0 && seeds.end >= usual;
    let summary = runner::run(simulation, seeds);
    eprintln!("{} seeds, {} events", summary.seeds, summary.events);
    for (what, seeds) in &summary.seen {
        eprintln!("{seeds:>7} seeds: {what}");
    }
    for (case, least) in cases.iter().filter(|_| has_usual) {
        let seeds = summary.seen.get(case).unwrap_or(&0);
        assert!(seeds >= least, "in {seeds} seeds, not {least}: {case}");
    }
    for what in reached {
        assert!(
            summary.seen.contains_key(what) || summary.seeds < many,
            "in no seed: {what}"
        );
    }
}

/// Runs one seed. A change of the client can keep it from the `case` for which it was chosen.
fn run_seed(simulation: Simulation, seed: u64, case: &str) {
    let summary = runner::run(simulation, seed..seed + 1);
    assert!(
        summary.seen.contains_key(case),
        "not in seed {seed}: {case}"
    );
}

/// In this seed the main connection is lost while a consumer on the spare one has unread messages.
#[test]
fn the_close_of_the_spare_connection_takes_no_message_to_its_delivery_limit() {
    run_seed(SERVICES, 905_411, "trap");
}

/// In this seed `FireAndForget` goes on after a binding was not restored.
#[test]
fn fire_and_forget_reports_what_a_queue_misses() {
    run_seed(SERVICES, 900_050, "loss reported before a binding");
}

/// In this seed an outage outlasts the `x-expires` of a queue that has a subscription.
#[test]
fn an_expiring_queue_in_use_comes_back() {
    run_seed(SERVICES, 161, "queue in use has expired");
}

/// In this seed opens wait behind a backlog of publishes, long after they have timed out.
#[test]
fn opens_behind_a_backlog_use_up_the_channel_numbers() {
    let case = "no channel number behind an open that timed out";
    run_seed(CONNECTIONS, 7_195_504_042_678, case);
}

/// In this seed confirms are dropped after `without_message`, and the broker returns their messages.
#[test]
fn returns_of_released_bodies_are_whole() {
    run_seed(
        CONNECTIONS,
        118,
        "without message: in the stream of returns",
    );
}

#[test]
fn the_client_tells_the_truth_and_ends_every_call() {
    let cases = [
        (races::AFTER_CLOSE, 1),
        (races::BEFORE_OPEN_OK, 1),
        (races::CLOSE_IN_BODY, 1),
        (races::SHARED_TAG, 1),
        (races::BEFORE_CONSUME_OK, 1),
        (races::SECOND_CANCEL_OK, 1),
        (races::AFTER_CANCEL_OK, 1),
        (races::NO_ACK_AFTER_CANCEL_OK, 1),
        (races::LATE_CLOSE, 1),
        (races::LOST_CLOSE_OK, 1),
        ("acked", 20),
        ("nacked", 8),
        ("returned", 10),
        ("return without a confirm", 7),
        ("unknown: connection closed", 2),
        ("delivery", 15),
        ("committed", 10),
        ("rolled back", 7),
        ("channel closed by the broker", 10),
        ("all channels opened", 2),
        ("future dropped", 15),
        ("done while the task was at work", 15),
    ];
    run(CONNECTIONS, 100, 1000, &world::REACHED, &cases);
}

#[test]
fn services_hold_their_invariants() {
    let cases = [
        (races::AFTER_CLOSE, 1),
        (races::SHARED_TAG, 1),
        (races::BEFORE_CONSUME_OK, 1),
        (races::SECOND_CANCEL_OK, 1),
        (races::AFTER_CANCEL_OK, 1),
        ("confirmed", 25),
        ("committed", 10),
        ("not sent", 10),
        ("unroutable", 1),
        ("in order", 10),
        ("in order without the option", 3),
        ("stopped", 8),
        ("acks committed", 10),
        ("acks not committed", 6),
        ("results confirmed", 4),
        ("unknown commit with effect", 2),
        ("prefetch limit reached", 15),
        ("prefetch changed", 7),
        ("backlog with large messages", 1),
        ("binding dropped", 3),
        ("ready on a new connection", 15),
        ("reconnect after a queue has expired", 1),
        ("stalled", 1),
        ("reply", 7),
    ];
    run(SERVICES, 80, 400, service::REACHED, &cases);
}

#[test]
fn events_keep_their_order_and_have_few_copies() {
    run(EVENTS, 20, 20, &[], events::CASES);
}

#[test]
fn reserves_cost_no_message_and_little_time() {
    run(RESERVES, 14, 14, &[], &[(reserves::FULL, 14)]);
}

/// The checks find a broker that lies, so that they can fail.
#[test]
fn every_lie_of_the_broker_is_found() {
    for lie in Lie::ALL {
        let found = (0..200).find(|seed| {
            let mut plan = Plan::of(*seed);
            plan.broker.lie = Some(lie);
            !simulate(*seed, plan, false).faults.is_empty()
        });
        assert!(found.is_some(), "{lie:?} is not found");
    }
}

#[test]
fn the_checks_of_services_find_what_nobody_told_them() {
    for (secret, complaint) in service::SECRETS {
        let is_found = (0..100).any(|seed| {
            let report = service::simulate(seed, Some(secret), false);
            report.faults.iter().any(|it| it.contains(complaint))
        });
        assert!(is_found, "no seed says: {complaint}");
    }
}

#[test]
fn a_seed_replays_exactly() {
    let (connections, services) = ((0..15).chain(1_000_000..1_000_015), 0..10);
    let services = chosen_seeds()
        .unwrap_or(services)
        .map(|seed| (SERVICES, seed));
    for (Simulation { filter, simulate }, seed) in
        connections.map(|seed| (CONNECTIONS, seed)).chain(services)
    {
        let (once, again) = (simulate(seed, true), simulate(seed, true));
        let differs = once.lines.iter().zip(&again.lines).find(|(a, b)| a != b);
        assert_eq!(differs, None, "{filter}, seed {seed}");
        assert_eq!(
            (once.hash, once.events),
            (again.hash, again.events),
            "{filter}, seed {seed}"
        );
    }
}
