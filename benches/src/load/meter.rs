//! Measures a load: resources between the warm-up and the last message, and the latency of a sample of the messages.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};
use std::{fs, iter};

use cpu_time::ProcessTime;
use stats_alloc::INSTRUMENTED_SYSTEM;
use tokio::sync::Notify;

use super::{Failure, Options};
use crate::workload::{Latency, Report};

/// The most messages whose latency is taken. Reading the clock for all would cost a fast client several percent.
const SAMPLES: u64 = 4_096;
/// The unit of the times in `/proc/PID/stat`.
const TICK_NS: u64 = 10_000_000;

/// What a load tells of its progress. Messages are numbered from 0, the warm-up included.
#[derive(Debug)]
pub struct Meter {
    options: &'static Options,
    /// With the broker's processor time.
    start: OnceLock<(Snapshot, Option<u64>)>,
    report: OnceLock<Report>,
    failure: OnceLock<String>,
    ended: Notify,
    handled: AtomicU64,
    origin: Instant,
    /// Odd, so that the samples do not keep to one place in a batch.
    stride: u64,
    /// When a message began and when it ended, in nanoseconds since `origin`. 0 is never.
    samples: Vec<[AtomicU64; 2]>,
}

impl Meter {
    pub(super) fn new(options: &'static Options) -> Meter {
        Meter {
            options,
            start: OnceLock::new(),
            report: OnceLock::new(),
            failure: OnceLock::new(),
            ended: Notify::new(),
            handled: AtomicU64::new(0),
            origin: Instant::now(),
            stride: options.count.div_ceil(SAMPLES) | 1,
            samples: (0..SAMPLES).map(|_| Default::default()).collect(),
        }
    }

    /// The numbers of the warm-up, then those that are measured. A load finishes the first before it asks for more.
    pub fn phases(&self) -> impl Iterator<Item = Range<u64>> {
        let (warm_up, total) = (self.options.warm_up, self.options.total());
        let measured = iter::once_with(move || {
            self.start();
            warm_up..total
        });
        let end = iter::from_fn(|| {
            self.stop();
            None
        });
        iter::once(0..warm_up).chain(measured).chain(end)
    }

    /// The message of this number is about to be published.
    pub fn begin(&self, number: u64) {
        self.stamp(number, 0);
    }

    /// The message of this number has its outcome.
    pub fn end(&self, number: u64) {
        self.stamp(number, 1);
    }

    /// Counts a delivery, in place of `phases`. Returns whether it was the last one.
    ///
    /// The latency of a delivery begins with the one whose ack makes room for it within the prefetch limit.
    pub fn handled(&self) -> bool {
        let number = self.handled.fetch_add(1, Relaxed);
        self.end(number);
        if self.options.ack_every == 1 {
            self.begin(number + self.options.window as u64);
        }
        if number == self.options.warm_up {
            self.start();
        }
        let is_last = number + 1 == self.options.total();
        if is_last {
            self.stop();
        }
        is_last
    }

    /// Fails the load, from where no error can be returned.
    pub fn fail(&self, failure: impl Display) {
        self.failure.get_or_init(|| failure.to_string());
        self.ended.notify_one();
    }

    /// Waits for the last delivery, or for a failure.
    pub async fn ended(&self) {
        self.ended.notified().await;
    }

    /// Returns only if a consumer gets no delivery for `--stall-seconds`.
    pub(super) async fn stalled(&self) -> Failure {
        let mut before: Option<u64> = None;
        while let Some(seconds) = self.options.stall_seconds {
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            let handled: u64 = self.handled.load(Relaxed);
            if before.replace(handled) == Some(handled) && handled < self.options.total() {
                return format!("stalled after {handled} deliveries").into();
            }
        }
        std::future::pending().await
    }

    pub(super) fn report(&self) -> Result<Report, Failure> {
        if let Some(failure) = self.failure.get() {
            return Err(failure.as_str().into());
        }
        let mut report = *self.report.get().ok_or("the load ended early")?;
        let times =
            (self.samples.iter()).map(|[begin, end]| (begin.load(Relaxed), end.load(Relaxed)));
        let times = times.filter(|(begin, end)| *begin != 0 && *end != 0);
        let mut times: Vec<_> = times
            .map(|(begin, end)| end.saturating_sub(begin))
            .collect();
        report.latency = Latency::of(&mut times);
        Ok(report)
    }

    fn stamp(&self, number: u64, which: usize) {
        if let Some(number) = number.checked_sub(self.options.warm_up)
            && number.is_multiple_of(self.stride)
            && let Some(sample) = self.samples.get((number / self.stride) as usize)
        {
            sample[which].store(self.origin.elapsed().as_nanos() as u64, Relaxed);
        }
    }

    fn start(&self) -> &(Snapshot, Option<u64>) {
        self.start.get_or_init(|| {
            let broker = self.broker_cpu_ns();
            // A whole life has its own snapshot, and would pay for counting the sleeps here.
            match self.options.whole_life {
                true => (Snapshot::with(None), broker),
                false => (Snapshot::take(), broker),
            }
        })
    }

    fn stop(&self) {
        let (start, broker) = self.start();
        self.report.get_or_init(|| {
            let mut report = start.report(self.options.count);
            report.broker_cpu_ns =
                (self.broker_cpu_ns().zip(*broker)).map(|(now, then)| now - then);
            report
        });
        self.ended.notify_one();
    }

    fn broker_cpu_ns(&self) -> Option<u64> {
        let pid = self.options.broker_pid?;
        let time = process_cpu_ns(pid);
        if time.is_none() {
            self.fail(format!("no processor time in /proc/{pid}/stat"));
        }
        time
    }
}

/// The processor time that a process has used so far.
pub(super) fn process_cpu_ns(pid: u32) -> Option<u64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    Some(ticks(&stat)? * TICK_NS)
}

/// The time of a process in user mode and in the kernel: fields 14 and 15. The name before them may have spaces.
fn ticks(stat: &str) -> Option<u64> {
    let mut fields = stat.rsplit_once(") ")?.1.split(' ').skip(11);
    let mut next = || fields.next()?.parse::<u64>().ok();
    Some(next()? + next()?)
}

/// The resources that the process had used at one moment.
#[derive(Debug)]
pub struct Snapshot {
    sleeps: Option<Sleeps>,
    allocations: u64,
    cpu: ProcessTime,
    wall: Instant,
}

impl Snapshot {
    /// This moment.
    pub fn take() -> Snapshot {
        Snapshot::with(Sleeps::read())
    }

    fn with(sleeps: Option<Sleeps>) -> Snapshot {
        Snapshot {
            sleeps,
            allocations: allocations(),
            cpu: ProcessTime::now(),
            wall: Instant::now(),
        }
    }

    /// The resources used since then.
    pub fn report(&self, done: u64) -> Report {
        Report {
            acked: done,
            allocations: allocations() - self.allocations,
            cpu: self.cpu.elapsed(),
            wall: self.wall.elapsed(),
            peak_memory: peak_memory().unwrap_or_default(),
            sleeps: self.sleeps.as_ref().and_then(Sleeps::since),
            ..Report::default()
        }
    }
}

/// The voluntary context switches of each thread. Linux shows none of a thread that has ended.
#[derive(Debug)]
struct Sleeps(BTreeMap<PathBuf, u64>);

impl Sleeps {
    fn read() -> Option<Sleeps> {
        let threads = fs::read_dir("/proc/self/task").ok()?.flatten();
        let counts = threads.filter_map(|thread| {
            let status: String = fs::read_to_string(thread.path().join("status")).ok()?;
            Some((thread.path(), field(&status, "voluntary_ctxt_switches:")?))
        });
        Some(Sleeps(counts.collect()))
    }

    /// How many have been added since these were read.
    fn since(&self) -> Option<u64> {
        let added = Sleeps::read()?.0.into_iter().map(|(thread, now)| {
            now.saturating_sub(self.0.get(&thread).copied().unwrap_or_default())
        });
        Some(added.sum())
    }
}

/// Zero, unless the program has stats_alloc for its allocator.
fn allocations() -> u64 {
    let stats = INSTRUMENTED_SYSTEM.stats();
    (stats.allocations + stats.reallocations) as u64
}

/// The most bytes that were resident so far, as Linux says.
fn peak_memory() -> Option<u64> {
    let text = fs::read_to_string("/proc/self/status").ok()?;
    Some(field(&text, "VmHWM:")? * 1024)
}

/// The number behind `name` in a file `status` of `/proc`.
fn field(status: &str, name: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    fn the_sleeps_of_other_threads_count() {
        let start = Snapshot::take();
        let sleeper = thread::spawn(move || {
            (0..200).for_each(|_| thread::sleep(Duration::from_micros(200)));
            thread::spawn(move || start.report(1)).join().unwrap()
        });
        assert!(sleeper.join().unwrap().sleeps.unwrap() >= 100);
    }

    #[test]
    fn the_time_of_a_process_is_that_of_both_modes() {
        let stat = "7 (a) b) S 1 7 7 0 -1 4194304 90 1 2 3 400 20 5 6 20 0 1";
        assert_eq!(super::ticks(stat), Some(420));
        assert_eq!(super::ticks("7 (a) S 1"), None);
    }
}
