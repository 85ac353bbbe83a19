//! What each step knows of a commit, whatever its kind.

use std::sync::atomic::AtomicBool;

use super::held::Held;
use super::precheck::{AfterRefusal, Precheck};
use crate::api::Channel;
use crate::client::publish::publisher::{IsRevoked, Publisher};
use crate::client::publish::state::PublishState;
use crate::message::Publication;

pub(super) struct Commit<'c> {
    pub(super) publisher: &'c Publisher,
    pub(super) precheck: &'c Precheck,
    /// The held messages: one part for each delivery, or one for a whole `Transaction`.
    pub(super) parts: &'c [Held],
    /// Whether [earlier](super::earlier) messages are on the channel.
    pub(super) has_earlier: bool,
    /// `None` for a commit without acks.
    pub(super) deliveries: Option<Deliveries<'c>>,
    /// Is set at the moment from which a drop of the commit would leave a part undone.
    pub(super) is_sent: &'c AtomicBool,
}

/// The deliveries that a commit settles.
pub(super) struct Deliveries<'c> {
    pub(super) channel: &'c Channel,
    /// Stops the messages with confirms when the broker takes a delivery back.
    pub(super) is_revoked: IsRevoked,
}

/// How the held messages of a commit are sent.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Way {
    InTransaction,
    WithConfirms,
}

impl Commit<'_> {
    pub(super) fn client(&self) -> &PublishState {
        &self.publisher.client
    }

    /// Returns the held messages of all parts.
    pub(super) fn publications(&self) -> impl Iterator<Item = &Publication> {
        self.parts.iter().flat_map(Held::publications)
    }

    pub(super) fn held_count(&self) -> usize {
        self.parts.iter().map(|held| held.messages().len()).sum()
    }

    pub(super) fn after_refusal(&self, way: Way) -> AfterRefusal {
        match way {
            Way::InTransaction if self.deliveries.is_some() => AfterRefusal::DeliveriesRequeued,
            Way::WithConfirms if self.has_earlier || self.held_count() > 1 => {
                AfterRefusal::EarlierStored
            }
            Way::InTransaction | Way::WithConfirms => AfterRefusal::NothingLost,
        }
    }
}
