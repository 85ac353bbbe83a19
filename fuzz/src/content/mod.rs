mod kept;
mod steps;

use amqp_codec::basic::Properties;
use amqp_codec::content::{Content, ContentError, SmallContent};
use amqp_codec::{Assembler, ContentHeader, Limits};
use arbitrary::Unstructured;
use bytes::Bytes;

use crate::encoded;
use crate::model::{self, BASIC, SMALL_BODY};
use kept::Kept;
use steps::{Offset, Source, Step};

/// A larger body is announced, but not sent.
const LARGEST_SENT: u64 = 1 << 17;

/// Contents on several channels with interleaved frames. Each is assembled, or fails, as on its channel alone.
pub fn content(data: &[u8]) {
    let mut u = Unstructured::new(data);
    let Ok(body_max) = u.arbitrary::<u16>() else {
        return;
    };
    let limits = Limits::default().body_max(u64::from(body_max) * 3);
    let mut channels: [Channel<'_>; 3] = Default::default();
    let mut starts = 0;
    while !u.is_empty() {
        let Ok((channel, step)) = u.arbitrary::<(u8, Step<'_>)>() else {
            return;
        };
        starts += 1;
        let index = usize::from(channel) % channels.len();
        channels[index].take(step, starts, &limits);
    }
    for channel in channels {
        channel.kept.check();
    }
}

/// An assembler, and its expected state.
#[derive(Default)]
struct Channel<'a> {
    assembler: Assembler<u32>,
    kept: Kept,
    /// The body frames so far. Each has other bytes.
    frames: u8,
    expected: Expected<'a>,
}

#[derive(Debug, Default)]
enum Expected<'a> {
    #[default]
    Method,
    Header(Started<'a>),
    Body {
        started: Started<'a>,
        /// The properties, encoded.
        properties: Vec<u8>,
        body: Vec<u8>,
        size: u64,
    },
}

#[derive(Debug)]
struct Started<'a> {
    method: u32,
    strings: [&'a [u8]; 4],
}

impl<'a> Channel<'a> {
    fn take(&mut self, step: Step<'a>, method: u32, limits: &Limits) {
        match step {
            Step::Method => {
                let expected = match self.expected {
                    Expected::Method => Ok(()),
                    Expected::Header(_) | Expected::Body { .. } => {
                        Err(ContentError::UnexpectedMethod)
                    }
                };
                assert_eq!(self.assembler.expect_method(), expected);
            }
            Step::Start { strings } => {
                let strings = strings.map(|string| &string[..string.len().min(255)]);
                self.start(Started { method, strings });
            }
            Step::Header { size, properties } => {
                let header = ContentHeader {
                    class_id: BASIC,
                    body_size: size.bytes(limits),
                    properties,
                };
                self.header(&header, limits);
            }
            Step::OddHeader(header) => self.header(&header, limits),
            Step::Body { len, source } => self.body(len.into(), source, limits),
            Step::Rest { offset, source } => {
                if let Expected::Body { body, size, .. } = &self.expected {
                    self.body(offset.added_to(size - body.len() as u64), source, limits);
                }
            }
            Step::Message {
                size,
                first_part,
                source,
            } => {
                let (strings, properties, offset) =
                    ([&b"name"[..]; 4], Properties::EMPTY, Offset::Exact);
                let len: u16 = first_part.min(size.bytes(limits) as u16);
                for step in [
                    Step::Start { strings },
                    Step::Header { size, properties },
                    Step::Body { len, source },
                    Step::Rest { offset, source },
                ] {
                    self.take(step, method, limits);
                }
            }
            Step::Reset => {
                self.assembler.reset();
                self.expected = Expected::Method;
            }
            Step::DropBody => {
                if let Some((body, copy)) = self.kept.bodies.pop_front() {
                    assert_eq!(body, copy);
                }
            }
            Step::ReleaseBuffers => self.kept.buffers.release_idle(),
        }
        let in_progress: Option<u32> = match &self.expected {
            Expected::Method => None,
            Expected::Header(started) | Expected::Body { started, .. } => Some(started.method),
        };
        assert_eq!(self.assembler.method_mut().copied(), in_progress);
        assert_eq!(self.assembler.is_idle(), in_progress.is_none());
    }

    fn start(&mut self, started: Started<'a>) {
        let result = self.assembler.start(started.method, &started.strings);
        match self.expected {
            Expected::Method => {
                assert_eq!(result, Ok(()));
                self.expected = Expected::Header(started);
            }
            Expected::Header(_) | Expected::Body { .. } => {
                check_error(result.err(), Some(ContentError::UnexpectedMethod));
            }
        }
    }

    fn header(&mut self, header: &ContentHeader<'_>, limits: &Limits) {
        let payload = encoded(|bytes| header.encode(bytes));
        let result = self.assembler.header(header, &payload, limits);
        let size = header.body_size;
        let expected = match &self.expected {
            Expected::Method | Expected::Body { .. } => Err(ContentError::UnexpectedHeader),
            Expected::Header(_) if header.class_id != BASIC => {
                Err(ContentError::WrongClass(header.class_id))
            }
            Expected::Header(_) if size > limits.body_max => Err(ContentError::TooLarge {
                size,
                max: limits.body_max,
            }),
            Expected::Header(_) => Ok(()),
        };
        match (expected, std::mem::take(&mut self.expected)) {
            (Ok(()), Expected::Header(started)) => {
                self.expected = Expected::Body {
                    started,
                    properties: encoded(|bytes| header.properties.encode(bytes)),
                    body: Vec::new(),
                    size,
                };
                self.check(result, limits);
            }
            (expected, before) => {
                check_error(result.err(), expected.err());
                self.expected = before;
            }
        }
    }

    fn body(&mut self, len: u64, source: Source, limits: &Limits) {
        if len > LARGEST_SENT {
            return;
        }
        self.frames = self.frames.wrapping_add(1);
        let frame: Bytes = pattern(self.frames, len as usize + 8).into();
        let payload: &[u8] = &frame[7..frame.len() - 1];
        let result = match source {
            Source::Borrowed => self
                .assembler
                .body_in(payload, None, &mut self.kept.buffers),
            Source::Shared => self.assembler.body(payload, Some(&frame)),
            Source::Elsewhere => self
                .assembler
                .body(payload, Some(&frame.slice(..frame.len() - 2))),
        };
        let Expected::Body { body, size, .. } = &mut self.expected else {
            check_error(result.err(), Some(ContentError::UnexpectedBody));
            return;
        };
        let received = body.len() as u64 + payload.len() as u64;
        if received > *size {
            let error = ContentError::BodyTooLong {
                size: received,
                announced: *size,
            };
            check_error(result.err(), Some(error));
            return;
        }
        body.extend_from_slice(payload);
        self.check(result, limits);
    }

    /// The content is returned if it is complete, and is the one that was sent. `SmallContent` returns the same.
    fn check(&mut self, result: Result<Option<Content<u32>>, ContentError>, limits: &Limits) {
        let found = result.expect("as announced");
        let complete = matches!(&self.expected, Expected::Body { body, size, .. } if body.len() as u64 == *size);
        assert_eq!(found.is_some(), complete);
        let Some(found) = found else { return };
        let Expected::Body {
            started,
            properties,
            body,
            size,
        } = std::mem::take(&mut self.expected)
        else {
            return;
        };
        let found: Bytes = is_as_sent(found, &started, &properties, &body);

        let header: Vec<u8> = model::write_header(size, &properties);
        let small =
            |body, body_max: u64| SmallContent::new(&header, body, &limits.body_max(body_max));
        let whole: Option<SmallContent<'_>> = small(&body, size);
        assert_eq!(whole.is_some(), (1..=SMALL_BODY).contains(&size));
        if let Some(whole) = whole {
            let found = Content::from_small(started.method, &started.strings, &whole);
            is_as_sent(found, &started, &properties, &body);
            assert_eq!(
                (small(&body, size - 1), small(&body[1..], size)),
                (None, None)
            );
        }
        if size > SMALL_BODY && self.kept.bodies.len() < 16 {
            self.kept.bodies.push_back((found, body));
        }
    }
}

/// Bytes that differ with `first` and with their place.
fn pattern(first: u8, len: usize) -> Vec<u8> {
    let period: Vec<u8> = (0..13)
        .map(|place: u8| first.wrapping_add(place * 19))
        .collect();
    let mut bytes: Vec<u8> = period.repeat(len / period.len() + 1);
    bytes.truncate(len);
    bytes
}

fn check_error(found: Option<ContentError>, expected: Option<ContentError>) {
    assert_eq!(found, expected);
    let code = |error: ContentError| match error {
        ContentError::TooLarge { .. } => 311,
        ContentError::BodyTooLong { .. } => 501,
        _ => 505,
    };
    assert_eq!(found.map(|error| error.reply_code().0), expected.map(code));
}

/// Returns the body.
fn is_as_sent(found: Content<u32>, started: &Started<'_>, properties: &[u8], body: &[u8]) -> Bytes {
    assert_eq!(found.method, started.method);
    for (index, string) in started.strings.iter().enumerate() {
        assert_eq!(found.string(index), *string);
    }
    assert_eq!(found.string(started.strings.len()), b"");
    assert_eq!(found.encoded_properties(), properties);
    assert_eq!(Properties::decode(properties), Ok(found.properties()));
    assert_eq!(found.body(), body);
    assert_eq!(found.to_body(), body);
    let strings: usize = started.strings.iter().map(|string| string.len()).sum();
    assert_eq!(found.size(), strings + properties.len() + body.len());
    let _ = format!("{found:?}");
    assert_eq!(found.clone().map(drop).take_body(), body);
    let (method, owned, rest) = found.into_parts();
    assert_eq!((method, &rest[..]), (started.method, body));
    assert_eq!(encoded(|bytes| owned.encode(bytes)), properties);
    rest
}
