//! Queues of futures that wait for room to publish, for confirms, or for the end of a channel.
//!
//! A channel has *room* for a message if the message fits within the in-flight limits and the outgoing buffer, and the
//! broker does not block publishing. A channel's *slot* is its index in `State::channels`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Poll, Waker};

use super::{ChannelSlot, OutcomeWaker, State};
use crate::driver::later::{Later, Wakeup};
use crate::error::{Closed, NotSent};
use crate::proto::{ChannelId, ConfirmStatus, Connection, PublishSeq, RoomNeeded};

/// The futures that wait on one channel, in the order in which they began to wait. `T` describes what a future waits
/// for.
pub(super) struct Queue<T> {
    waiting: BTreeMap<u64, (T, Option<Waker>)>,
    next: u64,
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Queue {
            waiting: BTreeMap::new(),
            next: 0,
        }
    }
}

impl<T> Queue<T> {
    /// Adds a future, and assigns its `key` on the first call. A future that already has a key keeps its position.
    pub(super) fn add(
        &mut self,
        key: &mut Option<u64>,
        condition: T,
        wakeup: &mut Wakeup<'_>,
        later: &mut Later,
    ) {
        let key = *key.get_or_insert_with(|| {
            self.next += 1;
            self.next
        });
        let (_, waker) = self.waiting.entry(key).or_insert((condition, None));
        wakeup.store(waker, later);
    }

    pub(super) fn remove(&mut self, key: u64, later: &mut Later) {
        if let Some((_, waker)) = self.waiting.remove(&key) {
            later.drop(waker);
        }
    }

    pub(super) fn wake_all(&mut self, later: &mut Later) {
        let waiting = std::mem::take(&mut self.waiting).into_values();
        later.wake(waiting.filter_map(|(_, waker)| waker));
    }
}

/// The publishes that wait for room.
///
/// Room is not reserved for a woken future, because that future might never be polled again. Whichever publish runs
/// first uses the room. The connection's task therefore wakes the futures in groups (*waves*) of growing size, until
/// the room is used up.
///
/// Thousands of tasks that publish on one channel need this. If all of 10,000 woke each time, a
/// publish would take twice the CPU time.
#[derive(Default)]
pub(super) struct RoomWaiters {
    pub(super) queue: Queue<RoomNeeded>,
    /// The number of futures that earlier waves have woken. The next wave wakes up to `max(woken, FIRST_WAVE)` futures.
    /// `woken` is reset to 0 when a wave finds no more futures that can publish.
    woken: usize,
}

/// The outcomes that a future waits for.
#[derive(Clone, Copy)]
pub(crate) enum Settled {
    /// Those of all publishes up to this one.
    Through(PublishSeq),
    /// Any, once the channel has had more than this many.
    MoreThan(u64),
}

impl Settled {
    fn is_reached(self, conn: &Connection<OutcomeWaker>, id: ChannelId) -> bool {
        match self {
            Settled::Through(seq) => conn.settled_through(id, seq),
            Settled::MoreThan(count) => conn
                .confirm_status(id)
                .is_none_or(|status| status.counts.settled() > count),
        }
    }
}

/// The number of futures that the first wave wakes.
const FIRST_WAVE: usize = 8;

impl State {
    /// Returns `Ready` when the channel has room for the message, or when the publish can never succeed. On `Pending`,
    /// sets `reason` to the cause of the wait. `key` identifies the future's queue entry, which
    /// [`forget_room`](Self::forget_room) removes.
    pub(in crate::driver) fn poll_room(
        &mut self,
        slot: usize,
        key: &mut Option<u64>,
        need: RoomNeeded,
        reason: &mut NotSent,
        wakeup: &mut Wakeup<'_>,
    ) -> Poll<()> {
        match room_for(&mut self.conn, self.channels[slot].id, need) {
            Err(why) if why.is_temporary() => *reason = why,
            Ok(()) | Err(_) => return Poll::Ready(()),
        }
        let room = &mut self.channels[slot].room.queue;
        room.add(key, need, wakeup, &mut self.later);
        self.mark_awaited(slot);
        Poll::Pending
    }

    pub(in crate::driver) fn forget_room(&mut self, slot: usize, key: u64) {
        let room = &mut self.channels[slot].room.queue;
        room.remove(key, &mut self.later);
    }

    /// Returns `Ready` when the outcomes have come, or the channel has ended. `key` identifies the future's queue entry, which
    /// [`forget_settled`](Self::forget_settled) removes.
    pub(in crate::driver) fn poll_settled(
        &mut self,
        slot: usize,
        key: &mut Option<u64>,
        outcomes: Settled,
        wakeup: &mut Wakeup<'_>,
    ) -> Poll<()> {
        let channel = &mut self.channels[slot];
        if channel.closed.is_some() || outcomes.is_reached(&self.conn, channel.id) {
            return Poll::Ready(());
        }
        channel.settling.add(key, outcomes, wakeup, &mut self.later);
        self.mark_awaited(slot);
        Poll::Pending
    }

    pub(in crate::driver) fn forget_settled(&mut self, slot: usize, key: u64) {
        let settling = &mut self.channels[slot].settling;
        settling.remove(key, &mut self.later);
    }

    /// Returns `Ready` when the channel has ended. `key` identifies the future's queue entry, which
    /// [`forget_end`](Self::forget_end) removes.
    pub(in crate::driver) fn poll_end(
        &mut self,
        slot: usize,
        key: &mut Option<u64>,
        wakeup: &mut Wakeup<'_>,
    ) -> Poll<Arc<Closed>> {
        let channel = &mut self.channels[slot];
        if let Some(closed) = &channel.closed {
            return Poll::Ready(closed.clone());
        }
        channel.ending.add(key, (), wakeup, &mut self.later);
        Poll::Pending
    }

    pub(in crate::driver) fn forget_end(&mut self, slot: usize, key: u64) {
        let ending = &mut self.channels[slot].ending;
        ending.remove(key, &mut self.later);
    }

    /// Returns the status of the publishes on a channel in confirm mode.
    pub(in crate::driver) fn confirm_status(&self, slot: usize) -> ConfirmStatus {
        let channel = &self.channels[slot];
        if channel.closed.is_some() {
            return ConfirmStatus {
                counts: channel.final_counts,
                ..ConfirmStatus::default()
            };
        }
        self.conn.confirm_status(channel.id).unwrap_or_default()
    }

    fn mark_awaited(&mut self, slot: usize) {
        if !self.awaited.contains(&slot) {
            self.awaited.push(slot);
        }
    }

    /// Wakes one wave of publishes on each channel that has room, and wakes the futures whose confirms have arrived.
    /// Returns `true` if more waiting publishes may fit. In that case, the caller must call this method again after the
    /// woken futures have been polled.
    pub(in crate::driver) fn wake_awaited(&mut self) -> bool {
        let mut has_more_to_wake = false;
        let mut awaited = std::mem::take(&mut self.awaited);
        awaited.retain(|slot| {
            has_more_to_wake |= self.wake_for_room(*slot);
            self.wake_settled(*slot);
            let channel = &self.channels[*slot];
            let waiting = &channel.room.queue.waiting;
            !(waiting.is_empty() && channel.settling.waiting.is_empty())
        });
        self.awaited = awaited;
        has_more_to_wake
    }

    fn wake_for_room(&mut self, slot: usize) -> bool {
        let ChannelSlot { id, room, .. } = &mut self.channels[slot];
        let waiting = &mut room.queue.waiting;
        let mut key = 0;
        for _ in 0..room.woken.max(FIRST_WAVE) {
            let Some(next) = next_with_room(&mut self.conn, *id, waiting.range(key..)) else {
                room.woken = 0;
                return false;
            };
            key = next;
            room.woken += 1;
            if let Some((_, waker)) = waiting.remove(&key) {
                self.later.wake(waker);
            }
        }
        !waiting.is_empty()
    }

    fn wake_settled(&mut self, slot: usize) {
        let channel = &mut self.channels[slot];
        let id = channel.id;
        channel.settling.waiting.retain(|_, (outcomes, waker)| {
            let settled = outcomes.is_reached(&self.conn, id);
            if settled {
                self.later.wake(waker.take());
            }
            !settled
        });
    }
}

/// Checks whether the channel is open and has the room that `need` describes.
fn room_for(
    conn: &mut Connection<OutcomeWaker>,
    id: ChannelId,
    need: RoomNeeded,
) -> Result<(), NotSent> {
    let view = conn.channel(id)?;
    view.check_open()?;
    view.room_for(need)
}

/// Returns the key of the first publish that can stop waiting. A message that does not fit holds up all later messages,
/// so that small messages do not starve a large message. There is one exception. With
/// `ConfirmOptions::without_return_numbers`, a mandatory message waits for the confirms of all earlier mandatory
/// messages. Messages that are not mandatory may overtake the waiting message.
fn next_with_room<'a>(
    conn: &mut Connection<OutcomeWaker>,
    id: ChannelId,
    mut waiting: impl Iterator<Item = (&'a u64, &'a (RoomNeeded, Option<Waker>))>,
) -> Option<u64> {
    let mut has_to_wait =
        |need| matches!(room_for(conn, id, need), Err(reason) if reason.is_temporary());
    let (key, (need, _)) = waiting.next()?;
    if !has_to_wait(*need) {
        return Some(*key);
    }
    let not_mandatory = RoomNeeded {
        mandatory: false,
        ..*need
    };
    if has_to_wait(not_mandatory) {
        return None;
    }
    // Skips the other mandatory messages, because they all wait for the same confirms.
    let (key, (need, _)) = waiting.find(|(_, (need, _))| !need.mandatory)?;
    (!has_to_wait(*need)).then_some(*key)
}
