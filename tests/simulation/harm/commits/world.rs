//! A world of commits, which of them exist, and what their words mean.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use super::outcome::Outcome;
use super::words::{Event, Interface, Kind, Route, Size, Stated, Target};
use super::{promises, run};
use crate::Result;
use crate::families::vary;
use crate::harm::Harm;
use crate::node::RabbitMq;
use crate::playable::{Playable, Program};
use crate::prices::Worlds;
use crate::words::Version;

/// The commits are numbered from 0.
pub(super) const COMMITS: u32 = 16;
/// This commit has the bad header, is late, or is the first to miss the target.
pub(super) const MARKED: u32 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct World {
    pub(super) version: Version,
    pub(super) kind: Kind,
    pub(super) target: Target,
    pub(super) route: Route,
    pub(super) stated: Stated,
    pub(super) interface: Interface,
    pub(super) size: Size,
    pub(super) event: Event,
}

impl World {
    pub(super) fn messages_per_commit(self) -> u32 {
        match self.size {
            Size::Single => 1,
            Size::Several => 3,
        }
    }

    pub(super) fn prefetch(self) -> u16 {
        // So many faults would take a longer prefetch over the delivery limit.
        if self.is_interrupted() { 1 } else { 4 }
    }

    /// For how long after the start the target can be full or missing. Where it stays so, the run
    /// ends at that time.
    pub(super) fn outage(self) -> Duration {
        Duration::from_secs(match self.target {
            Target::Healthy => 0,
            Target::FullBriefly | Target::Replaced => 12,
            Target::FullLong => 45,
            Target::Full | Target::Deleted => 70,
        })
    }

    pub(super) fn outage_ends(self) -> bool {
        !matches!(self.target, Target::Full | Target::Deleted)
    }

    pub(super) fn gets_full(self) -> bool {
        use Target::{Full, FullBriefly, FullLong};
        matches!(self.target, FullBriefly | FullLong | Full)
    }

    pub(super) fn goes_missing(self) -> bool {
        matches!(self.target, Target::Replaced | Target::Deleted)
    }

    /// Whether no program can make this commit.
    pub(super) fn is_refused(self, commit: u32) -> bool {
        self.event == Event::BadHeader && commit == MARKED
    }

    /// Whether connections end in the middle of commits, again and again.
    pub(crate) fn is_interrupted(self) -> bool {
        matches!(self.event, Event::Cuts | Event::Crashes)
    }

    /// Whether a subscription loses its channel again and again: to cuts, or to refused commits.
    pub(crate) fn keeps_losing_consumer(self) -> bool {
        let is_refused = self.kind == Kind::Classic && self.gets_full() && !self.gets_confirms();
        self.interface == Interface::ConsumeTx && (self.event == Event::Cuts || is_refused)
    }

    pub(super) fn states_queues(self) -> bool {
        matches!(self.stated, Stated::All | Stated::Passive | Stated::Untyped)
    }

    /// Whether the client knows the type of the target, from its topology or from the broker.
    pub(super) fn knows_type(self) -> bool {
        self.states_queues() || self.asks_by_name()
    }

    /// Whether only the routing key tells the client which queue to ask about.
    fn asks_by_name(self) -> bool {
        (self.route, self.stated) == (Route::ByName, Stated::Nothing)
            && (self.interface, self.size) == (Interface::Transaction, Size::Several)
    }

    /// Whether the guide says that `Client` uses confirms in place of the broker's transaction.
    pub(crate) fn gets_confirms(self) -> bool {
        if self.knows_type() {
            self.kind == Kind::Quorum
        } else {
            self.interface == Interface::ConsumeTx || self.size == Size::Single
        }
    }

    /// Leaves out what cannot be, and what would show nothing new.
    fn makes_sense(self) -> bool {
        let is_healthy = self.target == Target::Healthy;
        let route_fits = match self.route {
            Route::ByName if self.asks_by_name() => true,
            Route::ByName => self.stated != Stated::Exchange && self.event == Event::Calm,
            Route::Direct => true,
            // The broker tells nobody that one of several queues is missing.
            Route::Fanout => self.gets_full(),
            Route::Split => self.size == Size::Several,
        };
        let event_fits = match self.event {
            Event::Calm => true,
            _ if self.stated == Stated::Nothing && !self.asks_by_name() => false,
            Event::BadHeader | Event::Cuts | Event::Crashes | Event::EarlyCuts => is_healthy,
            Event::Timeout => {
                let is_brief = matches!(self.target, Target::FullBriefly | Target::Replaced);
                self.interface == Interface::ConsumeTx && (is_healthy || is_brief)
            }
        };
        route_fits && event_fits && !(self.kind == Kind::Stream && self.gets_full())
    }
}

impl Playable for World {
    type Outcome = Outcome;

    fn every() -> BTreeSet<Self> {
        let mut worlds = vec![Self {
            version: Version::V4_3,
            kind: Kind::Quorum,
            target: Target::Healthy,
            route: Route::Direct,
            stated: Stated::All,
            interface: Interface::Transaction,
            size: Size::Single,
            event: Event::Calm,
        }];
        vary(&mut worlds, Version::ALL, |world| &mut world.version);
        vary(&mut worlds, Kind::ALL, |world| &mut world.kind);
        vary(&mut worlds, Target::ALL, |world| &mut world.target);
        vary(&mut worlds, Route::ALL, |world| &mut world.route);
        vary(&mut worlds, Stated::ALL, |world| &mut world.stated);
        vary(&mut worlds, Interface::ALL, |world| &mut world.interface);
        vary(&mut worlds, Size::ALL, |world| &mut world.size);
        vary(&mut worlds, Event::ALL, |world| &mut world.event);

        worlds.retain(|world| world.makes_sense());
        BTreeSet::from_iter(worlds)
    }

    fn words(self) -> Vec<&'static str> {
        vec![
            "commits",
            self.version.word(),
            self.kind.word(),
            self.target.word(),
            self.route.word(),
            self.stated.word(),
            self.interface.word(),
            self.size.word(),
            self.event.word(),
        ]
    }

    fn version(self) -> Version {
        self.version
    }

    fn is_always_played(self) -> bool {
        promises::EXAMPLES.iter().any(|words| self.has_words(words))
    }

    fn for_plain_program(self) -> Self {
        let stated = match self.stated {
            Stated::Passive | Stated::Exchange => Stated::Nothing,
            Stated::All | Stated::Untyped | Stated::Nothing => self.stated,
        };
        Self { stated, ..self }
    }

    async fn play(self, program: Program, rabbitmq: Option<&RabbitMq>) -> Result<Outcome> {
        run::play(self, program, rabbitmq).await
    }

    fn broken_promise(self, client: &Outcome) -> Option<Harm> {
        promises::broken(self, client)
    }

    fn gravest_harm(self, run: &Outcome, other: &Outcome) -> Option<Harm> {
        run.gravest_harm(self, other)
    }

    fn is_among(self, worlds: &Worlds) -> bool {
        matches!(worlds, Worlds::Commits(applies) if applies(self))
    }
}

impl fmt::Display for World {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.words().join(","))
    }
}
