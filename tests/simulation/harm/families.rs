//! Which worlds exist: each combination of a family's words that makes sense.

use std::collections::BTreeSet;

use crate::words::Event::*;
use crate::words::History::*;
use crate::words::Interface::*;
use crate::words::Property::*;
use crate::words::{
    Access, DeadLetters, Event, History, Instances, Interface, Kind, Obstacle, Pace, Property,
    Stated, Version,
};
use crate::world::World;

/// Each family has both versions, both types of queue, and queues with and without dead letters.
struct Family {
    properties: &'static [Property],
    stated: &'static [Stated],
    histories: &'static [History],
    interfaces: &'static [Interface],
    events: &'static [Event],
    paces: &'static [Pace],
    access: Access,
    obstacles: &'static [Obstacle],
}

const GENERAL: Family = Family {
    properties: &[
        Ordinary,
        AutoDelete,
        SingleActive,
        Expires,
        Ttl,
        Bytes,
        Limit1,
        Limit5,
        Unlimited,
        Delayed,
    ],
    stated: &[Stated::All, Stated::Partly, Stated::Nothing],
    histories: &[
        Fresh,
        Lost1,
        Lost3,
        Lost5,
        Lost12,
        Lost20,
        Rejected3,
        DeadLettered,
    ],
    interfaces: &[
        Subscription,
        Worker,
        Batches,
        DrainJob,
        Listing,
        ListAndRead,
    ],
    events: &[
        Calm, Stop, Cut, Crash, SlowCall, LongJob, AllSlow, Replaced, Pause, Often,
    ],
    paces: &[Pace::Slow, Pace::Quick],
    access: Access::Full,
    obstacles: &[Obstacle::Open],
};

/// What the smaller families begin with.
const NARROW: Family = Family {
    stated: &[Stated::All, Stated::Nothing],
    histories: &[Fresh],
    events: &[Calm, Stop, Cut, Crash],
    paces: &[Pace::Slow],
    ..GENERAL
};

const TRANSACTIONS: Family = Family {
    properties: &[Ordinary, AutoDelete, SingleActive, Expires, Limit5],
    histories: &[Fresh, Lost3, Lost20],
    interfaces: &[Tx],
    events: &[Calm, Stop, Cut, Crash, LongJob],
    ..NARROW
};

const POLLING: Family = Family {
    properties: &[Ordinary, Expires, Limit1, Limit5],
    histories: &[Fresh, Lost20],
    interfaces: &[Get],
    events: &[Calm, Crash, Outage, BadMessage],
    ..NARROW
};

const OUTAGES: Family = Family {
    properties: &[Ordinary, SingleActive, Expires, Limit0, Limit1, Limit2],
    stated: &[Stated::All, Stated::Nothing, Stated::AllButPolicy],
    interfaces: &[Worker, Batches],
    events: &[Outage, Outage1Cut, Outage2Cuts, Outage4Cuts, OutageTimeouts],
    ..NARROW
};

const BACKLOGS: Family = Family {
    properties: &[Delayed],
    histories: &[Trickling],
    interfaces: &[Subscription, Worker, Batches],
    events: &[Calm],
    paces: &[Pace::Quick],
    ..NARROW
};

const NO_SECOND_DELIVERY: Family = Family {
    properties: &[Limit0],
    interfaces: &[Subscription, Worker, Batches, Listing, Tx, Get],
    ..NARROW
};

const READERS: Family = Family {
    properties: &[Ordinary, Limit5],
    stated: &[Stated::Partly, Stated::Nothing],
    histories: &[Fresh, Lost5, Lost20],
    interfaces: &[Subscription, Worker, Get],
    events: &[Calm, Stop, Crash, Outage, BadMessage],
    access: Access::ReadOnly,
    ..NARROW
};

const OBSTRUCTED_SAVES: Family = Family {
    properties: &[Ordinary, SingleActive, Limit2, Limit5],
    histories: &[Fresh, Lost5, Lost20],
    interfaces: &[Subscription, Worker, Batches, Listing, Get],
    events: &[Calm, Stop, Crash, BadMessage, Outage, Outage4Cuts],
    obstacles: &[Obstacle::Alarm, Obstacle::FullQueue],
    ..NARROW
};

const SHARED_LISTINGS: Family = Family {
    properties: &[Ordinary, Bytes, Limit0],
    histories: &[RejectedUpstream],
    interfaces: &[Listing],
    events: &[Calm, SecondReader, SecondListing],
    ..NARROW
};

const ORDERED_STOPS: Family = Family {
    properties: &[
        Ordinary,
        AutoDelete,
        SingleActive,
        Expires,
        Ttl,
        Bytes,
        Limit0,
        Limit1,
        Limit5,
        Unlimited,
        Delayed,
    ],
    stated: &[
        Stated::All,
        Stated::Partly,
        Stated::Nothing,
        Stated::AllButPolicy,
    ],
    interfaces: &[Ordered],
    events: &[Stop],
    paces: &[Pace::Slow],
    ..GENERAL
};

const RESERVES: Family = Family {
    properties: &[
        Ordinary,
        AutoDelete,
        SingleActive,
        Expires,
        Ttl,
        Bytes,
        Limit0,
        Limit1,
        Limit5,
        Delayed,
    ],
    stated: &[Stated::All, Stated::Partly, Stated::AllButPolicy],
    interfaces: &[Reserve],
    events: &[
        Calm,
        Stop,
        Cut,
        Crash,
        LongJob,
        AllSlow,
        Replaced,
        Outage,
        Outage2Cuts,
        OutageTimeouts,
    ],
    paces: &[Pace::Brisk],
    ..NARROW
};

const FAMILIES: [Family; 11] = [
    GENERAL,
    SHARED_LISTINGS,
    TRANSACTIONS,
    POLLING,
    OUTAGES,
    BACKLOGS,
    NO_SECOND_DELIVERY,
    READERS,
    OBSTRUCTED_SAVES,
    ORDERED_STOPS,
    RESERVES,
];

pub(crate) fn every_world() -> BTreeSet<World> {
    let combinations = FAMILIES.iter().flat_map(Family::combinations);
    combinations.filter(|world| makes_sense(*world)).collect()
}

impl Family {
    fn combinations(&self) -> Vec<World> {
        let mut worlds = vec![World {
            version: Version::V4_3,
            kind: Kind::Quorum,
            property: Ordinary,
            dead_letters: DeadLetters::Dropped,
            stated: Stated::All,
            history: Fresh,
            interface: Subscription,
            event: Calm,
            instances: Instances::Alone,
            pace: Pace::Slow,
            access: self.access,
            obstacle: Obstacle::Open,
        }];
        let versions = [Version::V4_3, Version::V4_0];
        let kinds = [Kind::Quorum, Kind::Classic];
        let dead_letters = [DeadLetters::Dropped, DeadLetters::ByKey];
        let instances = [Instances::Alone, Instances::Standby];

        vary(&mut worlds, &versions, |world| &mut world.version);
        vary(&mut worlds, &kinds, |world| &mut world.kind);
        vary(&mut worlds, self.properties, |world| &mut world.property);
        vary(&mut worlds, &dead_letters, |world| &mut world.dead_letters);
        vary(&mut worlds, self.stated, |world| &mut world.stated);
        vary(&mut worlds, self.histories, |world| &mut world.history);
        vary(&mut worlds, self.interfaces, |world| &mut world.interface);
        vary(&mut worlds, self.events, |world| &mut world.event);
        vary(&mut worlds, &instances, |world| &mut world.instances);
        vary(&mut worlds, self.paces, |world| &mut world.pace);
        vary(&mut worlds, self.obstacles, |world| &mut world.obstacle);
        worlds
    }
}

/// Replaces each world by one for each of the `words`.
pub(crate) fn vary<W: Copy, T: Copy>(
    worlds: &mut Vec<W>,
    words: &[T],
    field: fn(&mut W) -> &mut T,
) {
    for mut world in std::mem::take(worlds) {
        for word in words {
            *field(&mut world) = *word;
            worlds.push(world);
        }
    }
}

/// Leaves out what cannot be, and what would show nothing new.
fn makes_sense(world: World) -> bool {
    property_fits(world)
        && history_fits(world)
        && interface_fits(world)
        && event_fits(world)
        && pace_fits(world)
        && (world.instances == Instances::Alone || world.property == SingleActive)
        && (world.obstacle == Obstacle::Open || world.kind == Kind::Quorum)
        && (world.stated != Stated::AllButPolicy || policy_can_set(world.property))
}

fn policy_can_set(property: Property) -> bool {
    property == Expires || property.low_limit().is_some()
}

fn property_fits(world: World) -> bool {
    match world.property {
        Ordinary | SingleActive | Expires => true,
        AutoDelete => world.kind == Kind::Classic,
        Ttl | Bytes | Limit0 | Limit1 | Limit2 | Limit5 | Unlimited => world.kind == Kind::Quorum,
        Delayed => world.kind == Kind::Quorum && world.version == Version::V4_3,
    }
}

fn history_fits(world: World) -> bool {
    let properties: &[Property] = match world.history {
        Fresh | DeadLettered | RejectedUpstream => return true,
        Lost1 => &[Limit1, Limit5, SingleActive],
        Lost3 => &[Ordinary, SingleActive, Expires, Bytes, Limit5],
        Lost5 => &[Limit5],
        Lost12 | Lost20 => &[Ordinary, SingleActive, Expires, Bytes, Unlimited],
        Rejected3 => &[Ordinary, Ttl, Delayed],
        Trickling => &[Delayed],
    };
    world.kind == Kind::Quorum && properties.contains(&world.property)
}

fn interface_fits(world: World) -> bool {
    match world.interface {
        Subscription | Worker | Ordered | Batches | ListAndRead | Tx | Get => true,
        // Where a requeue counts, it is enough to see that the queue most at risk gets no reserve.
        Reserve => {
            (world.version, world.kind) != (Version::V4_0, Kind::Quorum) || world.property == Limit0
        }
        DrainJob => matches!(world.property, Ordinary | SingleActive | Limit5),
        // After a listing nobody uses the queue, so it expires whatever the program has done.
        Listing => world.property != Expires,
    }
}

fn event_fits(world: World) -> bool {
    let is_consumer = matches!(
        world.interface,
        Subscription | Worker | Ordered | Reserve | Batches | Tx
    );
    let is_quorum = world.kind == Kind::Quorum;
    match world.event {
        Calm => true,
        // A subscription has no way to say that its database is down.
        Outage => matches!(world.interface, Worker | Reserve | Batches | Get),
        // The messages would expire whatever the program does.
        OutageTimeouts if world.property == Ttl => false,
        Outage1Cut | Outage2Cuts | Outage4Cuts | OutageTimeouts => {
            matches!(world.interface, Worker | Reserve | Batches)
        }
        Stop | Cut | LongJob => is_consumer,
        Crash => {
            let is_usual = matches!(world.property, Ordinary | SingleActive);
            let fits_queue = is_quorum && (is_usual || world.property.low_limit().is_some());
            fits_queue && (is_consumer || world.interface == Get)
        }
        SlowCall => world.interface == Batches,
        // The messages would expire whatever the program does.
        AllSlow => matches!(world.interface, Batches | Reserve) && world.property != Ttl,
        Replaced => is_consumer && matches!(world.property, Ordinary | AutoDelete),
        Pause => world.interface == Subscription,
        Often | SecondReader | SecondListing => world.interface == Listing,
        // Only a delivery limit gets a program past such a message.
        BadMessage => is_quorum && world.interface == Get,
    }
}

fn pace_fits(world: World) -> bool {
    let is_abrupt = matches!(world.event, Stop | Crash);
    match world.pace {
        Pace::Slow | Pace::Brisk => true,
        Pace::Quick if world.history == Trickling => true,
        Pace::Quick => is_abrupt && matches!(world.property, Ordinary | SingleActive),
    }
}
