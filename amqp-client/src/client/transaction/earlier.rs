//! The messages that a `Transaction` has put on its channel before the commit.
//!
//! The client does not keep them, so it notes here what the steps of the commit need to know.

use super::full_queues::Part;
use super::uncommitted::Uncommitted;
use crate::client::publish::state::PublishState;
use crate::message::Publication;
use crate::proto::Behaviour;

pub(super) struct Earlier {
    pub(super) destinations: Uncommitted,
    /// The messages for queues that may be full.
    limited: Part,
}

impl Earlier {
    pub(super) fn new(broker: Behaviour) -> Self {
        Earlier {
            destinations: Uncommitted::default(),
            limited: Part::without_acks(broker),
        }
    }

    #[inline]
    pub(super) fn add(&mut self, client: &PublishState, publication: &Publication) {
        self.destinations.add(publication);
        self.limited.add(client, publication);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.destinations.is_empty()
    }

    /// Returns `None` if no message needs room.
    pub(super) fn take_limited(&mut self) -> Option<Part> {
        Some(std::mem::take(&mut self.limited)).filter(Part::needs_room)
    }
}
