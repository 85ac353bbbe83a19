//! The publish numbers of a channel in confirm mode, and the acks and nacks that settle them.

use std::collections::BTreeSet;

/// Publishes that are not settled yet, and those whose ack or nack was not sent yet.
#[derive(Debug, Default)]
pub(super) struct Confirms {
    last: u64,
    open: BTreeSet<u64>,
    acked: BTreeSet<u64>,
    nacked: BTreeSet<u64>,
}

impl Confirms {
    /// Counts a publish and returns its number.
    pub(super) fn publish(&mut self) -> u64 {
        self.last = self.last.saturating_add(1);
        self.open.insert(self.last);
        self.last
    }

    /// How many publishes the broker has neither confirmed nor rejected.
    pub(super) fn open(&self) -> usize {
        self.open.len()
    }

    /// Settles a publish. False if it was settled before.
    pub(super) fn settle(&mut self, number: u64, is_ack: bool) -> bool {
        let open = self.open.remove(&number);
        if open {
            let settled = match is_ack {
                true => &mut self.acked,
                false => &mut self.nacked,
            };
            settled.insert(number);
        }
        open
    }

    /// How many acks and nacks were not sent yet.
    pub(super) fn gathered(&self) -> usize {
        self.acked.len().saturating_add(self.nacked.len())
    }

    pub(super) fn is_gathered(&self, number: u64) -> bool {
        self.acked.contains(&number) || self.nacked.contains(&number)
    }

    /// Like [`flush`](Self::flush), but keeps the publishes from `end` on.
    pub(super) fn flush_below(&mut self, end: Option<u64>, send: impl FnMut(bool, u64, bool)) {
        let Some(end) = end else {
            return self.flush(send);
        };
        let acked: BTreeSet<u64> = self.acked.split_off(&end);
        let nacked: BTreeSet<u64> = self.nacked.split_off(&end);
        self.flush(send);
        (self.acked, self.nacked) = (acked, nacked);
    }

    /// Calls `send` with `is_ack`, tag and `multiple` for each ack or nack that settles the collected publishes.
    ///
    /// One method settles all publishes before the first that is open or has the other outcome. `multiple` also covers
    /// publishes that were settled earlier, but clients ignore them.
    fn flush(&mut self, mut send: impl FnMut(bool, u64, bool)) {
        let first_acked = self.acked.first().copied();
        let mut flush = |is_ack, settled: &mut BTreeSet<u64>, other: Option<u64>| {
            let end = self.open.first().copied().into_iter().chain(other).min();
            let above = end.map_or_else(BTreeSet::new, |end| settled.split_off(&end));
            if let Some(highest) = settled.last() {
                send(is_ack, *highest, settled.len() > 1);
            }
            settled.clear();
            above
                .into_iter()
                .for_each(|number| send(is_ack, number, false));
        };
        flush(false, &mut self.nacked, first_acked);
        // The nacks have been sent, so `multiple` may cover them.
        flush(true, &mut self.acked, None);
    }
}

#[cfg(test)]
mod tests {
    use std::vec::Vec;

    use super::*;

    fn flushed(confirms: &mut Confirms) -> Vec<(&'static str, u64, bool)> {
        let mut sent = Vec::new();
        confirms.flush(|is_ack, tag, multiple| {
            sent.push((if is_ack { "ack" } else { "nack" }, tag, multiple));
        });
        sent
    }

    #[test]
    fn confirms_become_few_methods_that_cover_nothing_open() {
        let mut confirms = Confirms::default();
        for number in 1..=12 {
            assert_eq!(confirms.publish(), number);
        }
        let mut settle = |acks: &[u64], nacks: &[u64]| {
            let acked = acks.iter().all(|number| confirms.settle(*number, true));
            assert!(acked && nacks.iter().all(|number| confirms.settle(*number, false)));
            flushed(&mut confirms)
        };
        assert_eq!(settle(&[1], &[]), [("ack", 1, false)]);
        assert_eq!(
            settle(&[3, 2, 6], &[]),
            [("ack", 3, true), ("ack", 6, false)]
        );
        // An ack may cover publishes that were settled before.
        assert_eq!(
            settle(&[5, 7], &[4]),
            [("nack", 4, false), ("ack", 7, true)]
        );
        // A nack does not cover a later ack.
        let both = [("nack", 8, false), ("nack", 10, false), ("ack", 9, false)];
        assert_eq!(settle(&[9], &[8, 10]), both);
        assert_eq!(settle(&[], &[11, 12]), [("nack", 12, true)]);
        assert_eq!(settle(&[], &[]), []);
        // Each publish is settled once.
        assert!(!confirms.settle(4, true) && !confirms.settle(7, false));
        assert!(!confirms.settle(13, true) && confirms.open() == 0);
    }
}
