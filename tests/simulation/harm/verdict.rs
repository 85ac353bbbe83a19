//! Compares the two outcomes of a world.

use std::fmt;

use crate::harm::Harm;
use crate::playable::Playable;
use crate::prices::{self, Price};

#[derive(Clone, Copy)]
pub(crate) enum Verdict {
    Same,
    /// The plain program does this harm, and `Client` none as grave.
    Better(Harm),
    Accepted(Harm, &'static Price),
    Harmed(Harm),
}

impl Verdict {
    /// Where each program is worse in some way, the graver harm decides.
    pub(crate) fn new<W: Playable>(world: W, client: &W::Outcome, plain: &W::Outcome) -> Self {
        if let Some(harm) = world.broken_promise(client) {
            return Self::Harmed(harm);
        }

        let ours = world.gravest_harm(client, plain);
        let theirs = world.gravest_harm(plain, client);
        match (ours, theirs) {
            (None, None) => Self::Same,
            (None, Some(theirs)) => Self::Better(theirs),
            (Some(ours), Some(theirs)) if theirs < ours => Self::Better(theirs),
            (Some(ours), _) => match prices::find(world, ours) {
                Some(price) => Self::Accepted(ours, price),
                None => Self::Harmed(ours),
            },
        }
    }

    pub(crate) fn harm(self) -> Option<Harm> {
        match self {
            Self::Same => None,
            Self::Better(harm) | Self::Accepted(harm, _) | Self::Harmed(harm) => Some(harm),
        }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Same => f.write_str("same"),
            Self::Better(_) => f.write_str("better"),
            Self::Accepted(_, price) => write!(f, "price:{}", price.name),
            Self::Harmed(_) => f.write_str("HARM"),
        }
    }
}
