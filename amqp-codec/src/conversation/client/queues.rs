//! What the broker's queues must hold, given what the observer has seen. A message is known by its
//! id, so the few without properties are not followed.

mod comparing;
mod judging;
mod order;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use self::order::{Order, Path};
use super::mistake::Occasion;
use super::routes::{Name, Route, Topology};
use crate::basic;
use crate::conversation::feature::Feature;
use crate::conversation::message::Message;
use crate::conversation::network::ChannelId;
use crate::conversation::referee::Checked;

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
    Held(ChannelId, u64),
    Gone,
}

impl Place {
    fn is_held_by(self, channel: ChannelId) -> bool {
        matches!(self, Self::Held(holder, _) if holder == channel)
    }
}

struct Published {
    channel: ChannelId,
    publish: basic::Publish<'static>,
    body: Vec<u8>,
    properties: basic::Properties<'static>,
    /// It is persistent, and the broker has confirmed or committed it.
    is_stored: bool,
    stage: Stage,
    /// What holds for each topology in which the broker may have routed it.
    route: Route,
    places: BTreeMap<Name, Place>,
    occasions: BTreeMap<Name, Occasion>,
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
    closing: BTreeSet<ChannelId>,
    /// The deliveries that a commit settles, which can be requeued before the commit-ok.
    committing: Vec<Place>,
    /// The ids and queues of what each channel has acked or discarded since its last reply.
    settling: BTreeMap<ChannelId, Vec<(Name, Name)>>,
    /// How many channels with each id have been closed.
    incarnations: BTreeMap<ChannelId, usize>,
    pub(super) bodies_without_id: BTreeSet<Vec<u8>>,
    pub(super) order: Order,
    pub(super) checked: Checked,
    features: Vec<Feature>,
}

/// What the client does.
impl Queues {
    pub(super) fn new(features: &[Feature]) -> Self {
        Self {
            features: features.into(),
            ..Self::default()
        }
    }

    fn judges(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    pub(super) fn publish(
        &mut self,
        id: Name,
        channel: ChannelId,
        publish: basic::Publish<'static>,
        message: &Message,
        stage: Stage,
        route: Route,
    ) {
        let place = |(queue, must): (&Name, &bool)| {
            (
                queue.clone(),
                if *must { Place::Ready } else { Place::Unknown },
            )
        };
        let path = Path {
            channel,
            incarnation: self.incarnations.get(&channel).copied().unwrap_or(0),
            exchange: publish.exchange.clone(),
            priority: message.properties.priority,
        };
        self.order.publish(id.clone(), path);
        let published = Published {
            channel,
            body: message.body.clone(),
            properties: message.properties.clone(),
            is_stored: false,
            occasions: BTreeMap::new(),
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

    pub(super) fn commit(&mut self, channel: ChannelId, settled: &[u64]) {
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
    pub(super) fn close(&mut self, channel: ChannelId) {
        self.closing.insert(channel);
        for place in self
            .messages
            .values_mut()
            .flat_map(|message| message.places.values_mut())
        {
            if place.is_held_by(channel) {
                *place = Place::Ready;
            }
        }
    }

    /// After an error, the broker need not have taken the channel's last publishes.
    pub(super) fn fail(&mut self, channel: ChannelId) {
        for message in self.messages.values_mut() {
            if (message.channel, message.stage) == (channel, Stage::Sent) {
                message.excuse_all();
            }
        }
    }

    pub(super) fn closed(&mut self, channel: ChannelId) {
        self.closing.remove(&channel);
        *self.incarnations.entry(channel).or_default() += 1;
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

/// The ends of connections.
impl Queues {
    /// A reply shows that the broker has read the channel's earlier frames.
    pub(super) fn answered(&mut self, channel: ChannelId) {
        self.settling.remove(&channel);
    }

    /// The channel's connection is about to end, so its last settlements may have no effect.
    pub(super) fn abandon(&mut self, channel: ChannelId, occasion: Occasion) {
        for (id, queue) in self.settling.remove(&channel).unwrap_or_default() {
            if let Some(message) = self.messages.get_mut(&id) {
                message.places.insert(queue, Place::Unknown);
            }
        }
        for message in self.messages.values_mut() {
            let places = message.places.iter_mut();
            for (queue, place) in places.filter(|(_, place)| place.is_held_by(channel)) {
                message.occasions.insert(queue.clone(), occasion);
                if self.committing.contains(place) {
                    *place = Place::Unknown;
                }
            }
        }
        self.committing.retain(|place| !place.is_held_by(channel));
    }

    /// The broker may route the connection's unanswered publishes at any later time, or never.
    pub(super) fn disconnected(&mut self, connection: usize) {
        let messages = self.messages.values_mut();
        for message in messages.filter(|message| message.channel.connection == connection) {
            message.may_return = false;
            match message.stage {
                Stage::Uncommitted => message.stage = Stage::Void,
                Stage::Sent => message.excuse_all(),
                Stage::Routed | Stage::Void => {}
            }
        }
    }

    /// Only stored messages must survive. Nothing tells a client that an ack is on the disk:
    /// RabbitMQ does not wait for that even in a commit.
    pub(super) fn restarted(&mut self) {
        for message in self.messages.values_mut() {
            for (queue, place) in &mut message.places {
                message.occasions.insert(queue.clone(), Occasion::Restart);
                if !message.is_stored || *place == Place::Gone {
                    *place = Place::Unknown;
                }
            }
        }
    }
}

/// What the broker still owes.
impl Queues {
    /// A message that must be ready in this queue.
    pub(super) fn ready(&self, queue: &Name) -> Option<(Name, Occasion)> {
        let id: Name = self.first(|message| {
            matches!(message.stage, Stage::Sent | Stage::Routed)
                && message.places.get(queue) == Some(&Place::Ready)
        })?;
        let occasion: Option<&Occasion> = self.messages.get(&id)?.occasions.get(queue);
        Some((id, occasion.copied().unwrap_or_default()))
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
