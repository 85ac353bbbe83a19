//! What the broker's queues must hold, given what the observer has seen. A message is known by its
//! id, so the few without properties are not followed.

mod judging;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::routes::{Name, Route, Topology};
use crate::basic;

/// ```text
/// Uncommitted --tx.commit--> Sent --confirm, commit-ok or close-ok--> Routed
///      `--rollback or close--> Void
/// ```
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    Uncommitted,
    Sent,
    Routed,
    Void,
}

/// Where a message is, as far as one of its queues goes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    Ready,
    /// It may be in the queue.
    Unknown,
    /// This channel has it under this tag.
    Held(u16, u64),
    Gone,
}

struct Published {
    channel: u16,
    publish: basic::Publish<'static>,
    body: Vec<u8>,
    stage: Stage,
    /// What holds for each topology in which the broker may have routed it.
    route: Route,
    places: BTreeMap<Name, Place>,
    /// The queues that have delivered it.
    delivered: BTreeSet<Name>,
    is_returned: bool,
    /// It is mandatory, and the broker may still return it.
    may_return: bool,
}

impl Published {
    fn lacks_return(&self) -> bool {
        self.may_return
            && self.route.is_empty()
            && matches!(self.stage, Stage::Sent | Stage::Routed)
    }

    /// The message may be missing from this queue without a fault of the broker.
    fn doubt(&mut self, queue: &Name) {
        if let Some(place @ Place::Ready) = self.places.get_mut(queue) {
            *place = Place::Unknown;
        }
    }

    /// The broker did not have to put the message into this queue.
    fn excuse(&mut self, queue: &Name) {
        self.route.insert(queue.clone(), false);
        self.places.entry(queue.clone()).or_insert(Place::Unknown);
        if !self.delivered.contains(queue) {
            self.doubt(queue);
        }
    }

    fn excuse_all(&mut self) {
        for queue in self.route.clone().keys() {
            self.excuse(queue);
        }
    }
}

#[derive(Default)]
pub(super) struct Queues {
    messages: BTreeMap<Name, Published>,
    /// The channels that are closing. The broker requeues what it still delivers on them.
    closing: BTreeSet<u16>,
    /// The deliveries that a commit settles, which can be requeued before the commit-ok.
    committing: Vec<Place>,
}

/// What the client does.
impl Queues {
    pub(super) fn publish(
        &mut self,
        id: Name,
        channel: u16,
        publish: basic::Publish<'static>,
        body: &[u8],
        stage: Stage,
        route: Route,
    ) {
        let place = |(queue, must): (&Name, &bool)| {
            (
                queue.clone(),
                if *must { Place::Ready } else { Place::Unknown },
            )
        };
        let published = Published {
            channel,
            body: body.into(),
            stage,
            places: route.iter().map(place).collect(),
            route,
            delivered: BTreeSet::new(),
            is_returned: false,
            may_return: publish.mandatory,
            publish,
        };
        self.messages.insert(id, published);
    }

    /// A message on its way can meet the old topology or the new one.
    pub(super) fn reroute(&mut self, topology: &Topology) {
        for message in self.messages.values_mut() {
            if matches!(message.stage, Stage::Uncommitted | Stage::Sent) {
                let (old, new): (Route, Route) =
                    (message.route.clone(), topology.route(&message.publish));
                for queue in old
                    .keys()
                    .chain(new.keys())
                    .filter(|queue| old.get(*queue) != new.get(*queue))
                {
                    message.excuse(queue);
                }
            }
        }
    }

    /// The queue is purged, or a consumer without acks may have lost its messages.
    pub(super) fn doubt(&mut self, queue: &Name) {
        for message in self
            .messages
            .values_mut()
            .filter(|message| message.stage != Stage::Uncommitted)
        {
            message.doubt(queue);
        }
    }

    pub(super) fn commit(&mut self, channel: u16, settled: &[u64]) {
        self.committing = settled
            .iter()
            .map(|tag| Place::Held(channel, *tag))
            .collect();
        for message in self.messages.values_mut() {
            if (message.channel, message.stage) == (channel, Stage::Uncommitted) {
                message.stage = Stage::Sent;
            }
        }
    }

    /// The broker can requeue a channel's deliveries before the client learns that it is closed.
    pub(super) fn close(&mut self, channel: u16) {
        self.closing.insert(channel);
        for place in self
            .messages
            .values_mut()
            .flat_map(|message| message.places.values_mut())
        {
            if matches!(*place, Place::Held(holder, _) if holder == channel) {
                *place = Place::Ready;
            }
        }
    }

    /// After an error, the broker need not have taken the channel's last publishes.
    pub(super) fn fail(&mut self, channel: u16) {
        for message in self.messages.values_mut() {
            if (message.channel, message.stage) == (channel, Stage::Sent) {
                message.excuse_all();
            }
        }
    }

    pub(super) fn closed(&mut self, channel: u16) {
        self.closing.remove(&channel);
        self.committing.clear();
        for message in self
            .messages
            .values_mut()
            .filter(|message| message.channel == channel)
        {
            message.may_return = false;
            if message.stage == Stage::Sent {
                message.stage = Stage::Routed;
            }
        }
    }
}

/// What the broker still owes.
impl Queues {
    /// A message that must be ready in this queue.
    pub(super) fn ready(&self, queue: &Name) -> Option<Name> {
        self.first(|message| {
            matches!(message.stage, Stage::Sent | Stage::Routed)
                && message.places.get(queue) == Some(&Place::Ready)
        })
    }

    pub(super) fn missing_return(&self) -> Option<Name> {
        self.first(Published::lacks_return)
    }

    fn first(&self, wanted: impl Fn(&Published) -> bool) -> Option<Name> {
        self.messages
            .iter()
            .find(|(_, message)| wanted(message))
            .map(|(id, _)| id.clone())
    }
}
