//! The messages of a stream, and where its consumers read.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use amqp_codec::{Table, Value, basic};

use super::arguments::{age, initial_offset};
use super::letter::Letter;
use super::name::Name;
use super::rules::Offsets;
use super::settings::Settings;

/// About what RabbitMQ stores beside a message.
const OVERHEAD: usize = 100;
/// For how many consumer tags a stream stores an offset.
const STORED_MAX: usize = 4096;

#[derive(Debug)]
pub(super) struct Log {
    offsets: Offsets,
    /// Where a consumer without an offset begins, by its tag. Only for [`Offsets::FromOne`].
    stored: BTreeMap<Name, u64>,
    records: VecDeque<Record>,
    /// The offset of the next record.
    end: u64,
    /// The oldest first. The last one takes new records.
    segments: VecDeque<Segment>,
    bytes: usize,
}

#[derive(Debug)]
struct Record {
    offset: u64,
    time: Instant,
    letter: Arc<Letter>,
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
    /// The tag under which an ack stores `offset`.
    tag: Option<Name>,
    /// It counts each offset one too low, and does not see the newest message.
    lags: bool,
}

impl Log {
    pub(super) fn new(settings: &Settings) -> Self {
        let offsets = settings.rules.offsets;
        let initial = initial_offset(&settings.declared.arguments, settings.rules);
        Self {
            offsets,
            stored: BTreeMap::new(),
            records: VecDeque::new(),
            end: initial.unwrap_or((offsets == Offsets::FromOne).into()),
            segments: VecDeque::new(),
            bytes: 0,
        }
    }

    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = &Arc<Letter>> {
        self.records.iter().map(|record| &record.letter)
    }

    /// Adds a message. Like RabbitMQ, looks at the limits only when a new segment begins.
    pub(super) fn push(&mut self, letter: Arc<Letter>, settings: &Settings, now: Instant) {
        let bytes = OVERHEAD + letter.message.size();
        let is_full = self
            .segments
            .back()
            .is_some_and(|last| last.bytes >= settings.segment_bytes);
        // RabbitMQ begins each further segment with a record of its own, so that offsets have gaps.
        let offset = self.end + u64::from(is_full && self.offsets == Offsets::FromZero);
        self.records.push_back(Record {
            offset,
            time: now,
            letter,
        });
        (self.end, self.bytes) = (offset + 1, self.bytes + bytes);
        if let Some(last) = self.segments.back_mut().filter(|_| !is_full) {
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
            self.bytes -= segment.bytes;
        }
    }

    /// Removes all messages. Offsets go on.
    pub(super) fn clear(&mut self) {
        self.records.clear();
        self.segments.clear();
        self.bytes = 0;
    }

    /// Stores where a consumer reads that has just acked a message.
    pub(super) fn remember(&mut self, cursor: &Cursor) {
        if let Some(tag) = &cursor.tag {
            if self.stored.len() >= STORED_MAX {
                self.stored.pop_first();
            }
            self.stored.insert(tag.clone(), cursor.offset);
        }
    }

    /// Where a consumer with these checked arguments begins. `unix_time` is `now`, counted from 1970.
    pub(super) fn cursor(
        &self,
        consume: &basic::Consume<'_>,
        now: Instant,
        unix_time: Duration,
    ) -> Cursor {
        let (arguments, tag): (&Table<'_>, _) = (&consume.arguments, &consume.consumer_tag);
        let is_from_one: bool = self.offsets == Offsets::FromOne;
        let is_tracked: bool = is_from_one
            && !arguments.contains_key("x-stream-offset")
            && !tag.as_bytes().starts_with(b"amq.ctag-");
        let lags: bool = is_from_one
            && self.records.is_empty()
            && matches!(arguments.get_str("x-stream-offset"), Some("first" | "last"));
        let since = |age: Duration| {
            let older = self
                .records
                .partition_point(|record| now - record.time > age);
            self.records
                .get(older)
                .map_or(self.end, |record| record.offset)
        };
        let offset = match arguments.get("x-stream-offset") {
            None if is_from_one => self.stored.get(tag.as_bytes()).copied().unwrap_or(0),
            None => self.end,
            Some(Value::Timestamp(seconds)) => {
                let age = unix_time.checked_sub(Duration::from_secs(seconds));
                age.map_or(self.end, since)
            }
            Some(value) => match value.as_str() {
                Some("first") => 0,
                Some("last") => self.end.saturating_sub(1),
                Some(text) => age(text).map_or(self.end, since),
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
            offset: if is_from_one {
                offset.min(self.end)
            } else {
                offset
            },
            tag: is_tracked.then(|| tag.clone().into_owned()),
            lags,
            filter,
            wants_unfiltered: arguments.get_bool("x-stream-match-unfiltered") == Some(true),
        }
    }

    /// Moves the cursor to the next message that it wants, and returns that.
    pub(super) fn seek(&self, cursor: &mut Cursor) -> Option<&Arc<Letter>> {
        let lag: u64 = cursor.lags.into();
        let end: u64 = self.end - lag;
        let passed = self
            .records
            .partition_point(|record| record.offset - lag < cursor.offset);
        let found = self
            .records
            .range(passed..)
            .find(|record| record.offset < end && cursor.wants(&record.letter));
        let next: u64 = found
            .map_or(end, |record| record.offset)
            .saturating_sub(lag);
        cursor.offset = cursor.offset.max(next);
        found.map(|record| &record.letter)
    }
}

impl Cursor {
    fn wants(&self, letter: &Letter) -> bool {
        self.filter.as_ref().is_none_or(|filter| {
            let headers = letter.message.headers();
            let value = headers.get_bytes("x-stream-filter-value");
            value.map_or(self.wants_unfiltered, |value| {
                filter.iter().any(|it| it == value)
            })
        })
    }
}
