//! `Assembler::receive` and `Received::encode`, as a proxy uses them.

use std::collections::HashMap;

use amqp_codec::content::{ReceiveError, Received};
use amqp_codec::{Assembler, ContentError, Limits, Method, RawFrame};

use crate::encoded;
use crate::model::{self, BODY, HEADER, METHOD};

/// Small, so that most bodies are split again.
const RELAY_FRAME_MAX: u32 = 100;

#[derive(Default)]
pub(super) struct Channels(HashMap<u16, (Assembler<Method<'static>>, Message)>);

/// What has arrived of a message.
#[derive(Default)]
struct Message {
    method: Option<Vec<u8>>,
    /// The announced size of the body, and the properties.
    header: Option<(u64, Vec<u8>)>,
    body: Vec<u8>,
}

impl Channels {
    pub(super) fn receive(&mut self, raw: &RawFrame<'_>, limits: &Limits) {
        let (assembler, message) = self.0.entry(raw.channel).or_default();
        let relayed = |received: Received<'_>| {
            encoded(|bytes| received.encode(raw.channel, RELAY_FRAME_MAX, bytes))
        };
        let found = assembler
            .receive(raw, limits)
            .map(|received| received.map(relayed));
        match (model::check_payload(raw, limits), found) {
            (Ok(()), found) => {
                assert_eq!(found, message.add(raw, limits).map_err(ReceiveError::from))
            }
            (Err(expected), Err(error @ ReceiveError::Decode(cause))) => {
                assert_eq!(cause.kind, expected.kind);
                assert_eq!(error.reply_code().0, model::reply_code(expected.kind));
            }
            (Err(expected), found) => panic!("{found:?} in place of {expected:?}"),
        }
        assert_eq!(assembler.is_idle(), message.method.is_none());
    }
}

impl Message {
    /// Adds a valid frame. Returns the frames to relay, if it completes a method or a message.
    fn add(
        &mut self,
        raw: &RawFrame<'_>,
        limits: &Limits,
    ) -> Result<Option<Vec<u8>>, ContentError> {
        match (raw.kind, &self.method, &self.header) {
            (METHOD, None, _) => {
                if !model::read_method(raw.payload, limits).is_ok_and(|method| method.spec.content)
                {
                    return Ok(Some(model::write_frame(METHOD, raw.channel, raw.payload)));
                }
                self.method = Some(raw.payload.to_vec());
            }
            (HEADER, Some(_), None) => {
                let header = model::read_header(raw.payload).expect("the frame is valid");
                let (size, max): (u64, u64) = (header.body_size, limits.body_max);
                if header.class != model::BASIC {
                    return Err(ContentError::WrongClass(header.class));
                }
                if size > max {
                    return Err(ContentError::TooLarge { size, max });
                }
                self.header = Some((size, raw.payload[model::FIXED_FIELDS..].to_vec()));
            }
            (BODY, _, &Some((announced, _))) => {
                let size: u64 = (self.body.len() + raw.payload.len()) as u64;
                if size > announced {
                    return Err(ContentError::BodyTooLong { size, announced });
                }
                self.body.extend_from_slice(raw.payload);
            }
            (METHOD, ..) => return Err(ContentError::UnexpectedMethod),
            (HEADER, ..) => return Err(ContentError::UnexpectedHeader),
            (BODY, ..) => return Err(ContentError::UnexpectedBody),
            _ => {}
        }
        Ok(self.take_if_complete(raw.channel))
    }

    fn take_if_complete(&mut self, channel: u16) -> Option<Vec<u8>> {
        let (size, properties) = self.header.as_ref()?;
        if self.body.len() as u64 != *size {
            return None;
        }
        let parts: [&[u8]; 3] = [self.method.as_ref()?, properties, &self.body];
        let frames: Vec<Vec<u8>> = model::write_message(channel, parts, RELAY_FRAME_MAX);
        *self = Message::default();
        Some(frames.concat())
    }
}
