//! Which messages get a channel that serves only one stream, on a broker with the behaviour
//! `misnumbers_stream_messages`.

use super::destinations::Destinations;
use super::key::Key;
use super::outgoing::Outgoing;
use super::record::Record;
use super::routing::{Envelope, Kind, Match, Purpose};
use crate::client::session::pool::StreamId;

/// The default is for a message that reaches no stream.
#[derive(Clone, Copy, Default)]
pub(in crate::client) struct StreamRoute {
    /// The stream whose channel the message takes.
    pub(in crate::client) stream: Option<StreamId>,
    /// Whether the message may reach a stream and something else.
    pub(in crate::client) is_mixed: bool,
}

impl StreamRoute {
    pub(super) fn of(message: &Envelope<'_>, record: &Record) -> Self {
        let exchange = Key::Exchange(message.exchange.clone());
        if !message.exchange.is_empty()
            && !record
                .outgoing(&exchange)
                .is_some_and(Outgoing::may_lead_to_stream)
        {
            return StreamRoute::default();
        }
        let destinations = Destinations::of(message, record);
        let queues: Vec<(&Key, Match)> = destinations
            .queues()
            .filter(|(_, found)| *found >= Match::Maybe)
            .collect();
        if !queues.iter().any(|(queue, _)| record.is_stream(queue)) {
            return StreamRoute::default();
        }
        let is_fanout: bool = Kind::of(&exchange, record, Purpose::Publish) == Kind::Fanout;
        let takes_all = |binding: &&Key| {
            binding.ends().first() == Some(&exchange)
                && (is_fanout || binding.routing_key() == b"#")
        };
        let stream: Option<&Key> = match queues[..] {
            [(stream, _)] => Some(stream),
            // A queue loses its order if it gets its messages through two channels. That cannot
            // happen if one stream gets all messages of the exchange.
            _ => destinations
                .items()
                .filter(takes_all)
                .filter_map(Key::queue)
                .find(|queue| record.is_stream(queue)),
        };
        StreamRoute {
            stream: stream
                .and_then(|stream| record.get(stream))
                .map(|node| StreamId(node.first)),
            is_mixed: !matches!(queues[..], [(_, Match::Yes)]),
        }
    }
}
