//! The order in which the unread deliveries of a worker have arrived, over all its consumers. Pure.
//!
//! Each delivery stays in the buffer of its consumer, where a stop or an isolation finds it. The
//! reader only asks here which buffer comes next, so a [reserve](super::reserve) keeps the order
//! of the queue. The arrivals also show at once what a reserve must not hold.

use std::collections::VecDeque;

use super::reserve::{MAX_BYTES, Traffic};
use crate::driver::Admission;

/// Names a consumer from before its basic.consume, because deliveries can overtake the reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::client::consume) struct LaneKey(u64);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::client::consume) enum Role {
    First,
    Reserve,
}

/// What matters of a delivery that has just arrived.
#[derive(Debug, Clone, Copy)]
pub(in crate::client::consume) struct Arrival {
    pub(in crate::client::consume) tag: u64,
    pub(in crate::client::consume) size: usize,
    pub(in crate::client::consume) has_failed: bool,
    pub(in crate::client::consume) has_priority: bool,
}

/// The delivery that the reader should take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::client::consume) struct Turn {
    pub(in crate::client::consume) lane: LaneKey,
    /// The tag of a message that overtakes the reserve, which need not be the first in its buffer.
    pub(in crate::client::consume) urgent: Option<u64>,
}

#[derive(Debug, Default)]
pub(in crate::client::consume) struct Arrivals {
    lanes: Vec<Lane>,
    lanes_so_far: u64,
    /// The deliveries that the reader may take.
    order: VecDeque<Unread>,
    /// Those of `order` that overtake the reserve.
    urgent: VecDeque<(LaneKey, u64)>,
    traffic: Traffic,
}

#[derive(Debug)]
struct Unread {
    lane: LaneKey,
    tag: u64,
    size: usize,
}

/// One consumer.
#[derive(Debug)]
struct Lane {
    key: LaneKey,
    role: Role,
    unread_bytes: usize,
    access: Access,
}

/// Which deliveries of a consumer the reader may take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Access {
    All,
    /// A message that has failed needs the guard, which watches only the first consumer. So the
    /// reader takes from a reserve only what has come before such a message.
    Earlier,
    None,
}

impl Arrivals {
    pub(in crate::client::consume) fn add_lane(&mut self, role: Role) -> LaneKey {
        self.lanes_so_far += 1;
        let key = LaneKey(self.lanes_so_far);
        self.lanes.push(Lane {
            key,
            role,
            unread_bytes: 0,
            access: Access::All,
        });
        key
    }

    /// Nobody will read from this consumer any more, but deliveries may still be on their way.
    pub(in crate::client::consume) fn close_lane(&mut self, key: LaneKey) {
        if let Some(lane) = self.lanes.iter_mut().find(|lane| lane.key == key) {
            lane.access = Access::None;
        }
        self.order.retain(|unread| unread.lane != key);
        self.urgent.retain(|(lane, _)| *lane != key);
    }

    pub(in crate::client::consume) fn remove_lane(&mut self, key: LaneKey) {
        self.close_lane(key);
        self.lanes.retain(|lane| lane.key != key);
    }

    pub(in crate::client::consume) fn arrive(
        &mut self,
        key: LaneKey,
        arrival: Arrival,
    ) -> Admission {
        self.traffic.messages += 1;
        self.traffic.bytes += arrival.size as u64;
        self.traffic.has_failures |= arrival.has_failed;
        self.traffic.has_priorities |= arrival.has_priority;

        let mut lanes = self
            .lanes
            .iter()
            .filter(|lane| lane.access != Access::None || lane.key == key);
        let unread_bytes: usize = lanes.clone().map(|lane| lane.unread_bytes).sum();
        let has_reserve = lanes.any(|lane| lane.role == Role::Reserve);
        let Some(lane) = self.lanes.iter_mut().find(|lane| lane.key == key) else {
            return Admission::Buffer;
        };
        if lane.role == Role::Reserve {
            if arrival.has_failed && lane.access == Access::All {
                lane.access = Access::Earlier;
            }
            let overflows = unread_bytes > MAX_BYTES;
            self.traffic.has_overflowed |= overflows;
            // A requeue could drop a message that has failed, so the end of the consumer decides.
            if overflows && !arrival.has_failed {
                return Admission::Requeue;
            }
        }

        lane.unread_bytes += arrival.size;
        if lane.access == Access::All {
            self.order.push_back(Unread {
                lane: key,
                tag: arrival.tag,
                size: arrival.size,
            });
            // The next urgent message can arrive only once the first consumer has room for it.
            let makes_room = self.traffic.has_priorities && lane.role == Role::First;
            if has_reserve && (arrival.has_priority || makes_room) {
                self.urgent.push_back((key, arrival.tag));
            }
        }
        Admission::Buffer
    }

    pub(in crate::client::consume) fn next(&self) -> Option<Turn> {
        let (lane, urgent) = match self.urgent.front() {
            Some((lane, tag)) => (*lane, Some(*tag)),
            None => (self.order.front()?.lane, None),
        };
        Some(Turn { lane, urgent })
    }

    /// The reader has taken the delivery with this tag.
    pub(in crate::client::consume) fn taken(&mut self, key: LaneKey, tag: u64) {
        self.urgent.retain(|urgent| *urgent != (key, tag));
        let index = self
            .order
            .iter()
            .position(|unread| (unread.lane, unread.tag) == (key, tag));
        if let Some(unread) = index.and_then(|index| self.order.remove(index))
            && let Some(lane) = self.lanes.iter_mut().find(|lane| lane.key == key)
        {
            lane.unread_bytes -= unread.size;
        }
    }

    /// What has arrived in this window.
    pub(in crate::client::consume) fn traffic(&self) -> Traffic {
        self.traffic
    }

    /// Ends a window. Only the priorities are remembered, because the next one may be urgent again.
    pub(in crate::client::consume) fn take_traffic(&mut self) -> Traffic {
        let next = Traffic {
            has_priorities: self.traffic.has_priorities,
            ..Traffic::default()
        };
        std::mem::replace(&mut self.traffic, next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plain(tag: u64, size: usize) -> Arrival {
        Arrival {
            tag,
            size,
            has_failed: false,
            has_priority: false,
        }
    }

    /// Reads everything. `tags` are the unread tags of each lane, in their order.
    fn read(arrivals: &mut Arrivals, mut tags: Vec<(LaneKey, u64)>) -> Vec<u64> {
        let mut take = || {
            let turn = arrivals.next()?;
            let is_next = |it: &(LaneKey, u64)| {
                it.0 == turn.lane && turn.urgent.is_none_or(|tag| tag == it.1)
            };
            let (lane, tag) = tags.remove(tags.iter().position(is_next).unwrap());
            arrivals.taken(lane, tag);
            Some(tag)
        };
        std::iter::from_fn(&mut take).collect()
    }

    #[test]
    fn deliveries_are_read_as_they_came_but_urgent_ones_first_and_none_behind_a_failed_one() {
        let mut arrivals = Arrivals::default();
        let first = arrivals.add_lane(Role::First);
        let reserve = arrivals.add_lane(Role::Reserve);
        let lanes = [
            reserve, first, reserve, reserve, first, reserve, reserve, first,
        ];
        let tags = Vec::from_iter(lanes.into_iter().zip(1..));
        for (lane, tag) in tags.clone() {
            let arrival = Arrival {
                has_priority: [4, 5].contains(&tag),
                has_failed: [6, 8].contains(&tag),
                ..plain(tag, 10)
            };
            assert_eq!(arrivals.arrive(lane, arrival), Admission::Buffer);
        }
        assert_eq!(read(&mut arrivals, tags), [4, 5, 8, 1, 2, 3]);

        assert!(arrivals.take_traffic().has_failures);
        let traffic = arrivals.take_traffic();
        assert!(traffic.has_priorities && !traffic.has_failures);
    }

    #[test]
    fn only_the_reserve_requeues_beyond_the_limit_of_bytes_and_no_failed_message() {
        let mut arrivals = Arrivals::default();
        let first = arrivals.add_lane(Role::First);
        let reserve = arrivals.add_lane(Role::Reserve);
        let failed = Arrival {
            has_failed: true,
            ..plain(5, 1)
        };
        for (lane, arrival, admission, has_overflowed) in [
            (reserve, plain(1, MAX_BYTES), Admission::Buffer, false),
            (reserve, plain(2, 1), Admission::Buffer, false),
            (first, plain(3, 1), Admission::Buffer, false),
            (reserve, plain(4, 1), Admission::Requeue, true),
            (reserve, failed, Admission::Buffer, true),
        ] {
            assert_eq!(arrivals.arrive(lane, arrival), admission, "{arrival:?}");
            assert_eq!(arrivals.traffic().has_overflowed, has_overflowed);
        }

        arrivals.close_lane(reserve);
        assert_eq!(arrivals.arrive(reserve, plain(6, 1)), Admission::Requeue);
        assert_eq!(read(&mut arrivals, vec![(first, 3)]), [3]);
        let next = arrivals.add_lane(Role::Reserve);
        assert_eq!(arrivals.arrive(next, plain(7, 1)), Admission::Buffer);
    }
}
