//! Makes races between threads likely, by sleeping at some locks.
//!
//! A *site* is a line that takes a lock. `AMQP_PAUSES=SEED` chooses the sites that pause, and for
//! how long. Without that variable, nothing pauses. A function that only passes a lock on has
//! `track_caller` in this build, so that each of its callers is a site.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::panic::Location;
use std::sync::LazyLock;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::{Handle, RuntimeFlavor};

/// How many sites pause, and for how long at most.
struct Mix {
    percent: u64,
    longest: Duration,
}

const MIXES: [Mix; 3] = [
    Mix {
        percent: 30,
        longest: Duration::from_millis(3),
    },
    Mix {
        percent: 12,
        longest: Duration::from_millis(8),
    },
    Mix {
        percent: 4,
        longest: Duration::from_millis(40),
    },
];

#[expect(
    clippy::expect_used,
    reason = "a test must not pass without its pauses"
)]
static SEED: LazyLock<Option<usize>> = LazyLock::new(|| {
    let seed = std::env::var("AMQP_PAUSES").ok()?;
    Some(seed.parse().expect("AMQP_PAUSES is a number"))
});

/// How often each pausing site was reached, by its hash.
static VISITS: Mutex<BTreeMap<u64, u64>> = Mutex::new(BTreeMap::new());

pub(super) fn before_lock(site: &Location<'_>) {
    pause(site, "before");
}

/// This pause finds lost wake-ups: the thread has read the state, and does not wait yet.
pub(super) fn after_unlock(site: &Location<'_>) {
    pause(site, "after");
}

fn pause(site: &Location<'_>, side: &str) {
    let Some(time) = SEED.and_then(|seed| choose(seed, hash((seed, site, side)))) else {
        return;
    };
    match Handle::try_current() {
        Ok(runtime) if runtime.runtime_flavor() == RuntimeFlavor::CurrentThread => return,
        // tokio keeps the task that was woken last for this thread, until another displaces it.
        Ok(runtime) => drop(runtime.spawn(async {})),
        Err(_) => {}
    }
    std::thread::sleep(time);
}

/// A site pauses at its first two visits, and then less and less often. Otherwise a hot loop would
/// take all the time.
#[expect(
    clippy::arithmetic_side_effects,
    clippy::indexing_slicing,
    reason = "no divisor is zero"
)]
fn choose(seed: usize, site: u64) -> Option<Duration> {
    let mix = &MIXES[seed % MIXES.len()];
    if site % 100 >= mix.percent {
        return None;
    }

    let mut visits = VISITS.lock();
    let visit = visits.entry(site).or_default();
    *visit += 1;
    let is_due = hash((site, *visit, "due")) % *visit < 2;
    let share = (hash((site, *visit, "share")) % 1000) as f64 / 1000.0;
    is_due.then(|| mix.longest.mul_f64(share))
}

fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(value)
}
