//! `link::Input`: after each read, it must hand out exactly the frames that have arrived.

use amqp_codec::content::Content;
use amqp_codec::link::{Input, InputError, InputFrame, NotAmqp};
use amqp_codec::{DecodeError, Limits, MethodId, RawFrame};
use bytes::Bytes;

use super::stream::{Start, Stream};
use crate::encoded;
use crate::model::{self, BODY, Field, HEADER, HEARTBEAT, METHOD};

/// An `InputFrame` that owns its bytes.
#[derive(Debug, PartialEq)]
enum Item {
    Method(Vec<u8>),
    Ack {
        tag: u64,
        multiple: bool,
    },
    /// The method, the properties and the body.
    Content([Vec<u8>; 3]),
    Header {
        payload: Vec<u8>,
        offset: u64,
    },
    Body(Vec<u8>),
    Heartbeat,
}

pub(super) fn check_input(stream: &Stream<'_>) {
    let content_method: MethodId = match stream.is_from_client {
        true => MethodId::BASIC_PUBLISH,
        false => MethodId::BASIC_DELIVER,
    };
    let mut input: Input = Input::new(Limits::server(0), content_method);
    input.set_limits(stream.limits);
    let mut model: Model<'_> = Model {
        stream,
        content_method,
        received: 0,
        at: 0,
    };
    for read in stream.reads() {
        input.reserve(read.len());
        input.buffer().extend_from_slice(read);
        model.received += read.len();
        if !model.check_read(&mut input) {
            // A failed input discards whatever comes.
            input
                .buffer()
                .extend_from_slice(&model::write_frame(HEARTBEAT, 0, &[]));
            assert_eq!(input.decode(1, |frame, _| panic!("{frame:?}")), Ok(false));
            assert!(input.unhandled().is_empty() && !input.resume());
            return;
        }
    }
}

pub(super) fn method_id(kind: u8, payload: &[u8]) -> Option<MethodId> {
    match (kind, payload) {
        (METHOD, &[c0, c1, m0, m1, ..]) => Some(MethodId {
            class: u16::from_be_bytes([c0, c1]),
            method: u16::from_be_bytes([m0, m1]),
        }),
        _ => None,
    }
}

/// Why the model stops before its number of frames.
enum Stop {
    Incomplete,
    /// The stream cannot be read any further.
    Lost(InputError),
    /// Only this method or heartbeat is invalid.
    Skipped(DecodeError, Option<MethodId>),
}

struct Model<'a> {
    stream: &'a Stream<'a>,
    content_method: MethodId,
    /// How much of the stream has arrived, and how much of it is handled.
    received: usize,
    at: usize,
}

impl<'a> Model<'a> {
    fn unhandled(&self) -> &'a [u8] {
        &self.stream.bytes[self.at..self.received]
    }

    /// Decodes all that has arrived. Returns false if the input has failed for good.
    fn check_read(&mut self, input: &mut Input) -> bool {
        if self.at == 0 && self.stream.is_from_client {
            match (Start::of(self.unhandled()), input.protocol_header()) {
                (Start::ProtocolHeader(header), found) => assert_eq!(found, Ok(Some(header))),
                (Start::Undecided, Ok(None)) => return true,
                (Start::Other, Err(NotAmqp)) => return false,
                (_, found) => panic!("{found:?}"),
            }
            self.at = 8;
        }
        loop {
            self.check_position(input);
            let (result, stop) = self.check_decode(input);
            match stop {
                None => assert_eq!(result, Ok(true)),
                Some(Stop::Incomplete) => {
                    assert_eq!(result, Ok(false));
                    return true;
                }
                Some(Stop::Lost(error)) => {
                    assert_eq!((result, input.failed_method()), (Err(error), None));
                    assert!(!input.resume());
                    return false;
                }
                Some(Stop::Skipped(error, id)) => {
                    assert_eq!((result, input.failed_method()), (Err(error.into()), id));
                    // Streams of both kinds also try what happens without `resume`.
                    if self.stream.max_frames % 4 == 3 {
                        return false;
                    }
                    assert!(input.resume());
                }
            }
        }
    }

    fn check_position(&self, input: &Input) {
        let next: &[u8] = self.unhandled();
        assert_eq!(
            (input.received(), input.unhandled()),
            (self.received as u64, next)
        );
        let channel: Option<u16> = next
            .get(1..3)
            .map(|two| u16::from_be_bytes([two[0], two[1]]));
        assert_eq!(input.next_channel(), channel);
        let id: Option<MethodId> = next
            .get(7..)
            .and_then(|payload| method_id(next[0], payload));
        assert_eq!(input.next_method(), id);
    }

    /// Compares the frames of one call, and returns its result with the model's.
    fn check_decode(&mut self, input: &mut Input) -> (Result<bool, InputError>, Option<Stop>) {
        let mut count: usize = 0;
        let result = input.decode(self.stream.max_frames, |frame, shared: Option<&Bytes>| {
            let start: usize = self.at;
            assert_eq!(Some((frame.channel(), item_of(frame))), self.next().ok());
            if let Some(shared) = shared {
                assert_eq!(shared, &self.stream.bytes[start..self.at]);
            }
            count += 1;
        });
        assert!(count <= self.stream.max_frames);
        let stop =
            (count < self.stream.max_frames).then(|| self.next().expect_err("a frame is left"));
        (result, stop)
    }

    fn next(&mut self) -> Result<(u16, Item), Stop> {
        let offset: u64 = self.at as u64;
        let in_stream = |error: DecodeError| DecodeError {
            offset: offset + error.offset,
            ..error
        };
        match (self.at, Start::of(self.unhandled()), self.unhandled()) {
            (0, Start::ProtocolHeader(header), _) => {
                return Err(Stop::Lost(InputError::Protocol(header)));
            }
            (0, Start::Undecided, _) => return Err(Stop::Incomplete),
            (0, Start::Other, [21, 3, ..]) => return Err(Stop::Lost(InputError::Tls)),
            _ => {}
        }
        let limits: &Limits = &self.stream.limits;
        let frame = model::read_frame(self.unhandled(), limits);
        let frame = frame.map_err(|error| Stop::Lost(in_stream(error).into()))?;
        let (raw, len) = frame.ok_or(Stop::Incomplete)?;
        self.at += len;
        // The reader of a header judges it later.
        if raw.kind != HEADER
            && let Err(error) = model::check_payload(&raw, limits)
        {
            return Err(Stop::Skipped(
                in_stream(error),
                method_id(raw.kind, raw.payload),
            ));
        }
        let payload: Vec<u8> = raw.payload.to_vec();
        let item: Item = match raw.kind {
            METHOD if raw.channel == 0 => Item::Method(payload),
            METHOD => ack(&raw)
                .or_else(|| self.small_message(&raw))
                .unwrap_or(Item::Method(payload)),
            HEADER => Item::Header {
                payload,
                offset: offset + 7,
            },
            BODY => Item::Body(payload),
            _ => Item::Heartbeat,
        };
        Ok((raw.channel, item))
    }

    /// Takes the next two frames if they are the valid header and the whole small body of `method`.
    fn small_message(&mut self, method: &RawFrame<'_>) -> Option<Item> {
        let limits: &Limits = &self.stream.limits;
        let (header, header_len) = model::read_frame(self.unhandled(), limits).ok()??;
        let (body, body_len) =
            model::read_frame(&self.unhandled()[header_len..], limits).ok()??;
        let announced: model::Header<'_> = model::read_header(header.payload).ok()?;
        let is_small_message: bool = method_id(METHOD, method.payload) == Some(self.content_method)
            && (header.kind, header.channel) == (HEADER, method.channel)
            && (body.kind, body.channel) == (BODY, method.channel)
            && (announced.class, announced.body_size) == (model::BASIC, body.payload.len() as u64)
            && (1..=limits.body_max.min(model::SMALL_BODY)).contains(&announced.body_size);
        is_small_message.then(|| {
            self.at += header_len + body_len;
            let properties: &[u8] = &header.payload[model::FIXED_FIELDS..];
            Item::Content([method.payload, properties, body.payload].map(Vec::from))
        })
    }
}

fn ack(raw: &RawFrame<'_>) -> Option<Item> {
    let method: model::Method<'_> = model::read_method(raw.payload, &Limits::UNLIMITED).ok()?;
    match (
        method.spec.name,
        method.field("delivery_tag")?,
        method.field("multiple")?,
    ) {
        ("basic.ack", Field::Number(tag), Field::Bit(multiple)) => {
            Some(Item::Ack { tag, multiple })
        }
        _ => None,
    }
}

fn item_of(frame: InputFrame<'_>) -> Item {
    match frame {
        InputFrame::Method { method, .. } => Item::Method(encoded(|bytes| method.encode(bytes))),
        InputFrame::Ack { tag, multiple, .. } => Item::Ack { tag, multiple },
        InputFrame::Content {
            method, content, ..
        } => {
            let whole: Content<()> = Content::from_small((), &[], content);
            let properties: Vec<u8> = whole.encoded_properties().to_vec();
            assert_eq!(content.header_len(), model::FIXED_FIELDS + properties.len());
            Item::Content([
                encoded(|bytes| method.encode(bytes)),
                properties,
                whole.body().to_vec(),
            ])
        }
        InputFrame::Header {
            payload, offset, ..
        } => Item::Header {
            payload: payload.to_vec(),
            offset,
        },
        InputFrame::Body { payload, .. } => Item::Body(payload.to_vec()),
        InputFrame::Heartbeat => Item::Heartbeat,
    }
}
