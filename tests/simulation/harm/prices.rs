//! The harms that we accept.
//!
//! Add a price only for two worlds that look the same to the client and need opposite things, or
//! for what RabbitMQ forces. A price that no world pays fails the run of every world.

use crate::harm::Harm;
use crate::words::{Event, History, Interface, Kind, Property, Stated};
use crate::world::World;

pub(crate) struct Price {
    pub(crate) name: &'static str,
    pub(crate) reason: &'static str,
    harms: &'static [Harm],
    applies: fn(World) -> bool,
}

pub(crate) static PRICES: &[Price] = &[
    Price {
        name: "larger-copies",
        reason: "A copy is larger than its original, so it can push messages out of a queue that \
                 drops its head above a number of bytes. To the client, that queue looks like one \
                 whose delivery limit would drop them all.",
        harms: &[Harm::LosesMessages, Harm::Sidelines],
        applies: |world| world.property == Property::Bytes && seems_at_limit(world),
    },
    Price {
        name: "near-limit",
        reason: "From half of the delivery limit, the guard may slow, reorder or park, because the \
                 next call might crash. With a limit of 1 or 2, that begins at the first failure.",
        harms: &[Harm::Sidelines, Harm::Reorders, Harm::Slows],
        applies: seems_near_limit,
    },
    Price {
        name: "impatient-reader",
        reason: "A reader that gives up after less than a second can meet the pause of an \
                 isolation. The messages that start one look like those of a crash.",
        harms: &[Harm::Stalls, Harm::Slows],
        applies: |world| world.interface == Interface::DrainJob && has_suspects(world),
    },
    Price {
        name: "order-at-stop",
        reason: "A stop can reorder the messages of a single active consumer if they have failed \
                 before, or if the client does not know of that setting. Only a close would keep \
                 their order, and that counts as a failure.",
        harms: &[Harm::Reorders],
        applies: |world| {
            let has_failed = world.kind == Kind::Quorum && world.history != History::Fresh;
            world.event == Event::Stop && (has_failed || world.stated != Stated::All)
        },
    },
];

pub(crate) fn find(world: World, harm: Harm) -> Option<&'static Price> {
    let mut prices = PRICES.iter();
    prices.find(|price| price.harms.contains(&harm) && (price.applies)(world))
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

fn seems_at_limit(world: World) -> bool {
    let failures = world.history.failures() + world.listings();
    assumed_limit(world).is_some_and(|limit| failures >= limit)
}

fn seems_near_limit(world: World) -> bool {
    let failures = match world.history {
        // Those failures were in another queue, and do not bring this one's limit nearer.
        History::DeadLettered => 0,
        // The messages that were prefetched fail for the first time.
        History::Fresh if matches!(world.event, Event::Stop | Event::Cut | Event::Crash) => 1,
        history => history.failures(),
    };
    assumed_limit(world).is_some_and(|limit| failures >= limit.div_ceil(2).max(1))
}

fn has_suspects(world: World) -> bool {
    assumed_limit(world).is_some() && world.history.failures() >= SUSPECT_FAILURES
}
