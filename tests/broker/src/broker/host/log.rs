//! The messages of a stream, and where its consumers read.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use amqp_codec::{Table, Value};

use super::arguments::age;
use super::letter::Letter;
use super::settings::Settings;

/// About what RabbitMQ stores beside a message.
const OVERHEAD: usize = 100;

#[derive(Debug, Default)]
pub(super) struct Log {
    records: VecDeque<(Instant, Arc<Letter>)>,
    /// The offset of the first record.
    first: u64,
    /// The oldest first. The last one takes new records.
    segments: VecDeque<Segment>,
    bytes: usize,
}

#[derive(Debug)]
struct Segment {
    records: usize,
    bytes: usize,
    newest: Instant,
}

/// What a consumer reads.
#[derive(Debug, Default)]
pub(super) struct Cursor {
    /// The next offset to look at.
    pub(super) offset: u64,
    /// The wanted values of the header `x-stream-filter-value`.
    filter: Option<Vec<Vec<u8>>>,
    wants_unfiltered: bool,
}

impl Log {
    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = &Arc<Letter>> {
        self.records.iter().map(|(_, letter)| letter)
    }

    fn end(&self) -> u64 {
        self.first + self.records.len() as u64
    }

    /// Adds a message. Like RabbitMQ, looks at the limits only when a new segment begins.
    pub(super) fn push(&mut self, letter: Arc<Letter>, settings: &Settings, now: Instant) {
        let bytes = OVERHEAD + letter.message.size();
        self.records.push_back((now, letter));
        self.bytes += bytes;
        if let Some(last) = self.segments.back_mut()
            && last.bytes < settings.segment_bytes
        {
            (last.records, last.bytes, last.newest) = (last.records + 1, last.bytes + bytes, now);
            return;
        }
        let (records, newest) = (1, now);
        self.segments.push_back(Segment {
            records,
            bytes,
            newest,
        });
        while self.segments.len() > 1
            && let Some(oldest) = self.segments.front()
            && (settings.max_bytes.is_some_and(|max| self.bytes > max)
                || settings
                    .max_age
                    .is_some_and(|max| now - oldest.newest > max))
        {
            self.drop_segment();
        }
    }

    fn drop_segment(&mut self) {
        if let Some(segment) = self.segments.pop_front() {
            self.records.drain(..segment.records);
            self.first += segment.records as u64;
            self.bytes -= segment.bytes;
        }
    }

    /// Removes all messages. Offsets go on.
    pub(super) fn clear(&mut self) {
        let first = self.end();
        *self = Self {
            first,
            ..Self::default()
        };
    }

    /// Where a consumer with these checked arguments begins. `unix_time` is `now`, counted from 1970.
    pub(super) fn cursor(
        &self,
        arguments: &Table<'_>,
        now: Instant,
        unix_time: Duration,
    ) -> Cursor {
        let since = |age: Duration| {
            let older = self.records.partition_point(|(time, _)| now - *time > age);
            self.first + older as u64
        };
        let offset = match arguments.get("x-stream-offset") {
            None => self.end(),
            Some(Value::Timestamp(seconds)) => {
                let age = unix_time.checked_sub(Duration::from_secs(seconds));
                age.map_or(self.end(), since)
            }
            Some(value) => match value.as_str() {
                Some("first") => self.first,
                Some("last") => self.end().saturating_sub(1),
                Some(text) => age(text).map_or(self.end(), since),
                None => value
                    .as_i64()
                    .and_then(|it| it.try_into().ok())
                    .unwrap_or(0),
            },
        };
        let bytes = |value: Value<'_>| value.as_bytes().map(<[u8]>::to_vec);
        let filter = arguments
            .get("x-stream-filter")
            .and_then(|filter| match filter {
                Value::Array(values) => Some(values.iter().filter_map(bytes).collect()),
                value => Some(vec![bytes(value)?]),
            });
        Cursor {
            offset,
            filter,
            wants_unfiltered: arguments.get_bool("x-stream-match-unfiltered") == Some(true),
        }
    }

    /// Moves the cursor to the next message that it wants, and returns that.
    pub(super) fn seek(&self, cursor: &mut Cursor) -> Option<&Arc<Letter>> {
        cursor.offset = cursor.offset.max(self.first);
        loop {
            let (_, letter) = self
                .records
                .get((cursor.offset - self.first).try_into().ok()?)?;
            let is_wanted = cursor.filter.as_ref().is_none_or(|filter| {
                let headers = letter.message.headers();
                let value = headers.get_bytes("x-stream-filter-value");
                value.map_or(cursor.wants_unfiltered, |value| {
                    filter.iter().any(|it| it == value)
                })
            });
            if is_wanted {
                return Some(letter);
            }
            cursor.offset += 1;
        }
    }
}
