//! The jobs, who does them, and how long they take.

use std::time::Duration;

use super::traffic::LIVE_RATE;
use crate::load::rates::{HANDLERS, Queue, Role};
use crate::side_by_side::results::{BUNNY, OURS};
use crate::side_by_side::spread::grouped;

/// A run also gets the time of so many round trips, because a start takes some.
const ROUND_TRIPS: u32 = 30;
/// What the broker adds to a round trip, roughly. It only sizes a backlog.
const BROKER_DELAY: Duration = Duration::from_millis(1);
/// The fewest messages of a run, however short.
const MIN_MESSAGES: u64 = 40;
const PEER_PREFETCHES: [u16; 3] = [10, 250, 1_000];
/// The channels of a publisher that has several.
pub(super) const CHANNELS: u16 = 4;

#[derive(Debug, Clone, Copy)]
pub(super) struct Job {
    pub(super) name: &'static str,
    pub(super) role: Role,
    pub(super) queue: Queue,
    pub(super) source: Source,
    /// What the relay adds. With zero there is no relay.
    pub(super) round_trip: Duration,
    /// The mean time of a call of the handler.
    pub(super) call: Duration,
    /// What the slow disk adds to each commit.
    pub(super) commit: Duration,
    /// The time of a run without [`ROUND_TRIPS`].
    base_time: Duration,
    /// The messages a second for which a run is sized. A faster program ends before its time.
    sized_for: u32,
}

/// Where the messages of a job come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    /// They are in the queue before the program starts.
    Backlog,
    /// They are published at a steady rate.
    Live,
    /// A requester sends them.
    Requests,
    /// The program publishes them.
    Program,
}

pub(super) const LOOPBACK: Job = Job {
    name: "worker, loopback",
    role: Role::Worker,
    queue: Queue::Quorum,
    source: Source::Backlog,
    round_trip: Duration::ZERO,
    call: Duration::ZERO,
    commit: Duration::ZERO,
    base_time: Duration::from_millis(1_500),
    sized_for: 30_000,
};
pub(super) const AWAY_1_MS: Job = LOOPBACK.away("worker, 1 ms away", 1);
pub(super) const AWAY_20_MS: Job = LOOPBACK.away("worker, 20 ms away", 20);
pub(super) const CALLS: Job = Job {
    name: "worker, calls of 1 ms",
    call: Duration::from_millis(1),
    sized_for: 10_000,
    ..AWAY_1_MS
};
pub(super) const LIVE: Job = Job {
    name: "worker, live traffic",
    source: Source::Live,
    base_time: Duration::from_secs(2),
    sized_for: LIVE_RATE,
    ..LOOPBACK
};
pub(super) const SERVER: Job = Job {
    name: "server",
    role: Role::Server,
    queue: Queue::Classic,
    source: Source::Requests,
    ..AWAY_1_MS
};
const QUICK_DISK: Job = Job {
    name: "publishing, quick disk",
    role: Role::Publisher,
    source: Source::Program,
    sized_for: 100_000,
    ..LOOPBACK
};
pub(super) const SLOW_COMMITS: Job = Job {
    name: "publishing, commits of 5 ms",
    commit: Duration::from_millis(5),
    ..QUICK_DISK
};

pub(super) const JOBS: [Job; 11] = [
    LOOPBACK,
    AWAY_1_MS,
    AWAY_20_MS,
    LOOPBACK.away("worker, 100 ms away", 100),
    CALLS,
    Job {
        name: "worker, with a result",
        role: Role::WorkerWithResults,
        sized_for: 15_000,
        ..AWAY_1_MS
    },
    Job {
        name: "worker, classic queue",
        queue: Queue::Classic,
        ..LOOPBACK
    },
    LIVE,
    SERVER,
    QUICK_DISK,
    SLOW_COMMITS,
];

impl Job {
    const fn away(self, name: &'static str, round_trip_ms: u64) -> Job {
        Job {
            name,
            round_trip: Duration::from_millis(round_trip_ms),
            ..self
        }
    }

    pub(super) fn contestants(&self) -> Vec<Contestant> {
        let peers = [Library::Bunny, Library::Lapin];
        let mut contestants = vec![Contestant::DEFAULTS];
        if self.role == Role::Publisher {
            contestants.push(Contestant::SEVERAL_CHANNELS);
            for peer in peers {
                contestants.push(Contestant(peer, Setting::Defaults));
                contestants.push(Contestant(peer, Setting::Channels(CHANNELS)));
            }
        } else {
            contestants.push(Contestant::SMALL_PREFETCH);
            for peer in peers {
                let with = |prefetch| Contestant(peer, Setting::Prefetch(prefetch));
                contestants.extend(PEER_PREFETCHES.map(with));
            }
        }
        contestants
    }

    /// The longest time of a run.
    pub(super) fn time(&self) -> Duration {
        self.base_time + self.round_trip * ROUND_TRIPS
    }

    /// The most messages of a run of this time. A backlog takes time to publish, so a contestant
    /// gets no more than its prefetch lets it take.
    pub(super) fn messages(&self, contestant: Contestant, time: Duration) -> u64 {
        let mut messages = f64::from(self.sized_for) * time.as_secs_f64();
        if self.source == Source::Backlog {
            let prefetch = match contestant.1 {
                Setting::Prefetch(prefetch) => prefetch,
                Setting::Defaults | Setting::Channels(_) => PEER_PREFETCHES[2],
            };
            let round_trips = time.div_duration_f64(self.round_trip + BROKER_DELAY);
            messages = messages.min(f64::from(prefetch) * round_trips);
        }
        (messages as u64).max(MIN_MESSAGES)
    }
}

/// A client with one setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Contestant(Library, Setting);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Library {
    Ours,
    Bunny,
    Lapin,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Setting {
    Defaults,
    Prefetch(u16),
    Channels(u16),
}

impl Contestant {
    pub(super) const DEFAULTS: Self = Self(Library::Ours, Setting::Defaults);
    /// One message for each handler.
    pub(super) const SMALL_PREFETCH: Self = Self(Library::Ours, Setting::Prefetch(HANDLERS as u16));
    pub(super) const SEVERAL_CHANNELS: Self = Self(Library::Ours, Setting::Channels(CHANNELS));
    /// bunny-rs with the prefetch of its README.
    pub(super) const USUAL_PEER: Self = Self(Library::Bunny, Setting::Prefetch(250));

    pub(super) fn name(self) -> String {
        let library = match self.0 {
            Library::Ours => OURS,
            Library::Bunny => BUNNY,
            Library::Lapin => "lapin",
        };
        match self.1 {
            Setting::Defaults => library.into(),
            Setting::Prefetch(count) => format!("{library}, prefetch {}", grouped(count.into())),
            Setting::Channels(count) => format!("{library}, {count} channels"),
        }
    }

    pub(super) fn program(self) -> &'static str {
        match self.0 {
            Library::Ours => "rates-client",
            Library::Bunny => "rates-bunny",
            Library::Lapin => "rates-lapin",
        }
    }

    /// The argument that gives its program the setting.
    pub(super) fn argument(self) -> Option<String> {
        match self.1 {
            Setting::Defaults => None,
            Setting::Prefetch(count) => Some(format!("--prefetch={count}")),
            Setting::Channels(count) => Some(format!("--channels={count}")),
        }
    }

    /// Whether the texts of `--by` select it. The others are compared with our defaults, which
    /// therefore always take part.
    pub(super) fn is_selected(self, texts: &[String]) -> bool {
        let name = self.name();
        self == Self::DEFAULTS || texts.is_empty() || texts.iter().any(|text| name.contains(text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backlog_is_what_the_prefetch_lets_a_contestant_take() {
        let job = LOOPBACK.away("", 124);
        for (job, contestant, millis, messages) in [
            (job, Contestant::SMALL_PREFETCH, 2_000, 160),
            (job, Contestant::DEFAULTS, 2_000, 16_000),
            (job, Contestant::SMALL_PREFETCH, 125, MIN_MESSAGES),
            (LOOPBACK, Contestant::USUAL_PEER, 2_000, 60_000),
            (SERVER, Contestant::SMALL_PREFETCH, 2_000, 60_000),
        ] {
            assert_eq!(
                job.messages(contestant, Duration::from_millis(millis)),
                messages
            );
        }
    }

    #[test]
    fn a_filter_keeps_our_defaults_and_each_name_with_one_of_its_texts() {
        let texts = ["lapin, prefetch 10".into(), "bunny-rs, prefetch 1,".into()];
        let mut contestants = LOOPBACK.contestants();
        contestants.retain(|contestant| contestant.is_selected(&texts));
        let names: Vec<_> = contestants.into_iter().map(Contestant::name).collect();
        assert_eq!(
            names,
            [OURS, "bunny-rs, prefetch 1,000", "lapin, prefetch 10"]
        );
    }
}
