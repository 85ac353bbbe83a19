//! `Client` must never do worse than a plain program that protects nothing.
//!
//! A *world* is a queue's real properties, how much of them the topology states, a history, an
//! interface and an event. [`words`] has its parts, and [`families`] says which worlds exist. Each
//! world is played twice, on the in-memory broker in virtual time: by the program [`with_client`],
//! and by the [`plain`] one. The test fails for a [`harm`] that is not one of the [`prices`],
//! and for a loss against one of the [`promises`].
//!
//! Those worlds are about reading a queue. The worlds of [`commits`] have words and programs of
//! their own. [`playable`] says what the test needs of both.
//!
//! | variable | effect |
//! |---|---|
//! | `AMQP_HARM_WORLDS` | `every`, or words such as `batches,stop 4.0,get`. Without it, a fixed sample |
//! | `AMQP_HARM_REPORT` | a file that gets the figures of each world, such as `/dev/stdout` |
//! | `AMQP_HARM_BEFORE`, `AMQP_HARM_AFTER` | two such files, in which to look for [`regressions`] |
//! | `AMQP_HARM_URL` | a RabbitMQ that plays the worlds of its version, in real time |
//! | `AMQP_HARM_CTL` | the `rabbitmqctl` of that node, for worlds with `policy`, `read-only` or `untyped` |
//!
//! The links are not those of the other simulations, which break at a byte that is chosen before.
//! These break in the middle of a call, and can lead to a real broker.

#![allow(clippy::unwrap_used, reason = "tests")]

mod commits;
mod families;
mod harm;
mod links;
mod node;
mod obstacle;
mod operator;
mod outcome;
mod plain;
mod playable;
mod prices;
mod process;
mod promises;
mod queue;
mod regressions;
mod report;
mod run;
mod scene;
mod second_reader;
mod selection;
mod verdict;
mod with_client;
mod words;
mod world;

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZero;
use std::sync::Mutex;
use std::thread;

use self::node::RabbitMq;
use self::playable::{Playable, Program};
use self::report::{Comparison, Report};
use self::selection::Selection;
use self::world::World;

type Result<T = (), E = Box<dyn std::error::Error + Send + Sync>> = std::result::Result<T, E>;

/// Runs on a real broker wait most of the time.
const REAL_RUNS_AT_ONCE: usize = 16;

#[test]
fn the_client_does_no_harm() {
    let selection = Selection::from_environment();
    let rabbitmq = RabbitMq::from_environment();
    let mut comparisons = compare::<World>(&selection, rabbitmq.as_ref());
    comparisons.extend(compare::<commits::World>(&selection, rabbitmq.as_ref()));
    assert!(
        !comparisons.is_empty(),
        "no world is chosen for this broker"
    );

    let report = Report(comparisons);
    if let Ok(path) = std::env::var("AMQP_HARM_REPORT") {
        std::fs::write(path, report.lines()).unwrap();
    }
    eprintln!("{}", report.summary());

    let mut complaints = report.harmed_worlds();
    if selection == Selection::Every && rabbitmq.is_none() {
        complaints.extend(report.unpaid_prices());
    }
    assert!(complaints.is_empty(), "\n{}", complaints.join("\n"));
}

fn compare<W: Playable>(selection: &Selection, rabbitmq: Option<&RabbitMq>) -> Vec<Comparison> {
    let mut worlds = selection.worlds::<W>();
    if let Some(rabbitmq) = rabbitmq {
        let version = rabbitmq.version().unwrap();
        worlds.retain(|world| version.starts_with(&format!("{}.", world.version().word())));
        worlds.retain(|world| !world.disturbs_others());
    }

    let runs_of = |world: &W| {
        let plain = world.for_plain_program();
        [(*world, Program::WithClient), (plain, Program::Plain)]
    };
    let outcomes = play_all(worlds.iter().flat_map(runs_of).collect(), rabbitmq);

    let comparisons = worlds.iter().map(|world| {
        let [client, plain] = runs_of(world).map(|run| &outcomes[&run]);
        Comparison::new(*world, client, plain)
    });
    comparisons.collect()
}

fn play_all<W: Playable>(
    runs: BTreeSet<(W, Program)>,
    rabbitmq: Option<&RabbitMq>,
) -> BTreeMap<(W, Program), W::Outcome> {
    let threads = match rabbitmq {
        Some(_) => REAL_RUNS_AT_ONCE,
        None => thread::available_parallelism().map_or(1, NonZero::get),
    };
    let waiting = Mutex::new(runs);
    let next_run = || waiting.lock().unwrap().pop_first();
    let outcomes = Mutex::new(BTreeMap::new());

    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while let Some((world, program)) = next_run() {
                    let outcome = play(world, program, rabbitmq);
                    outcomes.lock().unwrap().insert((world, program), outcome);
                }
            });
        }
    });
    outcomes.into_inner().unwrap()
}

/// Plays in real time on `rabbitmq`, or else in virtual time on a broker in memory.
fn play<W: Playable>(world: W, program: Program, rabbitmq: Option<&RabbitMq>) -> W::Outcome {
    if rabbitmq.is_none() {
        fastrand::seed(1);
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .start_paused(rabbitmq.is_none())
        .build();

    let outcome = runtime.unwrap().block_on(world.play(program, rabbitmq));
    outcome.unwrap_or_else(|error| panic!("{world} cannot be played: {error}"))
}
