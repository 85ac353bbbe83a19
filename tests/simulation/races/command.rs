//! A method with its content, which moves as a whole.

use amqp_client::codec::frame::{BODY, HEADER, OwnedFrame};
use amqp_client::codec::{Method, MethodId};
use bytes::{Buf, BytesMut};

#[derive(Clone)]
pub(super) struct Command {
    pub(super) method: Method<'static>,
    pub(super) content: Vec<OwnedFrame>,
}

impl Command {
    pub(super) fn new(method: impl Into<Method<'static>>) -> Self {
        Command {
            method: method.into(),
            content: Vec::new(),
        }
    }

    pub(super) fn has_stream_offset(&self) -> bool {
        const NAME: &[u8] = b"x-stream-offset";
        let header = self.content.first();
        header.is_some_and(|header| header.payload.windows(NAME.len()).any(|part| part == NAME))
    }

    pub(super) fn encode(&self, channel: u16, buffer: &mut BytesMut) {
        self.method.encode_frame(channel, buffer).unwrap();
        for frame in &self.content {
            frame.as_raw().encode(buffer).unwrap();
        }
    }
}

/// What comes next in one direction of a channel.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum Expected {
    #[default]
    Method,
    Header,
    Body(u64),
}

impl Expected {
    pub(super) fn after(self, frame: &OwnedFrame) -> Self {
        let left: u64 = match (frame.as_raw().method_id(), frame.kind, self) {
            (
                Some(
                    MethodId::BASIC_PUBLISH
                    | MethodId::BASIC_DELIVER
                    | MethodId::BASIC_GET_OK
                    | MethodId::BASIC_RETURN,
                ),
                ..,
            ) => return Expected::Header,
            // The size follows the class and the weight.
            (_, HEADER, _) => (&frame.payload[4..]).get_u64(),
            (_, BODY, Expected::Body(left)) => left - frame.payload.len() as u64,
            _ => 0,
        };
        match left {
            0 => Expected::Method,
            left => Expected::Body(left),
        }
    }
}
