//! Runs seeds on a few threads. A failing seed runs again, with its trace.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::ops::Range;
use std::panic;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Once, mpsc};
use std::time::Duration;

use tokio::runtime::{Builder, Handle};

use super::journal::{Journal, Report};

/// The limit for one simulation in virtual time. Each call has a deadline of seconds.
const LIMIT: Duration = Duration::from_secs(3600);

/// The time after the last call, in which connections close in the background.
const AFTERMATH: Duration = Duration::from_secs(120);

/// The limit for one seed in real time. It takes milliseconds, unless there is a deadlock.
const PATIENCE: Duration = Duration::from_secs(60);

/// The number of failures to report.
const FAILURES: usize = 5;

/// The number of lines of a trace to show.
const LINES: usize = 80;

/// The results of many seeds.
#[derive(Debug, Default)]
pub(crate) struct Summary {
    pub(crate) seeds: u64,
    pub(crate) events: u64,
    /// The events that occurred, and in how many seeds.
    pub(crate) seen: BTreeMap<&'static str, u64>,
}

/// A kind of simulation.
#[derive(Clone, Copy)]
pub(crate) struct Simulation {
    /// A part of the name of its test.
    pub(crate) filter: &'static str,
    /// Simulates one seed. If told to record, the report has the trace in words.
    pub(crate) simulate: fn(u64, bool) -> Report,
}

/// Runs `work` in virtual time. Calls that do not end, tasks that are left and panics are failures.
pub(crate) fn play<F>(seed: u64, record: bool, work: impl FnOnce(Arc<Journal>) -> F) -> Arc<Journal>
where
    F: Future<Output = ()> + Send + 'static,
{
    // The client and the broker draw from the generator of their thread.
    fastrand::seed(seed);
    catch_panics();
    PANICS.with_borrow_mut(|panics| *panics = Some(Vec::new()));
    let runtime = Builder::new_current_thread()
        .enable_all()
        .start_paused(true)
        .build()
        .unwrap();
    let journal = runtime.block_on(async {
        let journal = Journal::new(seed, record);
        let work = tokio::spawn(work(journal.clone()));
        if tokio::time::timeout(LIMIT, work).await.is_err() {
            let waiting = journal.waiting().join("\n    ");
            journal.fault(format_args!(
                "after {LIMIT:?} there are calls that have not ended:\n    {waiting}"
            ));
        } else {
            tokio::time::sleep(AFTERMATH).await;
            let tasks = Handle::current().metrics().num_alive_tasks();
            if tasks > 0 {
                journal.fault(format_args!("{tasks} tasks are left when all is done"));
            }
        }
        journal
    });
    // Drops the remaining tasks, which may panic too.
    drop(runtime);
    let panics = PANICS.with_borrow_mut(Option::take).unwrap_or_default();
    for panic in panics {
        journal.fault(format_args!("{panic}"));
    }
    journal
}

thread_local! {
    /// The panics on this thread while it simulates.
    static PANICS: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
}

/// tokio catches panics of tasks. Here they are failures.
fn catch_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let usual = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            let simulating = PANICS.with_borrow_mut(|panics| match panics {
                Some(panics) => {
                    panics.push(info.to_string());
                    true
                }
                None => false,
            });
            if !simulating {
                usual(info);
            }
        }));
    });
}

/// Simulates all of these seeds.
///
/// # Panics
/// Some seeds fail. The message has the failures, the commands that replay them, and the trace of the first.
pub(crate) fn run(Simulation { filter, simulate }: Simulation, seeds: Range<u64>) -> Summary {
    let next = AtomicU64::new(seeds.start);
    let (results, reports) = mpsc::channel();
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let mut summary = Summary::default();
    let mut failures: BTreeMap<u64, Vec<String>> = BTreeMap::new();
    let mut running: BTreeMap<usize, u64> = BTreeMap::new();
    // The threads are not scoped, so that one that hangs does not keep the others from reporting.
    let next = Arc::new(next);
    for thread in 0..threads {
        let (results, next, end) = (results.clone(), next.clone(), seeds.end);
        std::thread::spawn(move || {
            loop {
                let seed = next.fetch_add(1, Ordering::Relaxed);
                if seed >= end || results.send((thread, seed, None)).is_err() {
                    break;
                }
                let report = simulate(seed, false);
                if results.send((thread, seed, Some(report))).is_err() {
                    break;
                }
            }
        });
    }
    drop(results);
    loop {
        match reports.recv_timeout(PATIENCE) {
            Ok((thread, seed, None)) => {
                running.insert(thread, seed);
            }
            Ok((thread, seed, Some(report))) => {
                running.remove(&thread);
                summary.seeds += 1;
                summary.events += report.events;
                for what in report.seen.keys() {
                    *summary.seen.entry(what).or_default() += 1;
                }
                if !report.faults.is_empty() {
                    failures.insert(seed, report.faults);
                    if failures.len() >= FAILURES {
                        next.store(seeds.end, Ordering::Relaxed);
                    }
                }
            }
            Err(mpsc::RecvTimeoutError::Disconnected) => break,
            Err(mpsc::RecvTimeoutError::Timeout) => {
                for seed in running.values() {
                    let hung = format!(
                        "it has not ended after {PATIENCE:?} of real time: somebody waits for a lock, or goes round in \
                         circles"
                    );
                    failures.entry(*seed).or_default().push(hung);
                }
                // Replaying such a seed would hang too.
                panic!("{}", describe(filter, &seeds, &summary, &failures, None));
            }
        }
    }
    if let Some(first) = failures.keys().next() {
        let again = simulate(*first, true);
        panic!(
            "{}",
            describe(filter, &seeds, &summary, &failures, Some(&again))
        );
    }
    summary
}

/// The failures, and how to reproduce them.
fn describe(
    filter: &str,
    seeds: &Range<u64>,
    summary: &Summary,
    failures: &BTreeMap<u64, Vec<String>>,
    again: Option<&Report>,
) -> String {
    let mut text = format!(
        "{} of {} seeds of {seeds:?} failed\n",
        failures.len(),
        summary.seeds
    );
    for (seed, faults) in failures {
        let _ = writeln!(
            text,
            "\nseed {seed}: AMQP_SIM_SEED={seed} cargo test -p amqp-simulation {filter} -- --nocapture"
        );
        for fault in faults.iter().take(5) {
            let _ = writeln!(text, "    {fault}");
        }
        if faults.len() > 5 {
            let _ = writeln!(text, "    and {} more", faults.len() - 5);
        }
    }
    let Some(again) = again else { return text };
    let first = again.lines.iter().position(|line| line.contains("FAULT"));
    let until = first.map_or(again.lines.len(), |first| first + 1);
    let from = until.saturating_sub(LINES);
    let _ = writeln!(text, "\nthe first, up to its first fault:");
    for line in again.lines.iter().take(1).chain(&again.lines[from..until]) {
        let _ = writeln!(text, "{line}");
    }
    text
}
