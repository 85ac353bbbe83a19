//! Tells mandatory messages apart by their content, on a channel that adds no header to them.
//!
//! No two messages with one fingerprint are in flight together, so a return belongs to the only one
//! that has its fingerprint. Two different messages may share one: the second then waits.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use amqp_codec::ShortStr;

use super::returns::IncomingReturn;
use crate::config::ConfirmOptions;
use crate::message::Publication;
use crate::proto::brokers::Behaviour;

/// The fingerprint covers this many bytes at each end of a body.
const BODY_SAMPLE: usize = 512;
/// Up to this many publishes that are no longer in flight stay in the map.
const STALE_MAX: usize = 64;

#[derive(Debug)]
pub(super) struct ByContent {
    /// Whether the broker returns a message as it was sent, and before its ack. Otherwise all
    /// messages have one fingerprint.
    is_comparable: bool,
    /// The last publish with each fingerprint.
    last: HashMap<u64, u64>,
}

impl ByContent {
    pub(super) fn new(options: &ConfirmOptions, broker: Behaviour) -> Self {
        ByContent {
            is_comparable: options.compares_contents
                && broker.returns_before_ack
                && broker.returns_properties
                && options.return_wait.is_none(),
            last: HashMap::new(),
        }
    }

    /// The last publish that a return of this message could be taken for.
    pub(super) fn last_like(&self, publication: &Publication) -> Option<u64> {
        self.last.get(&self.of_publication(publication)).copied()
    }

    /// The last publish that looks like the returned message. If the broker returns before it acks,
    /// a confirmed publish can only look like a return that a plugin has changed.
    pub(super) fn find(
        &self,
        returned: &IncomingReturn<'_>,
        is_in_flight: impl Fn(u64) -> bool,
    ) -> Option<u64> {
        let id = returned.id.as_ref();
        let fingerprint = self.fingerprint(returned.route, id, returned.number, returned.body);
        let last = self.last.get(&fingerprint).copied();
        last.filter(|seq| !self.is_comparable || is_in_flight(*seq))
    }

    /// Each publish that may be in flight.
    pub(super) fn publishes(&self) -> impl Iterator<Item = u64> {
        self.last.values().copied()
    }

    /// Records a publish. `in_flight` is the number of those for which `is_in_flight` is true.
    pub(super) fn insert(
        &mut self,
        publication: &Publication,
        seq: u64,
        in_flight: usize,
        is_in_flight: impl Fn(u64) -> bool,
    ) {
        if self.last.len() > STALE_MAX + 2 * in_flight {
            self.last.retain(|_, seq| is_in_flight(*seq));
        }
        self.last.insert(self.of_publication(publication), seq);
    }

    fn of_publication(&self, publication: &Publication) -> u64 {
        let message = &publication.message;
        let route = [&publication.exchange, &publication.routing_key].map(ShortStr::as_bytes);
        let id = super::by_id::id_of(message);
        self.fingerprint(route, id.as_ref(), message.return_number(), message.body())
    }

    /// `number` is the `x-return-number` of a message that a proxy passes on.
    fn fingerprint(
        &self,
        route: [&[u8]; 2],
        id: Option<&ShortStr<'_>>,
        number: Option<u64>,
        body: &[u8],
    ) -> u64 {
        if !self.is_comparable {
            return 0;
        }
        let id = id.map(ShortStr::as_bytes).unwrap_or_default();
        let start = body.get(..BODY_SAMPLE).unwrap_or(body);
        let end = body.get(body.len().saturating_sub(BODY_SAMPLE).max(start.len())..);

        let mut hasher = DefaultHasher::new();
        (route, id, number, body.len(), start, end).hash(&mut hasher);
        hasher.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::BrokerKind;
    use crate::message::Message;

    #[test]
    fn the_map_keeps_what_is_in_flight_and_little_else() {
        let broker = Behaviour::of(BrokerKind::LavinMq);
        let mut by_content = ByContent::new(&ConfirmOptions::default(), broker);
        let numbered = |seq: u64| Publication::new("", "q", Message::new(seq.to_string())).unwrap();
        for next in 1..1000 {
            // The first publish is never confirmed.
            let is_in_flight = |seq| seq == 1 || seq + 1 == next;
            by_content.insert(&numbered(next), next, 2, is_in_flight);
            assert!(by_content.publishes().count() <= STALE_MAX + 5);
            assert_eq!(by_content.last_like(&numbered(1)), Some(1));
        }
    }
}
