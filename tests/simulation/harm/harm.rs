//! The ways in which one outcome can be worse than another.

use std::time::Duration;

use crate::outcome::Outcome;
use crate::words::{Event, History, Property, words};
use crate::world::{PREFETCH, World};

words! {
    /// The gravest comes first.
    Harm {
        DeletesQueue = "deletes-queue",
        LosesMessages = "loses-messages",
        /// A commit says that it has had no effect, but a queue has one of its messages.
        Misreports = "misreports",
        LosesDeadLetters = "loses-dead-letters",
        Sidelines = "sidelines",
        /// The queues have some messages of a commit, and lack others.
        Tears = "tears",
        Stalls = "stalls",
        Reorders = "reorders",
        Repeats = "repeats",
        Slows = "slows",
    }
}

/// A run is slow if it needs this many times as long for some number of messages, and the margin.
const SLOW_FACTOR: u32 = 3;
const SLOW_MARGIN: Duration = Duration::from_secs(3);
/// A run is also slow if it needs this many times as long for a whole backlog.
const BACKLOG_FACTOR: f32 = 1.25;

/// The gravest way in which `run` is worse than `other`.
pub(crate) fn gravest(world: World, run: &Outcome, other: &Outcome) -> Option<Harm> {
    // Here both programs lose the queue, and chance decides how far they have come.
    let is_doomed =
        world.property == Property::AutoDelete && matches!(world.event, Event::Stop | Event::Cut);

    if run.is_deleted && !other.is_deleted {
        Some(Harm::DeletesQueue)
    } else if run.lost.len() > other.lost.len() && !is_doomed {
        Some(Harm::LosesMessages)
    } else if run.lost_dead_letters.len() > other.lost_dead_letters.len() {
        Some(Harm::LosesDeadLetters)
    } else if run.sidelined.len() > other.sidelined.len() {
        Some(Harm::Sidelines)
    } else if run.handled.len() < other.handled.len() && !is_doomed {
        Some(Harm::Stalls)
    } else if run.is_reordered && !other.is_reordered {
        Some(Harm::Reorders)
    } else if run.repeats > other.repeats + usize::from(PREFETCH) {
        Some(Harm::Repeats)
    } else if is_late(run, other) || world.history == History::Trickling && lags(run, other) {
        Some(Harm::Slows)
    } else {
        None
    }
}

fn is_late(run: &Outcome, other: &Outcome) -> bool {
    let mut pairs = run.handled.iter().zip(&other.handled);
    pairs.any(|(ours, theirs)| is_much_later(ours.after, theirs.after))
}

pub(crate) fn is_much_later(ours: Duration, theirs: Duration) -> bool {
    ours > theirs * SLOW_FACTOR + SLOW_MARGIN
}

/// A backlog shows a lower rate long before a message is late.
fn lags(run: &Outcome, other: &Outcome) -> bool {
    let ends = run.handled.last().zip(other.handled.last());
    ends.is_some_and(|(ours, theirs)| ours.after > theirs.after.mul_f32(BACKLOG_FACTOR))
}
