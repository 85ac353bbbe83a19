//! Recognises the known fault in which a stalled consumer holds up a confirm. Before RabbitMQ 3.13,
//! the client replaces the channel of its publishers after a nack. The publishes on the old channel
//! then stay on a connection that a consumer stalls. A reader that awaits such a publish keeps up
//! the stall, and so it hangs.

use std::collections::BTreeMap;

use crate::ledger::Id;

/// The results that readers have published, and still await.
#[derive(Default)]
pub(super) struct Results(BTreeMap<Id, Place>);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    /// It is not sent yet, or its channel has been closed, so the client has to send it.
    Client,
    Channel(Channel),
    NackedChannel(Channel),
}

/// The numbers of a connection and of a channel on it.
pub(super) type Channel = (usize, u16);

impl Results {
    pub(super) fn begin(&mut self, id: Id) {
        self.0.insert(id, Place::Client);
    }

    pub(super) fn end(&mut self, id: Id) {
        self.0.remove(&id);
    }

    /// Any message has passed the proxy.
    pub(super) fn sent(&mut self, id: Id, channel: Channel) {
        if let Some(place) = self.0.get_mut(&id) {
            *place = Place::Channel(channel);
        }
    }

    /// The broker has nacked a message on this channel, now or earlier.
    pub(super) fn nacked(&mut self, channel: Channel) {
        self.shift(Place::Channel(channel), Place::NackedChannel(channel));
    }

    pub(super) fn closed(&mut self, channel: Channel) {
        self.shift(Place::Channel(channel), Place::Client);
        self.shift(Place::NackedChannel(channel), Place::Client);
    }

    fn shift(&mut self, from: Place, to: Place) {
        let places = self.0.values_mut();
        places
            .filter(|place| **place == from)
            .for_each(|place| *place = to);
    }

    /// The connections on which a result waits on a nacked channel.
    pub(super) fn behind_nacks(&self) -> impl Iterator<Item = usize> {
        self.0.values().filter_map(|place| match place {
            Place::NackedChannel((connection, _)) => Some(*connection),
            Place::Client | Place::Channel(_) => None,
        })
    }
}
