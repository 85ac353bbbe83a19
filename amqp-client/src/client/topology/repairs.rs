//! The recorded items that the broker may lack, and when each is tried again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use super::key::Key;
use crate::client::backoff::Backoff;

/// The least time between two retries that cost a connection, however many items wait for one.
const COSTLY_GAP: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Repairs {
    items: BTreeMap<Key, Repair>,
    due: BTreeSet<(Instant, Key)>,
    /// The timers of the items that may cost a connection.
    costly_due: BTreeSet<(Instant, Key)>,
    /// None of those is due before this time.
    next_costly: Option<Instant>,
}

/// Lives until the item is declared, across connections.
pub(super) struct Repair {
    /// A step for the item waits for its turn.
    pub(super) is_queued: bool,
    /// The item has failed on this connection, or has cost the last one.
    pub(super) has_failed: bool,
    /// The item may have cost a connection.
    pub(super) is_costly: bool,
    /// The last attempt got no answer.
    pub(super) is_unanswered: bool,
    /// The last attempt has failed with an error that is not temporary, and the next one has not begun.
    pub(super) is_refused: bool,
    is_given_up: bool,
    retry_at: Option<Instant>,
    steady: Backoff,
    slow: Backoff,
}

/// When to try a failed item again.
pub(super) enum Retry {
    Soon,
    Slowly,
    Never,
}

impl Repair {
    /// Whether the next attempt waits for its timer.
    pub(super) fn is_waiting(&self) -> bool {
        self.retry_at.is_some()
    }
}

impl Repairs {
    pub(super) fn get(&self, key: &Key) -> Option<&Repair> {
        self.items.get(key)
    }

    pub(super) fn get_mut(&mut self, key: &Key) -> Option<&mut Repair> {
        self.items.get_mut(key)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Key, &Repair)> {
        self.items.iter()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (&Key, &mut Repair)> {
        self.items.iter_mut()
    }

    /// Notes that the broker may lack an item. Returns whether the caller must queue a step for it. An item that costs
    /// connections keeps to its delay.
    pub(super) fn want(&mut self, key: &Key) -> bool {
        let repair = self.entry(key);
        if repair.is_queued || repair.is_given_up || repair.is_costly && repair.retry_at.is_some() {
            return false;
        }
        (repair.is_queued, repair.is_refused) = (true, false);
        self.set_timer(key, None);
        true
    }

    /// Like [`want`](Self::want), but at a later time. Does nothing if the item is under repair already.
    pub(super) fn want_at(&mut self, key: &Key, at: Instant) {
        if !self.items.contains_key(key) {
            self.entry(key);
            self.set_timer(key, Some(at));
        }
    }

    /// Returns the time of the next attempt.
    pub(super) fn failed(&mut self, key: &Key, retry: Retry, now: Instant) -> Option<Instant> {
        let repair = self.items.get_mut(key)?;
        let at = match retry {
            Retry::Soon => Some(now + repair.steady.next()),
            Retry::Slowly => Some(now + repair.slow.next()),
            Retry::Never => None,
        };
        (repair.has_failed, repair.is_given_up) = (true, at.is_none());
        self.set_timer(key, at);
        at
    }

    pub(super) fn remove(&mut self, key: &Key) {
        self.set_timer(key, None);
        if self.items.remove(key).is_some_and(|it| it.is_costly) {
            // The broker may have recovered, so the next item need not wait.
            self.next_costly = None;
        }
    }

    pub(super) fn next_due(&self) -> Option<Instant> {
        self.first_due().map(|(at, _)| at)
    }

    pub(super) fn take_due(&mut self, now: Instant) -> Option<Key> {
        let key = self.first_due().filter(|(at, _)| *at <= now)?.1.clone();
        if self.get(&key).is_some_and(|it| it.is_costly) {
            self.next_costly = Some(now + COSTLY_GAP);
        }
        self.set_timer(&key, None);
        Some(key)
    }

    fn first_due(&self) -> Option<(Instant, &Key)> {
        let costly = self.costly_due.first();
        let costly = costly.map(|(at, key)| (self.next_costly.map_or(*at, |it| it.max(*at)), key));
        let other = self.due.first().map(|(at, key)| (*at, key));
        costly.into_iter().chain(other).min()
    }

    fn entry(&mut self, key: &Key) -> &mut Repair {
        self.items.entry(key.clone()).or_insert_with(|| Repair {
            is_queued: false,
            has_failed: false,
            is_costly: false,
            is_unanswered: false,
            is_refused: false,
            is_given_up: false,
            retry_at: None,
            steady: Backoff::steady(),
            slow: Backoff::slow(),
        })
    }

    fn set_timer(&mut self, key: &Key, at: Option<Instant>) {
        let Some(repair) = self.items.get_mut(key) else {
            return;
        };
        if let Some(old) = std::mem::replace(&mut repair.retry_at, at) {
            let timer = (old, key.clone());
            self.due.remove(&timer);
            self.costly_due.remove(&timer);
        }
        let timers = match repair.is_costly {
            true => &mut self.costly_due,
            false => &mut self.due,
        };
        timers.extend(at.map(|at| (at, key.clone())));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn costly_items_take_turns_until_one_succeeds() {
        let (mut repairs, began) = (Repairs::default(), Instant::now());
        for name in ["a", "b", "c", "cheap"] {
            let key = Key::Queue(name.try_into().unwrap());
            repairs.entry(&key).is_costly = name != "cheap";
            repairs.failed(&key, Retry::Slowly, began);
        }
        let now = began + Duration::from_secs(60);
        let taken = std::iter::from_fn(|| repairs.take_due(now));
        assert_eq!(taken.count(), 2, "the cheap item and one other");
        let now = now + COSTLY_GAP;
        assert_eq!(repairs.next_due(), Some(now));
        let second = repairs.take_due(now).unwrap();
        assert_eq!(repairs.take_due(now), None);
        repairs.remove(&second);
        assert!(repairs.take_due(now).is_some());
    }
}
