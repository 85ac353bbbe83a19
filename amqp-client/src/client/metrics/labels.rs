//! Counts by queue and by exchange, for the recorder of the `metrics` crate.

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use amqp_codec::{ShortStr, short};
use rustc_hash::FxHashMap;
use tokio::time::Instant;

use super::ages::BucketKey;
use super::facade::Facade;
use super::snapshot::{Failure, PublishEnding};
use super::tally::{Subject, Tally};
use crate::mutex::Mutex;

/// So many queues, and so many exchanges, get a label of their own.
const MAX_NAMES: usize = 100;

const FURTHER_NAMES: ShortStr<'static> = short!("(other)");
pub(in crate::client) const SERVER_NAMED: ShortStr<'static> = short!("(anonymous)");
/// As in OpenTelemetry's conventions for RabbitMQ.
const DEFAULT_EXCHANGE: &str = "amq.default";

/// A recorder keeps each series after its client has ended, so the limit is for the whole process.
static ADMITTED: LazyLock<[Mutex<BTreeSet<ShortStr<'static>>>; 2]> =
    LazyLock::new(Default::default);

/// Where the events of one queue or exchange count. Is empty without a recorder.
#[derive(Clone, Default)]
pub(in crate::client) struct Label(pub(super) Option<Arc<Series>>);

pub(super) struct Series {
    pub(super) tally: Mutex<Tally>,
    facade: Facade,
}

/// The series of a client's queues, or of its exchanges.
pub(super) struct Labels {
    subject: Subject,
    by_name: Mutex<FxHashMap<ShortStr<'static>, Arc<Series>>>,
}

impl Label {
    /// Records how long the application has had a delivery before it settled or dropped it.
    #[inline]
    pub(in crate::client) fn record_processing(&self, time: Duration, failure: Option<Failure>) {
        if let Some(series) = &self.0 {
            series.facade.record_processing(time, failure);
        }
    }

    /// Follows a change in the prefetch of a subscription. Runs no code of the recorder.
    pub(in crate::client) fn add_prefetch(&self, change: i64) {
        if let Some(series) = &self.0 {
            series.tally.lock().counts.prefetch += change;
        }
    }
}

impl Series {
    #[inline(never)]
    pub(super) fn end_publish(
        &self,
        bytes: u64,
        bucket: BucketKey,
        ending: PublishEnding,
        time: Duration,
    ) {
        let mut tally = self.tally.lock();
        tally.end_publish(bytes, bucket);
        *tally.counts.metrics.published.of(ending) += 1;
        drop(tally);
        self.facade.record_publish(ending, time);
    }
}

impl Labels {
    pub(super) fn new(subject: Subject) -> Self {
        Labels {
            subject,
            by_name: Mutex::default(),
        }
    }

    #[inline(never)]
    pub(super) fn get(&self, name: &ShortStr<'static>) -> Arc<Series> {
        let known = self.by_name.lock().get(name).cloned();
        known.unwrap_or_else(|| match self.admit(name) {
            true => self.add(name),
            false => self.get(&FURTHER_NAMES),
        })
    }

    fn admit(&self, name: &ShortStr<'static>) -> bool {
        if [FURTHER_NAMES, SERVER_NAMED].contains(name) {
            return true;
        }
        let mut names = ADMITTED[self.subject as usize].lock();
        names.contains(name) || (names.len() < MAX_NAMES && names.insert(name.clone()))
    }

    fn add(&self, name: &ShortStr<'static>) -> Arc<Series> {
        let text = match name.is_empty() {
            true => DEFAULT_EXCHANGE.into(),
            false => String::from_utf8_lossy(name.as_bytes()),
        };
        // The recorder is the application's code, so its handles are made and dropped unlocked.
        let new = Arc::new(Series {
            tally: Mutex::default(),
            facade: Facade::labelled(self.subject, &text),
        });
        let mut by_name = self.by_name.lock();
        by_name.entry(name.clone()).or_insert(new.clone()).clone()
    }

    /// Passes the counters and gauges to the recorder.
    pub(super) fn report(&self) {
        let all = Vec::from_iter(self.by_name.lock().values().cloned());
        for series in all {
            let read = || series.tally.lock().read(Instant::now());
            series.facade.update(read);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clients_of_a_process_share_a_hundred_names() {
        let name = |number: usize| ShortStr::try_from(number.to_string()).unwrap();
        let [first, second] = [Subject::Queue; 2].map(Labels::new);
        (0..60).for_each(|number| drop(first.get(&name(number))));
        (30..1000).for_each(|number| drop(second.get(&name(number))));

        assert_eq!(second.by_name.lock().len(), 70 + 1);
        let late = first.get(&name(100));
        assert!(Arc::ptr_eq(&late, &first.get(&FURTHER_NAMES)));
        assert!(!Arc::ptr_eq(&late, &first.get(&name(99))));
        assert!(!Arc::ptr_eq(&late, &first.get(&SERVER_NAMED)));
    }
}
