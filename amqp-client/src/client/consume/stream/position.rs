//! A subscription's position in a stream, as a pure state machine. The broker does not keep it.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use amqp_codec::Value;

use crate::declare::StreamOffset;
use crate::mutex::Mutex;
use crate::proto::{Delivery, STREAM_OFFSET};

/// How many bytes of each end of a body are in its fingerprint.
const FINGERPRINTED: usize = 128;

/// Where a consumer starts, in terms that still hold after an outage.
#[derive(Debug, Clone, Copy)]
pub(in crate::client::consume) enum Start {
    At(StreamOffset),
    /// This long before the subscription began.
    Before(Duration),
}

impl Start {
    /// Reads the argument `x-stream-offset`. `None` if only the start of the stream is sure to skip nothing, as for `last`.
    pub(in crate::client::consume) fn of(offset: Option<Value<'_>>) -> Option<Start> {
        let offset = match offset.unwrap_or("next".into()) {
            Value::Timestamp(seconds) => {
                StreamOffset::Timestamp(UNIX_EPOCH.checked_add(Duration::from_secs(seconds))?)
            }
            offset => match offset.as_str() {
                Some("next") => return Some(Start::Before(Duration::ZERO)),
                Some(interval) => return duration(interval).map(Start::Before),
                None => StreamOffset::Offset(offset.as_i64()?.try_into().ok()?),
            },
        };
        Some(Start::At(offset))
    }
}

/// Reads an interval such as `7D`, with the units of RabbitMQ.
fn duration(interval: &str) -> Option<Duration> {
    const DAY: u64 = 86_400;
    let seconds = [365 * DAY, 30 * DAY, DAY, 3600, 60, 1];
    let mut units = "YMDhms".chars().zip(seconds);
    let (count, unit) =
        units.find_map(|(name, unit)| interval.strip_suffix(name).zip(Some(unit)))?;
    Some(Duration::from_secs(unit.checked_mul(count.parse().ok()?)?))
}

/// Identifies a message of a stream. The offset alone does not, because a stream that is declared again starts at 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::client::consume) struct Mark {
    pub(in crate::client::consume) offset: u64,
    fingerprint: u64,
}

impl Mark {
    pub(in crate::client::consume) fn of(message: &Delivery) -> Option<Mark> {
        let offset = message.header(STREAM_OFFSET)?.as_i64()?.try_into().ok()?;
        let body = message.body();
        let ends = (
            body.chunks(FINGERPRINTED).next(),
            body.rchunks(FINGERPRINTED).next(),
        );
        let mut hasher = DefaultHasher::new();
        (message.message_id(), body.len(), ends).hash(&mut hasher);
        let fingerprint = hasher.finish();
        Some(Mark {
            offset,
            fingerprint,
        })
    }
}

#[derive(Debug, Default)]
pub(in crate::client::consume) struct Position {
    /// The messages up to `last` that the application has not settled, by offset.
    unsettled: BTreeMap<u64, Mark>,
    last: Option<Mark>,
    pub(in crate::client::consume) gaps: Option<Gaps>,
}

/// The position of a subscription, as one of its consumers sees it.
#[derive(Debug, Clone, Default)]
pub(in crate::client::consume) struct Track {
    pub(in crate::client::consume) position: Arc<Mutex<Position>>,
    /// The next offset to hand out. Consumers that follow each other without an interruption share
    /// it, because the deliveries of the earlier ones are still valid.
    pub(super) cursor: Arc<AtomicU64>,
}

impl Track {
    /// Returns whether the application needs this message.
    pub(in crate::client::consume) fn deliver(&self, mark: Mark) -> bool {
        let next: u64 = mark.offset.saturating_add(1);
        self.cursor.fetch_max(next, Ordering::Relaxed) < next && self.position.lock().deliver(mark)
    }

    /// Records that the application is done with a message.
    pub(in crate::client::consume) fn move_past(&self, offset: Option<u64>) {
        if let Some(offset) = offset {
            self.position.lock().settle(offset);
        }
    }
}

/// Offsets that a running consumer has skipped. Retention causes that, but so do filters and the broker's own records.
#[derive(Debug, Clone, Copy)]
pub(in crate::client::consume) struct Gaps {
    /// The offset after the first gap.
    pub(in crate::client::consume) first_end: u64,
    pub(in crate::client::consume) offsets: u64,
}

impl Position {
    /// The message at which the next consumer starts. It is a known one, so it shows whether the stream is the same.
    pub(in crate::client::consume) fn anchor(&self) -> Option<Mark> {
        self.unsettled.values().next().copied().or(self.last)
    }

    /// Records the first message of a consumer. Returns how many earlier messages the application will never settle,
    /// because the stream's retention has removed them.
    pub(in crate::client::consume) fn start_at(&mut self, first: Mark) -> u64 {
        let kept = self.unsettled.split_off(&first.offset);
        let unsettled = std::mem::replace(&mut self.unsettled, kept).len() as u64;
        unsettled + self.advance(first)
    }

    /// Returns whether the application needs this message: it is new, or was not settled.
    pub(in crate::client::consume) fn deliver(&mut self, mark: Mark) -> bool {
        let skipped = self.advance(mark);
        if skipped > 0 {
            let first = Gaps {
                first_end: mark.offset,
                offsets: 0,
            };
            self.gaps.get_or_insert(first).offsets += skipped;
        }
        self.unsettled.contains_key(&mark.offset)
    }

    /// Records the message if it is new. Returns the number of offsets between it and the one before.
    fn advance(&mut self, mark: Mark) -> u64 {
        if self.last.is_some_and(|last| last.offset >= mark.offset) {
            return 0;
        }
        self.unsettled.insert(mark.offset, mark);
        let before = self.last.replace(mark);
        before.map_or(0, |before| mark.offset - before.offset - 1)
    }

    /// Whether more messages are unsettled than a stream hands out. Other consumers have settled them.
    pub(in crate::client::consume) fn outgrows_a_stream(&self) -> bool {
        self.unsettled.len() > 2 * usize::from(u16::MAX)
    }

    pub(in crate::client::consume) fn settle(&mut self, offset: u64) {
        self.unsettled.remove(&offset);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retention_loses_the_unsettled_and_the_unseen_messages() {
        let mark = |offset| Mark {
            offset,
            fingerprint: 0,
        };
        for (first, lost, anchor) in [(11, 0, 11), (12, 1, 13), (15, 2, 15), (20, 7, 20)] {
            let mut position = Position::default();
            assert_eq!(position.start_at(mark(10)), 0);
            assert!((10..15).all(|offset| position.deliver(mark(offset))));
            for offset in [10, 12, 14] {
                position.settle(offset);
            }
            assert_eq!(position.start_at(mark(first)), lost);
            assert_eq!(position.anchor(), Some(mark(anchor)));
        }
    }
}
