//! The messages of a load: keys and bodies, made when the program runs and used in turn, and the properties.
//!
//! With one key and one body for every message, the measurement would miss costs of a real publisher: strings of
//! different lengths, memory that is not in the cache, and bytes that the compiler does not know.

use std::time::Duration;

use bytes::Bytes;
use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::wire;

/// The number of keys, and the largest number of bodies.
pub const VARIETY: usize = 1_000;
/// The most bytes of all bodies together, because they are part of the measured memory.
const BODIES_LEN: usize = 1 << 20;
/// How long a confirm may take.
pub const CONFIRM_TIMEOUT: Duration = Duration::from_secs(30);

/// The properties of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub enum Kind {
    /// As services send them: persistent, mandatory, with a content type and a unique id.
    #[default]
    Standard,
    /// The same with a trace header.
    Traced,
    /// No properties, and not mandatory.
    Empty,
}

impl Kind {
    /// Its name on the command line.
    pub fn name(self) -> String {
        self.to_possible_value()
            .map_or_else(String::new, |value| value.get_name().into())
    }
}

/// The content type of every message but the empty one.
pub const CONTENT_TYPE: &str = "application/json";
/// The name of the trace header, as W3C Trace Context has it.
pub const TRACE_HEADER: &str = "traceparent";
/// The value of the trace header.
pub const TRACE: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

/// The id of every delivery.
pub const DELIVERED_ID: &str = "0123456789abcdef";
/// The header that a load reads from each delivery.
pub const ATTEMPT_HEADER: &str = "attempt";
/// Its value.
pub const ATTEMPT: i64 = 3;

/// The encoded properties of every delivery: three headers, and five properties besides.
pub fn delivered_properties() -> Vec<u8> {
    let mut headers = Vec::new();
    for (name, value) in [(TRACE_HEADER, TRACE), ("tenant", "acme")] {
        wire::put_short(&mut headers, name.as_bytes());
        headers.push(b'S');
        wire::put_long(&mut headers, value.as_bytes());
    }
    wire::put_short(&mut headers, ATTEMPT_HEADER.as_bytes());
    headers.push(b'l');
    headers.extend(ATTEMPT.to_be_bytes());

    // Content type, headers, delivery mode, message id, timestamp, app id.
    let mut out = 0b1011_0000_1100_1000_u16.to_be_bytes().to_vec();
    wire::put_short(&mut out, CONTENT_TYPE.as_bytes());
    wire::put_long(&mut out, &headers);
    out.push(2);
    wire::put_short(&mut out, DELIVERED_ID.as_bytes());
    out.extend(1_700_000_000_u64.to_be_bytes());
    wire::put_short(&mut out, b"billing");
    out
}

/// Makes the ids of messages: 16 hexadecimal digits, on the stack.
#[derive(Debug, Clone, Default)]
pub struct Ids(u64);

impl Ids {
    /// The next id.
    #[inline]
    #[expect(clippy::should_implement_trait, reason = "there is always a next id")]
    pub fn next(&mut self) -> [u8; 16] {
        self.0 += 1;
        Ids::of(self.0)
    }

    /// The id of the message with this number.
    #[inline]
    pub fn of(number: u64) -> [u8; 16] {
        std::array::from_fn(|at| b"0123456789abcdef"[(number >> (60 - 4 * at)) as usize & 15])
    }
}

/// A thousand messages, with routing keys of 7 to 14 octets and bodies of `size` octets.
pub fn messages(size: usize) -> Vec<(String, Bytes)> {
    // The same bytes in every run, so that two runs differ only in their number of messages.
    let mut random = SplitMix(0x5EED);
    let keys: Vec<_> = (0..VARIETY)
        .map(|number| {
            let width = 3 + (random.next() % 8) as usize;
            format!("key.{number:0width$}")
        })
        .collect();
    let bodies: Vec<Bytes> = (0..(BODIES_LEN / size.max(1)).clamp(1, VARIETY))
        .map(|_| (0..size).map(|_| random.next() as u8).collect())
        .collect();
    keys.into_iter()
        .zip(bodies.iter().cycle().cloned())
        .collect()
}

/// The keys and bodies that a load publishes.
#[derive(Debug, Clone)]
pub struct Contents {
    pub(crate) turns: Vec<(String, Bytes)>,
    pub(crate) new_bodies: bool,
}

impl Contents {
    /// The key and the body of the message with this number. A new body becomes a `Vec` without a
    /// copy.
    #[inline]
    pub fn get(&self, number: u64) -> (&str, Bytes) {
        let (key, body) = &self.turns[number as usize % VARIETY];
        match self.new_bodies {
            true => (key, body.to_vec().into()),
            false => (key, body.clone()),
        }
    }
}

/// Items that are used in turn, again and again.
#[derive(Debug, Clone)]
pub struct Turns<T> {
    items: Vec<T>,
    next: usize,
}

impl<T> Turns<T> {
    /// Of what each of `items` is made into.
    ///
    /// # Errors
    /// That of `make`.
    pub fn try_of<S, E>(items: Vec<S>, make: impl Fn(S) -> Result<T, E>) -> Result<Turns<T>, E> {
        let items = items.into_iter().map(make).collect::<Result<_, E>>()?;
        Ok(Turns { items, next: 0 })
    }

    /// The next one; after the last one the first.
    #[inline]
    #[expect(
        clippy::should_implement_trait,
        reason = "an iterator cannot lend its items"
    )]
    pub fn next(&mut self) -> &T {
        let at = self.next;
        self.next = if at + 1 == self.items.len() {
            0
        } else {
            at + 1
        };
        &self.items[at]
    }
}

/// The results of a load, between its warm-up and the last outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Report {
    /// Publishes with the expected outcome, or consumed messages.
    pub acked: u64,
    /// Calls of the allocator, in all threads: allocations and reallocations.
    pub allocations: u64,
    /// Processor time of all threads, with that of the kernel for them.
    #[serde(rename = "cpu_ns", with = "nanoseconds")]
    pub cpu: Duration,
    /// Elapsed time.
    #[serde(rename = "wall_ns", with = "nanoseconds")]
    pub wall: Duration,
    /// The peak of resident memory since the start of the process, in bytes.
    pub peak_memory: u64,
    /// How long single messages took, if that was measured.
    pub latency: Option<Latency>,
    /// The broker's processor time in nanoseconds, if that was measured.
    pub broker_cpu_ns: Option<u64>,
    /// How often a thread went to sleep (voluntary context switches), if that was measured.
    pub sleeps: Option<u64>,
}

/// How long single messages took.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Latency {
    /// The median in nanoseconds.
    pub p50_ns: u64,
    /// The 99th percentile in nanoseconds.
    pub p99_ns: u64,
}

impl Latency {
    /// Of these times in nanoseconds, which it sorts. `None` if there are none.
    pub fn of(times: &mut [u64]) -> Option<Latency> {
        times.sort_unstable();
        Some(Latency {
            p50_ns: *times.get(times.len() / 2)?,
            p99_ns: *times.get(times.len() * 99 / 100)?,
        })
    }
}

impl Report {
    /// One line of JSON, which [`Report::parse`] reads.
    pub fn to_line(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    /// Reads what [`Report::to_line`] wrote. Nothing when it is not all there.
    pub fn parse(line: &str) -> Option<Report> {
        serde_json::from_str(line).ok()
    }
}

mod nanoseconds {
    use std::time::Duration;

    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(super) fn serialize<S: Serializer>(time: &Duration, to: S) -> Result<S::Ok, S::Error> {
        (time.as_nanos() as u64).serialize(to)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
        u64::deserialize(from).map(Duration::from_nanos)
    }
}

/// The generator of Steele, Lea and Flood. It is good enough to make different bytes.
struct SplitMix(u64);

impl SplitMix {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^ (mixed >> 31)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_report_is_read_as_it_is_written() {
        let report = Report {
            acked: 1,
            allocations: 2,
            cpu: Duration::from_nanos(3),
            wall: Duration::from_secs(4),
            peak_memory: 5,
            latency: Some(Latency {
                p50_ns: 6,
                p99_ns: 7,
            }),
            broker_cpu_ns: Some(8),
            sleeps: Some(9),
        };
        assert_eq!(Report::parse(&report.to_line()), Some(report));
        assert_eq!(Report::parse("{\"acked\":1}"), None);
    }

    #[test]
    fn bodies_are_few_where_they_are_large() {
        for (size, count) in [(0, 1), (1_024, 1_000), (65_536, 16), (16 << 20, 1)] {
            let messages = messages(size);
            assert!(messages.iter().all(|(_, body)| body.len() == size));
            let bodies: BTreeSet<_> = messages.iter().map(|(_, body)| body.as_ptr()).collect();
            // Empty ones need no place of their own.
            assert_eq!(bodies.len(), count, "{size}");
        }
    }

    #[test]
    fn each_id_is_new() {
        let mut ids = Ids(0x0123_4567_89ab_cdee);
        assert_eq!(
            [ids.next(), ids.next()],
            [*b"0123456789abcdef", *b"0123456789abcdf0"]
        );
    }

    #[test]
    fn turns_begin_again_after_the_last() {
        let mut turns = Turns::try_of(vec![1, 2, 3], |number| Ok::<_, ()>(10 * number)).unwrap();
        let taken: Vec<_> = (0..5).map(|_| *turns.next()).collect();
        assert_eq!(taken, [10, 20, 30, 10, 20]);
    }
}
