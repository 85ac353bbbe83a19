//! Measures the messages that follow the first quarter of a run.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::SetOnce;

use crate::load::meter::process_cpu_ns;
use crate::load::{Failure, Snapshot};
use crate::workload::{Latency, Report};

/// The share of a run that is not measured.
const WARM_UP: f64 = 0.25;

/// A run ends after these messages or after this time, whichever comes first.
#[derive(Debug, Clone, Copy)]
pub(super) struct Length {
    pub(super) messages: u64,
    pub(super) time: Duration,
}

impl Length {
    /// How far a run has come: 0 at its start, and 1 at its end.
    fn progress(self, messages: u64, elapsed: Duration) -> f64 {
        let by_messages = messages as f64 / self.messages as f64;
        by_messages.max(elapsed.div_duration_f64(self.time))
    }
}

#[derive(Debug)]
pub(super) struct Meter {
    length: Length,
    broker_pid: u32,
    state: Mutex<State>,
    outcome: SetOnce<Result<Report, String>>,
}

#[derive(Debug, Default)]
struct State {
    first_message: Option<Instant>,
    messages: u64,
    /// `None` during the warm-up.
    measurement: Option<Measurement>,
}

#[derive(Debug)]
struct Measurement {
    start: Snapshot,
    broker_cpu_ns: Option<u64>,
    messages: u64,
    latencies_ns: Vec<u64>,
}

impl Meter {
    pub(super) fn new(length: Length, broker_pid: u32) -> Meter {
        Meter {
            length,
            broker_pid,
            state: Mutex::default(),
            outcome: SetOnce::new(),
        }
    }

    /// Counts a message that is handled or confirmed.
    pub(super) fn count(&self, latency: Option<Duration>) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if self.outcome.initialized() {
            return;
        }
        state.messages += 1;
        let first_message = *state.first_message.get_or_insert_with(Instant::now);
        let progress = self
            .length
            .progress(state.messages, first_message.elapsed());

        match &mut state.measurement {
            None if progress < WARM_UP => {}
            None => state.measurement = Some(Measurement::start(self.broker_pid)),
            Some(measurement) => {
                measurement.messages += 1;
                let latency_ns = latency.map(|latency| latency.as_nanos() as u64);
                measurement.latencies_ns.extend(latency_ns);
                if progress >= 1.0 {
                    self.end(measurement.report(self.broker_pid));
                }
            }
        }
    }

    pub(super) fn fail(&self, failure: &Failure) {
        self.end(Err(failure.to_string()));
    }

    /// Waits for the end of the run.
    pub(super) async fn report(&self) -> Result<Report, Failure> {
        Ok(self.outcome.wait().await.clone()?)
    }

    fn end(&self, outcome: Result<Report, String>) {
        // The first outcome stands.
        let _ = self.outcome.set(outcome);
    }
}

impl Measurement {
    fn start(broker_pid: u32) -> Measurement {
        Measurement {
            broker_cpu_ns: process_cpu_ns(broker_pid),
            start: Snapshot::take(),
            messages: 0,
            latencies_ns: Vec::new(),
        }
    }

    fn report(&mut self, broker_pid: u32) -> Result<Report, String> {
        let report = self.start.report(self.messages);
        let broker_times = process_cpu_ns(broker_pid).zip(self.broker_cpu_ns);
        let (now, before) = broker_times.ok_or("the broker's CPU time cannot be read")?;
        Ok(Report {
            broker_cpu_ns: Some(now - before),
            latency: Latency::of(&mut self.latencies_ns),
            ..report
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_ends_by_its_messages_or_by_its_time() {
        let length = Length {
            messages: 100,
            time: Duration::from_secs(4),
        };
        for (messages, seconds, progress) in
            [(25, 0, 0.25), (10, 1, 0.25), (100, 1, 1.0), (1, 4, 1.0)]
        {
            assert_eq!(
                length.progress(messages, Duration::from_secs(seconds)),
                progress
            );
        }
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn the_first_quarter_and_the_messages_after_the_end_do_not_count() {
        let length = Length {
            messages: 8,
            time: Duration::MAX,
        };
        let meter = Meter::new(length, std::process::id());
        for latency_ns in [90, 90, 1, 2, 3, 4, 5, 6, 90] {
            meter.count(Some(Duration::from_nanos(latency_ns)));
        }

        let report = meter.outcome.get().unwrap().clone().unwrap();
        let latency = report.latency.unwrap();
        assert_eq!((report.acked, latency.p50_ns, latency.p99_ns), (6, 4, 6));
    }
}
