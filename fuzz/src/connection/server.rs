//! The server: a generated conversation, and a record of its answers to publishes.

use amqp_codec::basic::Properties;
use amqp_codec::conversation::Peer;
use amqp_codec::{Limits, Method, MethodFields, RawFrame, ReplyCode, connection, content, frame};

use super::steps::{FrameMax, Setup};

/// A frame size that is enough for all of these frames.
const WHOLE: u32 = 1 << 20;

/// A server that answers correctly, whatever the steps make it say in between.
pub(super) struct Server {
    pub(super) peer: Peer,
    /// Without a conversation, the peer hears only requests. The steps then decide all confirms and deliveries.
    pub(super) converses: bool,
    tune: connection::Tune,
    next_delivery: u64,
}

impl Server {
    pub(super) fn new(setup: &Setup, peer: Option<Peer>) -> Self {
        Server {
            converses: peer.is_some(),
            peer: peer.unwrap_or_else(|| Peer::server(&[])),
            tune: connection::Tune {
                channel_max: setup.channel_max.into(),
                frame_max: match setup.frame_max {
                    FrameMax::Unlimited => 0,
                    FrameMax::Smallest => frame::FRAME_MIN_SIZE,
                    FrameMax::Usual => 131_072,
                    FrameMax::Any(bytes) => bytes,
                },
                heartbeat: setup.heartbeat.into(),
            },
            next_delivery: 0,
        }
    }

    /// The next delivery tag, above all before it on every channel.
    pub(super) fn next_delivery(&mut self) -> u64 {
        self.next_delivery += 1;
        self.next_delivery
    }

    /// The peer's answer. Without a conversation, it has the limits of the setup, and tags that fit those of the steps.
    pub(super) fn answer(&mut self, heard: &[u8]) -> Vec<u8> {
        self.peer.handle_input(heard);
        let answer = self.peer.take_output();
        let limits = Limits::UNLIMITED;
        let first = RawFrame::parse(&answer, &limits).ok().flatten();
        let Some((first, len)) =
            first.filter(|(raw, _)| raw.kind == frame::METHOD && !self.converses)
        else {
            return answer;
        };
        let changed = match Method::decode(first.payload, &limits) {
            Ok(Method::ConnectionTune(_)) => method(0, &self.tune),
            Ok(Method::BasicGetOk(mut ok)) => {
                ok.delivery_tag = self.next_delivery();
                method(first.channel, &ok)
            }
            _ => return answer,
        };
        [&changed, &answer[len..]].concat()
    }
}

pub(super) fn method(channel: u16, method: &impl MethodFields) -> Vec<u8> {
    crate::encoded(|bytes| frame::encode_method(channel, method, bytes))
}

pub(super) fn message(
    channel: u16,
    method: &impl MethodFields,
    properties: &Properties<'_>,
    body: &[u8],
) -> Vec<u8> {
    crate::encoded(|bytes| content::encode(channel, method, properties, body, WHOLE, bytes))
}

/// The server's answers to publishes and its closes of channels, in their order, whoever chose them.
#[derive(Default)]
pub(super) struct Words {
    /// An incomplete frame.
    rest: Vec<u8>,
    failed: bool,
    words: Vec<Word>,
}

#[derive(Debug, Clone, Copy)]
struct Word {
    channel: u16,
    said: Said,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Said {
    Ack { tag: u64, multiple: bool },
    Nack { tag: u64, multiple: bool },
    Return,
    Close(ReplyCode),
}

/// The first answer to a publish.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Ack,
    Nack,
}

impl Words {
    pub(super) fn hear(&mut self, bytes: &[u8]) {
        if self.failed {
            return;
        }
        let limits = Limits::default().frame_max(u32::MAX);
        let mut input = std::mem::take(&mut self.rest);
        input.extend_from_slice(bytes);
        let mut rest = &input[..];
        loop {
            match RawFrame::parse(rest, &limits) {
                Ok(Some((raw, len))) => {
                    self.hear_frame(&raw, &limits);
                    rest = &rest[len..];
                }
                Ok(None) => break,
                Err(_) => {
                    self.failed = true;
                    return;
                }
            }
        }
        self.rest = rest.to_vec();
    }

    fn hear_frame(&mut self, raw: &RawFrame<'_>, limits: &Limits) {
        if raw.kind != frame::METHOD {
            return;
        }
        let said = match Method::decode(raw.payload, limits) {
            Ok(Method::BasicAck(ack)) => Said::Ack {
                tag: ack.delivery_tag,
                multiple: ack.multiple,
            },
            Ok(Method::BasicNack(nack)) => Said::Nack {
                tag: nack.delivery_tag,
                multiple: nack.multiple,
            },
            Ok(Method::BasicReturn(_)) => Said::Return,
            Ok(Method::ChannelClose(close)) => Said::Close(close.reply_code),
            Ok(_) | Err(_) => return,
        };
        self.words.push(Word {
            channel: raw.channel,
            said,
        });
    }

    /// How many there were.
    pub(super) fn len(&self) -> usize {
        self.words.len()
    }

    /// The first answer to the publish with this number, among the answers in `range`.
    pub(super) fn verdict(
        &self,
        channel: u16,
        seq: u64,
        range: std::ops::Range<usize>,
    ) -> Option<Verdict> {
        let covers = |tag, multiple| tag == seq || (multiple && (tag > seq || tag == 0));
        self.on(channel, range).find_map(|said| match said {
            Said::Ack { tag, multiple } if covers(tag, multiple) => Some(Verdict::Ack),
            Said::Nack { tag, multiple } if covers(tag, multiple) => Some(Verdict::Nack),
            _ => None,
        })
    }

    /// Whether a message came back on the channel.
    pub(super) fn returned(&self, channel: u16, range: std::ops::Range<usize>) -> bool {
        self.on(channel, range).any(|said| said == Said::Return)
    }

    /// Whether the server closed the channel with this code.
    pub(super) fn closed(
        &self,
        channel: u16,
        code: ReplyCode,
        range: std::ops::Range<usize>,
    ) -> bool {
        self.on(channel, range)
            .any(|said| said == Said::Close(code))
    }

    fn on(&self, channel: u16, range: std::ops::Range<usize>) -> impl Iterator<Item = Said> {
        let words = self.words[range].iter();
        words
            .filter(move |word| word.channel == channel)
            .map(|word| word.said)
    }
}
