//! How long confirms took.

use std::collections::BTreeMap;
use std::time::Duration;

use amqp_codec::observer::Publish;

use super::finding::{Finding, Moment, millis};
use crate::Described;

#[derive(Debug, Default)]
pub(super) struct ConfirmTimes {
    /// The times are rounded down to three digits, so there are at most 900 for each power of ten.
    counts: BTreeMap<Duration, u64>,
    slowest: Option<(Moment, Publish)>,
}

impl ConfirmTimes {
    pub(super) fn add(&mut self, moment: Moment, publish: &Publish) {
        let time: Duration = moment.age(&publish.message);
        let micros: u64 = time.as_micros().try_into().unwrap_or(u64::MAX);
        let step: u64 = 10_u64.pow(micros.max(100).ilog10() - 2);
        *self
            .counts
            .entry(Duration::from_micros(micros - micros % step))
            .or_default() += 1;
        if Some(time) > self.max() {
            self.slowest = Some((moment, publish.clone()));
        }
    }

    pub(super) fn slowest(&self) -> Option<Finding> {
        let (moment, publish) = self.slowest.as_ref()?;
        Some(moment.publish("slowest-confirm", publish))
    }

    pub(super) fn describe(&self) -> Described {
        Described::named("confirms")
            .with("total", self.total())
            .with("min_ms", self.percentile(0).map(millis))
            .with("median_ms", self.percentile(50).map(millis))
            .with("p99_ms", self.percentile(99).map(millis))
            .with("max_ms", self.max().map(millis))
    }

    fn total(&self) -> u64 {
        self.counts.values().sum()
    }

    fn max(&self) -> Option<Duration> {
        let (moment, publish) = self.slowest.as_ref()?;
        Some(moment.age(&publish.message))
    }

    fn percentile(&self, percent: u64) -> Option<Duration> {
        let rank: u64 = (self.total() * percent).div_ceil(100);
        let mut seen: u64 = 0;
        self.counts.iter().find_map(|(time, count)| {
            seen += count;
            (seen >= rank).then_some(*time)
        })
    }
}
