//! What a step has seen, and what it means for messages if the script expects something else.

use super::message::DAMAGED;
use super::script::{OK, Step, Verb};
use crate::wire::damage::Damage;

pub(super) enum Seen {
    /// The bodies of the messages that the step has read.
    Bodies(Vec<String>),
    /// How many messages are ready, or were purged or deleted.
    Count(u32),
    /// Each publish was acked.
    Acks,
    /// A publish was nacked.
    Nacks,
    /// Nothing that tells about messages.
    Other,
}

impl Seen {
    /// Whether the step has read the right messages, whatever their order, flags and headers.
    pub(super) fn has_the_bodies_of(&self, step: &Step) -> bool {
        matches!(self, Self::Bodies(got) if Damage::of_bodies(got, &step.bodies()).is_none())
    }

    pub(super) fn damage(&self, step: &Step) -> Option<Damage> {
        match self {
            Self::Bodies(got) => of_bodies(got, step),
            // A broker may leave the number out of purge-ok and delete-ok.
            Self::Count(0) if step.verb != Verb::Ready => None,
            Self::Count(count) => Damage::of_count(*count, step.expected.parse().ok()?),
            Self::Nacks if step.expected == OK => Some(Damage::FalselyAnswered),
            Self::Nacks | Self::Acks | Self::Other => None,
        }
    }
}

fn of_bodies(got: &[String], step: &Step) -> Option<Damage> {
    let wanted = step.bodies();
    // A queue that ignores priorities or offsets hands out another message of its numbered backlog.
    let is_numbered = |body: &str| body.parse::<u32>().is_ok();
    if let ([wanted], [got]) = (&wanted[..], got)
        && is_numbered(got)
        && (step.verb == Verb::Receive || !is_numbered(wanted))
    {
        return None;
    }

    match Damage::of_bodies(got, &wanted)? {
        // A later message has moved up.
        Damage::Changed if !got.iter().any(|body| body == DAMAGED) => Some(Damage::Missing),
        damage => Some(damage),
    }
}
