//! The harms that we accept.
//!
//! Add a price only for two worlds that look the same to the client and need opposite things, or
//! for what RabbitMQ forces. A price that no world pays fails the run of every world.

use crate::commits;
use crate::harm::Harm;
use crate::playable::Playable;
use crate::queue::CONSUMER_TIMEOUT;
use crate::words::{
    Access, DeadLetters, Event, History, Interface, Kind, Obstacle, Property, Stated, Version,
};
use crate::world::World;

pub(crate) struct Price {
    pub(crate) name: &'static str,
    pub(crate) reason: &'static str,
    harms: &'static [Harm],
    worlds: Worlds,
}

/// Where a price may be paid.
pub(crate) enum Worlds {
    Reading(fn(World) -> bool),
    Commits(fn(commits::World) -> bool),
}

pub(crate) static PRICES: &[Price] = &[
    Price {
        name: "reserve-counts",
        reason: "A crash, a lost connection or a consumer timeout counts once against the reserve \
                 of a worker. A queue whose limit of 0 is not stated looks like any other, where \
                 the reserve makes the worker several times as fast.",
        harms: &[Harm::LosesMessages, Harm::Sidelines],
        worlds: Worlds::Reading(|world| {
            let counts = matches!(
                world.event,
                Event::Crash | Event::Cut | Event::Outage2Cuts | Event::OutageTimeouts
            );
            world.needs_reserve() && world.property == Property::Limit0 && counts
        }),
    },
    Price {
        name: "larger-copies",
        reason: "A copy is larger than its original, so it can push messages out of a queue that \
                 drops its head above a number of bytes. To the client, that queue looks like one \
                 whose delivery limit would drop them all.",
        harms: &[Harm::LosesMessages, Harm::Sidelines],
        worlds: Worlds::Reading(|world| world.property == Property::Bytes && seems_at_limit(world)),
    },
    Price {
        name: "near-limit",
        reason: "From half of the delivery limit, the guard may slow, reorder or park, because the \
                 next call might crash. With a limit of 1 or 2, that begins at the first failure.",
        harms: &[Harm::Sidelines, Harm::Reorders, Harm::Slows],
        worlds: Worlds::Reading(seems_near_limit),
    },
    Price {
        name: "impatient-reader",
        reason: "A reader that gives up after less than a second can meet the pause of an \
                 isolation. The messages that start one look like those of a crash.",
        harms: &[Harm::Stalls, Harm::Slows],
        worlds: Worlds::Reading(|world| {
            world.interface == Interface::DrainJob && has_suspects(world)
        }),
    },
    Price {
        name: "order-at-stop",
        reason: "A stop can reorder the messages of a single active consumer if they have failed \
                 before, or if the client does not know of that setting. Only a close would keep \
                 their order, and that counts as a failure.",
        harms: &[Harm::Reorders],
        worlds: Worlds::Reading(|world| {
            let has_failed = world.kind == Kind::Quorum && world.history != History::Fresh;
            // With `ordered_by`, the client pays that failure if it can drop no message.
            let closes =
                world.interface == Interface::Ordered && world.dead_letters == DeadLetters::ByKey;
            world.event == Event::Stop && ((has_failed && !closes) || world.stated != Stated::All)
        }),
    },
    Price {
        name: "order-in-outage",
        reason: "After an interruption in an outage, a worker holds one message, and then replaces \
                 its consumer. An unstated single active consumer looks like a queue whose low limit \
                 would drop the whole prefetch.",
        harms: &[Harm::Reorders],
        worlds: Worlds::Reading(|world| {
            world.stated == Stated::Nothing && world.outage_cuts().count() > 0
        }),
    },
    Price {
        name: "order-at-low-start",
        reason: "Before 4.3, batches start with a low prefetch on a stated quorum queue, and each \
                 rise needs another consumer. A passive topology can hide a single active one.",
        harms: &[Harm::Reorders],
        worlds: Worlds::Reading(|world| {
            starts_low(world) && world.stated == Stated::Partly && world.history != History::Fresh
        }),
    },
    Price {
        name: "excess-at-low-start",
        reason: "The messages of a low start come on top of the prefetch, so a fault counts against \
                 a few more. A limit of 0 drops them at once, and a limit of 1 at the second fault. \
                 Without that start, one crashing message would take the whole prefetch with it at \
                 any limit.",
        harms: &[Harm::LosesMessages, Harm::Sidelines, Harm::Slows],
        worlds: Worlds::Reading(|world| {
            let exceeds_limit = matches!(
                (world.property, world.event),
                (Property::Limit0, Event::Outage1Cut)
                    | (Property::Limit1, Event::Crash | Event::AllSlow)
            );
            starts_low(world) && exceeds_limit
        }),
    },
    Price {
        name: "last-delivery",
        reason: "The client goes slowly with messages that have often failed, because one may crash \
                 the process. If it cannot save them at their last delivery, another fault drops \
                 some that a faster program would have handled.",
        harms: &[Harm::LosesMessages, Harm::Sidelines],
        worlds: Worlds::Reading(|world| {
            let is_last = world.history.failures() == real_limit(world);
            let has_fault = matches!(world.event, Event::Stop | Event::Cut | Event::AllSlow);
            is_last && has_fault && !can_save(world)
        }),
    },
    Price {
        name: "dropped-get",
        reason: "A dropped delivery of `get` counts as failed, because an outage looks like a bad \
                 message. The client leaves it to a stated dead-letter exchange, and cannot always \
                 save it.",
        harms: &[Harm::LosesMessages, Harm::Sidelines],
        worlds: Worlds::Reading(|world| {
            let is_dropped = world.interface == Interface::Get && world.event == Event::Outage;
            let states_exchange =
                world.stated == Stated::All && world.dead_letters == DeadLetters::ByKey;
            is_dropped && world.version == Version::V4_3 && (states_exchange || !can_save(world))
        }),
    },
    Price {
        name: "dropped-get-in-alarm",
        reason: "In an alarm, the copy of a dropped delivery of `get` comes too late, or without its \
                 keys. If the delivery did not count then, a bad message would stop the reader that \
                 could end the alarm.",
        harms: &[Harm::LosesMessages, Harm::LosesDeadLetters],
        worlds: Worlds::Reading(|world| {
            let is_dropped = world.interface == Interface::Get && world.event == Event::Outage;
            is_dropped && world.obstacle == Obstacle::Alarm
        }),
    },
    Price {
        name: "get-waits-for-save",
        reason: "A get waits for the save of the delivery that was dropped before it, and in an \
                 alarm that save waits until its deadline. A bad message looks like a good one.",
        harms: &[Harm::Slows],
        worlds: Worlds::Reading(|world| {
            let is_dropped = world.interface == Interface::Get && world.event == Event::BadMessage;
            is_dropped && world.obstacle == Obstacle::Alarm
        }),
    },
    Price {
        name: "commit-in-steps",
        reason: "A commit with confirms stores its messages one by one, and its acks after them. So \
                 a crash or a cut can tear it, and the repeat makes duplicates. RabbitMQ has no \
                 other way to tell that a quorum queue has rejected a message.",
        harms: &[Harm::Tears, Harm::Repeats],
        worlds: Worlds::Commits(|world| world.gets_confirms() && world.is_interrupted()),
    },
    Price {
        name: "growing-pauses",
        reason: "A subscription that loses its channel again and again waits longer each time. A \
                 broker that takes each consumer and drops it at once looks the same, and would be \
                 flooded.",
        harms: &[Harm::Slows],
        worlds: Worlds::Commits(commits::World::keeps_losing_consumer),
    },
];

pub(crate) fn find(world: impl Playable, harm: Harm) -> Option<&'static Price> {
    let mut prices = PRICES.iter();
    prices.find(|price| price.harms.contains(&harm) && world.is_among(&price.worlds))
}

/// RabbitMQ's delivery limit for a quorum queue that sets none.
const DEFAULT_LIMIT: u32 = 20;
/// From so many failures, the client isolates a message.
const SUSPECT_FAILURES: u32 = 3;

/// The delivery limit that the client must assume. `None` if it knows that none is in reach.
fn assumed_limit(world: World) -> Option<u32> {
    match (world.kind, world.stated, world.property) {
        (Kind::Classic, _, _) => None,
        (Kind::Quorum, Stated::All, Property::Unlimited | Property::Bytes) => None,
        (Kind::Quorum, Stated::All, property) => property.low_limit().or(Some(DEFAULT_LIMIT)),
        (Kind::Quorum, _, _) => Some(DEFAULT_LIMIT),
    }
}

fn real_limit(world: World) -> u32 {
    world.property.low_limit().unwrap_or(DEFAULT_LIMIT)
}

/// Whether the client knows which delivery is the last, and may publish a copy.
fn can_save(world: World) -> bool {
    assumed_limit(world) == Some(real_limit(world)) && world.access == Access::Full
}

fn starts_low(world: World) -> bool {
    let is_stated_quorum = world.kind == Kind::Quorum && world.stated != Stated::Nothing;
    world.version == Version::V4_0 && world.interface == Interface::Batches && is_stated_quorum
}

fn seems_at_limit(world: World) -> bool {
    let failures = world.history.failures() + world.listings();
    assumed_limit(world).is_some_and(|limit| failures >= limit)
}

fn seems_near_limit(world: World) -> bool {
    let fails_prefetch = matches!(world.event, Event::Stop | Event::Cut | Event::Crash);
    let counts_timeouts = (world.version, world.event) == (Version::V4_0, Event::OutageTimeouts);
    let failures = match world.history {
        _ if counts_timeouts => world.outage().div_duration_f32(CONSUMER_TIMEOUT) as u32,
        // The failures of a dead letter were in another queue.
        History::Fresh | History::DeadLettered => fails_prefetch.into(),
        history => history.failures(),
    };
    assumed_limit(world).is_some_and(|limit| failures >= limit.div_ceil(2).max(1))
}

fn has_suspects(world: World) -> bool {
    assumed_limit(world).is_some() && world.history.failures() >= SUSPECT_FAILURES
}
