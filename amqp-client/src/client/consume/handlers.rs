//! What a worker tells its subscription, so that the prefetch can follow the work.

use tokio::time::Instant;

use super::state::reserve::{Obstacle, Work};
use crate::mutex::Mutex;

/// The handlers of a worker or server that has no prefetch of the program's.
#[derive(Debug)]
pub(in crate::client) struct Handlers {
    pub(super) count: u16,
    /// What the worker's own options have against a reserve.
    pub(super) obstacle: Option<Obstacle>,
    meter: Mutex<Meter>,
}

#[derive(Debug)]
struct Meter {
    /// Results that wait can occupy more handlers than there are.
    occupied: u32,
    /// The time up to which `work` is complete.
    since: Instant,
    work: Work,
}

#[derive(Debug, Clone, Copy)]
pub(in crate::client) enum Occupancy {
    Taken,
    /// The delivery goes on without its handler.
    Freed,
    Finished,
}

impl Handlers {
    pub(in crate::client) fn new(count: u16, obstacle: Option<Obstacle>) -> Self {
        let meter = Meter {
            occupied: 0,
            since: Instant::now(),
            work: Work::default(),
        };
        Handlers {
            count,
            obstacle,
            meter: Mutex::new(meter),
        }
    }

    pub(in crate::client) fn note(&self, change: Occupancy) {
        self.with_meter(|meter| match change {
            Occupancy::Taken => meter.occupied += 1,
            Occupancy::Freed => meter.occupied -= 1,
            Occupancy::Finished => {
                meter.occupied -= 1;
                meter.work.finished += 1;
            }
        });
    }

    /// Returns the work since the last call, including the time of the calls that still run.
    pub(super) fn take_work(&self) -> Work {
        self.with_meter(|meter| std::mem::take(&mut meter.work))
    }

    fn with_meter<T>(&self, act: impl FnOnce(&mut Meter) -> T) -> T {
        let now = Instant::now();
        let mut meter = self.meter.lock();
        let busy = (now - meter.since) * meter.occupied.min(self.count.into());
        meter.work.busy += busy;
        meter.since = meter.since.max(now);
        act(&mut meter)
    }
}
