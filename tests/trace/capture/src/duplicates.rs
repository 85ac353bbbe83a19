//! Recognises a connection that the capture also has under other addresses. NAT changes addresses
//! and ports, but not the sequence numbers, which each end begins at random.

use std::collections::VecDeque;
use std::net::SocketAddr;

use crate::segment::Segment;

/// How many segments of each connection are compared. The first alone would not do, because a
/// capture can begin between a packet and its copy.
const COMPARED: u8 = 8;
/// How many of these are remembered in all. A copy follows within microseconds.
const REMEMBERED: usize = 512;

/// What is known of one connection.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Comparison {
    /// So many of its segments were like no other.
    Distinct(u8),
    /// It repeats the connection between these addresses.
    Duplicate([SocketAddr; 2]),
    Reported,
}

/// The first segments of the latest connections.
#[derive(Debug, Default)]
pub(crate) struct FirstSegments(VecDeque<Seen>);

#[derive(Debug)]
struct Seen {
    /// The sequence number and the acknowledgement.
    numbers: (u32, u32),
    addresses: [SocketAddr; 2],
}

impl FirstSegments {
    /// Returns what is known of the connection between `addresses` after this segment.
    pub(crate) fn compare(
        &mut self,
        known: Comparison,
        addresses: [SocketAddr; 2],
        segment: &Segment<'_>,
    ) -> Comparison {
        let (Comparison::Distinct(count @ ..COMPARED), Some(ack)) = (known, segment.ack) else {
            return known;
        };
        if segment.bytes.is_empty() {
            return known;
        }
        let numbers: (u32, u32) = (segment.sequence, ack);
        let hosts = |pair: [SocketAddr; 2]| pair.map(|address| address.ip());
        let is_original =
            |seen: &&Seen| seen.numbers == numbers && hosts(seen.addresses) != hosts(addresses);
        if let Some(original) = self.0.iter().find(is_original).map(|seen| seen.addresses) {
            // Otherwise each of the two could count as the other's duplicate.
            self.0.retain(|seen| seen.addresses != addresses);
            return Comparison::Duplicate(original);
        }
        self.0.truncate(REMEMBERED - 1);
        self.0.push_front(Seen { numbers, addresses });
        Comparison::Distinct(count + 1)
    }
}
