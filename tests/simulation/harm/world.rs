//! A world, and what its words mean for the program.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use crate::harm::{self, Harm};
use crate::node::RabbitMq;
use crate::outcome::Outcome;
use crate::playable::{Playable, Program};
use crate::prices::Worlds;
use crate::run::Run;
use crate::words::{
    Access, DeadLetters, Event, History, Instances, Interface, Kind, Obstacle, Pace, Property,
    Stated, Version,
};
use crate::{Result, families, plain, promises};

pub(crate) const PREFETCH: u16 = 20;
pub(crate) const BATCH: u16 = 10;
pub(crate) const BATCH_WAIT: Duration = Duration::from_millis(100);
/// A reserve is full after so many messages.
const BEFORE_RESERVE: u32 = 240;

/// Outlasts the time in which the retries of [`History::Trickling`] come back.
const BACKLOG: Duration = Duration::from_secs(6);
const OUTAGE: Duration = Duration::from_secs(30);
const BETWEEN_CUTS: Duration = Duration::from_secs(6);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct World {
    pub(crate) version: Version,
    pub(crate) kind: Kind,
    pub(crate) property: Property,
    pub(crate) dead_letters: DeadLetters,
    pub(crate) stated: Stated,
    pub(crate) history: History,
    pub(crate) interface: Interface,
    pub(crate) event: Event,
    pub(crate) instances: Instances,
    pub(crate) pace: Pace,
    pub(crate) access: Access,
    pub(crate) obstacle: Obstacle,
}

impl World {
    /// How many messages the queue has at the start. They are numbered from 0.
    pub(crate) fn messages(self) -> u32 {
        match (self.history, self.property) {
            (History::Trickling, _) => {
                let calls = BACKLOG.div_duration_f32(self.usual_call_time()).round() as u32;
                calls * u32::from(self.concurrency() * self.batch_size())
            }
            _ if self.interface == Interface::Reserve => BEFORE_RESERVE + 160,
            (_, Property::Delayed) => 200,
            _ => 50,
        }
    }

    /// The event comes in the call for this message.
    pub(crate) fn marked(self) -> u32 {
        self.first_of_event() + 2
    }

    /// The first message whose call can be slow.
    fn first_of_event(self) -> u32 {
        match self.interface {
            Interface::Reserve => BEFORE_RESERVE,
            _ => 0,
        }
    }

    /// Whether `Client` must have a reserve when the event comes, or the world shows nothing.
    pub(crate) fn needs_reserve(self) -> bool {
        let is_requeue_free = self.version == Version::V4_3 || self.kind == Kind::Classic;
        let is_obstacle = match self.property {
            Property::Limit0 | Property::Limit1 | Property::Delayed => self.stated == Stated::All,
            Property::SingleActive => true,
            _ => false,
        };
        let has_timeout = matches!(self.event, Event::AllSlow | Event::OutageTimeouts);
        let may_be_deleted = match self.stated {
            _ if self.version == Version::V4_3 => false,
            Stated::Partly => has_timeout,
            _ => self.property == Property::AutoDelete,
        };
        self.interface == Interface::Reserve && is_requeue_free && !is_obstacle && !may_be_deleted
    }

    pub(crate) fn concurrency(self) -> u16 {
        match (self.interface, self.property) {
            (Interface::Reserve, _) => PREFETCH,
            (_, Property::SingleActive) => 1,
            (Interface::Worker, _) => PREFETCH,
            _ => 1,
        }
    }

    pub(crate) fn batch_size(self) -> u16 {
        match self.interface {
            Interface::Batches => BATCH,
            _ => 1,
        }
    }

    pub(crate) fn listings(self) -> u32 {
        match (self.interface, self.event) {
            (Interface::Listing, Event::Often) => 22,
            (Interface::Listing | Interface::ListAndRead, _) => 1,
            _ => 0,
        }
    }

    pub(crate) fn rejects(self, id: u32) -> bool {
        self.dead_letters == DeadLetters::ByKey && id % 10 == 7
    }

    /// Whether no program can handle this message, so that its loss is no harm.
    pub(crate) fn is_poison(self, id: u32) -> bool {
        matches!(self.event, Event::Crash | Event::BadMessage) && id == self.marked()
    }

    pub(crate) fn call_time(self, ids: &[u32]) -> Duration {
        let first = self.first_of_event();
        match self.event {
            Event::AllSlow if ids.iter().all(|id| *id >= first) => Duration::from_secs(5),
            Event::SlowCall | Event::Replaced if ids.contains(&first) => Duration::from_secs(3),
            Event::LongJob if ids.contains(&first) => Duration::from_secs(20),
            _ => self.usual_call_time(),
        }
    }

    fn usual_call_time(self) -> Duration {
        match self.pace {
            Pace::Slow => Duration::from_millis(300),
            Pace::Quick => Duration::from_millis(20),
            Pace::Brisk => Duration::from_millis(50),
        }
    }

    /// For how long after the start the handler's database is down.
    pub(crate) fn outage(self) -> Duration {
        match self.event {
            Event::Outage | Event::Outage1Cut | Event::Outage2Cuts | Event::Outage4Cuts => OUTAGE,
            Event::OutageTimeouts => OUTAGE * 4,
            _ => Duration::ZERO,
        }
    }

    /// The times after the start at which the program loses its connections in an outage.
    pub(crate) fn outage_cuts(self) -> impl Iterator<Item = Duration> {
        let cuts = match self.event {
            Event::Outage1Cut => 1,
            Event::Outage2Cuts => 2,
            Event::Outage4Cuts => 4,
            _ => 0,
        };
        (1..=cuts).map(|number| BETWEEN_CUTS * number)
    }
}

impl Playable for World {
    type Outcome = Outcome;

    fn every() -> BTreeSet<Self> {
        families::every_world()
    }

    fn words(self) -> Vec<&'static str> {
        vec![
            self.version.word(),
            self.kind.word(),
            self.property.word(),
            self.dead_letters.word(),
            self.stated.word(),
            self.history.word(),
            self.interface.word(),
            self.event.word(),
            self.instances.word(),
            self.pace.word(),
            self.access.word(),
            self.obstacle.word(),
        ]
    }

    fn version(self) -> Version {
        self.version
    }

    fn disturbs_others(self) -> bool {
        self.obstacle == Obstacle::Alarm
    }

    fn is_always_played(self) -> bool {
        promises::covers(self)
    }

    fn for_plain_program(self) -> Self {
        plain::representative(self)
    }

    async fn play(self, program: Program, rabbitmq: Option<&RabbitMq>) -> Result<Outcome> {
        let world = self;
        Run { world, program }.play(rabbitmq).await
    }

    fn broken_promise(self, client: &Outcome) -> Option<Harm> {
        (!client.lost.is_empty() && promises::covers(self)).then_some(Harm::LosesMessages)
    }

    fn gravest_harm(self, run: &Outcome, other: &Outcome) -> Option<Harm> {
        harm::gravest(self, run, other)
    }

    fn is_among(self, worlds: &Worlds) -> bool {
        matches!(worlds, Worlds::Reading(applies) if applies(self))
    }
}

impl fmt::Display for World {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut words = self.words();
        words.retain(|word| ![Access::Full.word(), Obstacle::Open.word()].contains(word));
        f.write_str(&words.join(","))
    }
}

impl Property {
    /// The delivery limit that the property sets, if that is lower than RabbitMQ's default.
    pub(crate) fn low_limit(self) -> Option<u32> {
        match self {
            Self::Limit0 => Some(0),
            Self::Limit1 => Some(1),
            Self::Limit2 => Some(2),
            Self::Limit5 => Some(5),
            _ => None,
        }
    }
}

impl History {
    /// How often the first messages have failed, in this queue or in the one before.
    pub(crate) fn failures(self) -> u32 {
        match self {
            Self::Fresh => 0,
            Self::Lost1 | Self::RejectedUpstream => 1,
            Self::Lost3 | Self::Rejected3 | Self::Trickling => 3,
            Self::Lost5 => 5,
            Self::Lost12 => 12,
            Self::Lost20 => 20,
            Self::DeadLettered => 21,
        }
    }
}
