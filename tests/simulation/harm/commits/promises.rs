//! What `Client` must do in a world of commits, whatever the plain program does.
//!
//! Without these, a client that protects nothing would pass. So would one that stalls or floods a
//! queue wherever the plain program loses a message.

use super::outcome::Outcome;
use super::words::{Event, Interface, Route, Size, Stated, Target};
use super::world::{COMMITS, World};
use crate::harm::Harm;

/// The words of worlds in which a client without some protection fails. The sample has them all.
pub(super) const EXAMPLES: &[&str] = &[
    "4.3,quorum,direct,all,several,bad-header",
    "4.3,quorum,direct,all,consume-tx,single,cuts",
    "4.3,quorum,direct,all,consume-tx,single,early-cuts",
    "quorum,full-briefly,direct,passive,consume-tx,single,timeout",
    "4.3,quorum,deleted,by-name,all,consume-tx,single",
    "4.3,quorum,replaced,direct,passive,single,calm",
    "4.3,quorum,full-briefly,direct,exchange,single,calm",
    "4.3,quorum,full-briefly,direct,untyped,several,calm",
    "4.0,quorum,full-long,fanout,nothing,consume-tx,single",
    "4.3,quorum,full-briefly,by-name,nothing,transaction,several",
    // What the answer about a named queue would break.
    "4.3,classic,full,by-name,nothing,consume-tx",
    // What confirms would break.
    "4.3,classic,by-name,nothing,transaction,several,crashes",
    "4.3,classic,direct,passive,several,crashes",
    "4.3,classic,direct,exchange,transaction,several,crashes",
];

pub(super) fn broken(world: World, client: &Outcome) -> Option<Harm> {
    let knows_quorum = world.gets_confirms() && world.knows_type();

    if world.gets_confirms() && !client.lost.is_empty() {
        Some(Harm::LosesMessages)
    } else if !client.misreported.is_empty() {
        Some(Harm::Misreports)
    } else if awaits_target(world) && !client.sidelined.is_empty() {
        Some(Harm::Sidelines)
    } else if knows_quorum && !may_tear(world) && !client.torn.is_empty() {
        Some(Harm::Tears)
    } else if can_finish(world) && !client.unfinished.is_empty() {
        Some(Harm::Stalls)
    } else if client.repeats > most_repeats(world) {
        Some(Harm::Repeats)
    } else {
        None
    }
}

/// Whether a message with a confirm waits for its queue, and is not handed back.
fn awaits_target(world: World) -> bool {
    let is_restored = world.states_queues() || !world.goes_missing();
    world.gets_confirms() && is_restored
}

fn may_tear(world: World) -> bool {
    let outlasts_deadline = world.target == Target::FullLong || !can_finish(world);
    outlasts_deadline || world.is_interrupted() || world.event == Event::Timeout
}

fn can_finish(world: World) -> bool {
    world.outage_ends() || world.goes_missing() && world.stated != Stated::Passive
}

fn most_repeats(world: World) -> usize {
    let has_one_place = world.size == Size::Single && world.route != Route::Fanout;
    let is_revoked = matches!(world.event, Event::EarlyCuts | Event::Timeout);
    if world.interface == Interface::ConsumeTx && has_one_place && is_revoked {
        // No result is sent for an input that the broker has taken back.
        0
    } else {
        // One copy of a commit in each second, as a program makes that waits between attempts.
        let mut copies = world.outage().as_secs() as u32 + COMMITS;
        // At a timeout the broker delivers each prefetched input again, whatever its pause.
        if world.event == Event::Timeout {
            copies += u32::from(world.prefetch());
        }
        (copies * world.messages_per_commit()) as usize
    }
}

#[test]
fn each_example_has_a_world() {
    for words in EXAMPLES {
        assert!(crate::selection::has_world::<World>(words), "{words}");
    }
}
