//! What has become of the messages in one run.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;
use std::time::Duration;

use crate::scene::{Call, Scene};
use crate::words::Property;

/// What the broker has at the end, by the numbers of the messages.
pub(crate) struct Remains {
    pub(crate) queue_exists: bool,
    pub(crate) waiting: Vec<u32>,
    pub(crate) dead: Vec<u32>,
    pub(crate) parked: Vec<u32>,
}

/// The first call for a message that has ended.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Handled {
    pub(crate) id: u32,
    /// From the start of the run to the end of the call.
    pub(crate) after: Duration,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Outcome {
    pub(crate) is_deleted: bool,
    /// Never handled, and in no queue.
    pub(crate) lost: Vec<u32>,
    /// Rejected by the handler, but in no queue.
    pub(crate) lost_dead_letters: Vec<u32>,
    /// Never handled, but dead-lettered or parked.
    pub(crate) sidelined: Vec<u32>,
    pub(crate) handled: Vec<Handled>,
    pub(crate) unhandled: usize,
    /// Whether the queue needs order, and calls have overtaken each other or run at the same time.
    pub(crate) is_reordered: bool,
    /// The number of further calls for messages that were handled before.
    pub(crate) repeats: usize,
}

impl Outcome {
    pub(crate) fn new(scene: &Scene, expected: Range<u32>, remains: &Remains) -> Self {
        let calls = scene.calls.lock().unwrap();
        let mut outcome = Self {
            is_deleted: !remains.queue_exists,
            ..Self::default()
        };

        let mut seen = BTreeSet::new();
        for call in calls.iter().filter(|call| expected.contains(&call.id)) {
            if seen.insert(call.id) {
                let after = call.end - scene.start;
                outcome.handled.push(Handled { id: call.id, after });
            } else {
                outcome.repeats += 1;
            }
        }

        let world = scene.world;
        let overlaps = calls.windows(2).any(|pair| overlap(pair[0], pair[1]));
        let is_in_order = !overlaps && outcome.handled.is_sorted_by_key(|handled| handled.id);
        let needs_order = world.property == Property::SingleActive && world.concurrency() == 1;
        outcome.is_reordered = needs_order && !is_in_order;
        outcome.unhandled = expected.len() - seen.len();

        for id in expected.filter(|id| !world.is_poison(*id) && !remains.waiting.contains(id)) {
            let is_aside = remains.dead.contains(&id) || remains.parked.contains(&id);
            match (seen.contains(&id), is_aside) {
                (false, false) => outcome.lost.push(id),
                (false, true) => outcome.sidelined.push(id),
                (true, false) if world.rejects(id) => outcome.lost_dead_letters.push(id),
                (true, _) => {}
            }
        }
        outcome
    }
}

/// The messages of one batch share their call.
fn overlap(earlier: Call, later: Call) -> bool {
    later.start < earlier.end && (later.start, later.end) != (earlier.start, earlier.end)
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let end = self.handled.last().map(|handled| handled.after);
        write!(
            f,
            "deleted={} lost={} lost-dead-letters={} sidelined={} unhandled={} reordered={} \
             repeats={} ms={}",
            u8::from(self.is_deleted),
            self.lost.len(),
            self.lost_dead_letters.len(),
            self.sidelined.len(),
            self.unhandled,
            u8::from(self.is_reordered),
            self.repeats,
            end.unwrap_or_default().as_millis(),
        )
    }
}
