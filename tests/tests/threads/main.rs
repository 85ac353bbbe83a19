//! Looks for races between threads. Each seed generates a short *life* of a `Client` on three
//! threads, and checks its promises against the in-memory broker.
//!
//! A life has a [`plan`]: a few [`actors`] that use the client, [`faults`], and an [`ending`]. It
//! runs in a process of its own, which its first panic ends. The seed chooses the program and, in a
//! build with `--cfg amqp_pauses`, the locks that pause. The system chooses the schedule.
#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "tests")]

mod actors;
mod ending;
mod faults;
mod life;
mod network;
mod plan;
mod watchdog;
mod world;

use std::collections::BTreeMap;
use std::env;
use std::ops::Range;
use std::process::{Command, Output};
use std::sync::Mutex;
use std::thread;

use world::REACHED;

/// Tells a process to play this seed. The client takes its pauses from the same variable.
const SEED_OF_PROCESS: &str = "AMQP_PAUSES";

const DEFAULT_SEEDS: Range<u64> = 0..700;

/// How often `AMQP_THREADS_SEED` is played, because a race does not show each time.
const REPEATS: usize = 200;

/// The cases that the default seeds must reach, each in at least so many lives.
const CASES: [(&str, usize); 6] = [
    ("a reserve", 20),
    ("a renewed token", 20),
    ("an expired token", 3),
    ("a refused channel", 20),
    ("a deleted queue that came back", 20),
    ("a reconnect", 40),
];

/// A life sleeps most of the time.
const LIVES_AT_ONCE: usize = 8;

const MAX_FAILURES: usize = 5;

#[derive(Default)]
struct Results {
    played: usize,
    failures: Vec<String>,
    reached: BTreeMap<String, usize>,
}

#[test]
fn lives_keep_their_promises() {
    let results = play_all(seeds());
    let pauses = if cfg!(amqp_pauses) { "with" } else { "without" };
    println!("{} lives {pauses} pauses", results.played);
    println!("{:#?}", results.reached);

    assert!(
        results.failures.is_empty(),
        "{}",
        results.failures.join("\n")
    );
    if results.played >= DEFAULT_SEEDS.count() {
        for (case, least) in CASES {
            let lives = results.reached.get(case).copied().unwrap_or(0);
            assert!(lives >= least, "only {lives} lives had {case}");
        }
    }
}

#[test]
#[ignore = "started by lives_keep_their_promises"]
fn one_life() {
    life::play(env::var(SEED_OF_PROCESS).unwrap().parse().unwrap());
}

fn seeds() -> Vec<u64> {
    if let Ok(seed) = env::var("AMQP_THREADS_SEED") {
        return vec![seed.parse().expect("a seed is a number"); REPEATS];
    }
    let Ok(range) = env::var("AMQP_THREADS_SEEDS") else {
        return DEFAULT_SEEDS.collect();
    };
    let (start, end) = range.split_once("..").expect("seeds look like 0..700");
    let seeds: Vec<_> = (start.parse().unwrap()..end.parse().unwrap()).collect();
    assert!(!seeds.is_empty(), "{range} has no seed");
    seeds
}

fn play_all(seeds: Vec<u64>) -> Results {
    let seeds = Mutex::new(seeds.into_iter());
    let results = Mutex::new(Results::default());
    let next_seed = || match results.lock().unwrap().failures.len() {
        ..MAX_FAILURES => seeds.lock().unwrap().next(),
        _ => None,
    };
    thread::scope(|scope| {
        for _ in 0..LIVES_AT_ONCE {
            scope.spawn(|| {
                while let Some(seed) = next_seed() {
                    let output = play_in_a_process(seed);
                    results.lock().unwrap().add(seed, &output);
                }
            });
        }
    });
    results.into_inner().unwrap()
}

fn play_in_a_process(seed: u64) -> Output {
    Command::new(env::current_exe().unwrap())
        .args(["--exact", "one_life", "--ignored", "--nocapture", "--quiet"])
        .env(SEED_OF_PROCESS, seed.to_string())
        .output()
        .unwrap()
}

impl Results {
    fn add(&mut self, seed: u64, output: &Output) {
        self.played += 1;
        let text = String::from_utf8_lossy(&output.stdout);
        for case in text.lines().filter_map(|line| line.strip_prefix(REACHED)) {
            *self.reached.entry(case.to_owned()).or_default() += 1;
        }
        if !output.status.success() || !text.contains("1 passed") {
            self.failures.push(format!(
                "seed {seed} failed. To repeat it: AMQP_THREADS_SEED={seed} scripts/test threads\n{}",
                String::from_utf8_lossy(&output.stderr)
            ));
        }
    }
}
