//! What can be told of a method whose end the capture lacks.

use amqp_codec::{Frame, Method, MethodId, RawFrame, ReplyCode, ShortStr, channel, connection};

use crate::Described;

const DOTS: &[u8] = "…".as_bytes();

/// Returns `None` for content, and for a frame that was cut before the id of its method.
pub(crate) fn describe(start: &RawFrame<'_>) -> Option<Described> {
    let described = Described::event("cut", "method", &start.method_id()?.to_string());
    Some(match reply(start) {
        Some((code, text)) => described
            .with("reply_code", code.0)
            .with_string("reply_text", &text),
        None => described,
    })
}

/// What is left of a close. It names no method, because that comes last in the frame.
pub(crate) fn close(start: &RawFrame<'_>) -> Option<Frame<'static>> {
    let (reply_code, reply_text) = reply(start)?;
    let method: Method<'static> = match start.method_id()? {
        MethodId::CHANNEL_CLOSE => Method::ChannelClose(channel::Close {
            reply_code,
            reply_text,
            ..Default::default()
        }),
        MethodId::CONNECTION_CLOSE => Method::ConnectionClose(connection::Close {
            reply_code,
            reply_text,
            ..Default::default()
        }),
        _ => return None,
    };
    Some(Frame::Method {
        channel: start.channel,
        method,
    })
}

/// The reply code and text of a close or a return. A text that was cut ends with dots.
fn reply(start: &RawFrame<'_>) -> Option<(ReplyCode, ShortStr<'static>)> {
    let has_reply: bool = matches!(
        start.method_id()?,
        MethodId::CONNECTION_CLOSE | MethodId::CHANNEL_CLOSE | MethodId::BASIC_RETURN
    );
    let fields: &[u8] = start.payload.get(4..).filter(|_| has_reply)?;
    let (code, rest) = fields.split_first_chunk::<2>()?;
    let (length, rest): (&u8, &[u8]) = rest.split_first().unwrap_or((&u8::MAX, &[]));
    let room: usize = usize::from(u8::MAX) - DOTS.len();
    let text: Vec<u8> = match rest.get(..usize::from(*length)) {
        Some(whole) => whole.into(),
        None => [rest.get(..room).unwrap_or(rest), DOTS].concat(),
    };
    Some((ReplyCode(u16::from_be_bytes(*code)), text.try_into().ok()?))
}
