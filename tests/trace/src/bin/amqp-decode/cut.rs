//! What can be told of a method whose end the capture lacks.

use amqp_codec::{MethodId, RawFrame};
use amqp_trace::Described;

/// Returns `None` for content, and for a frame that was cut before the id of its method.
pub(crate) fn describe(start: &RawFrame<'_>) -> Option<Described> {
    let described = Described::event("cut", "method", &start.method_id()?.to_string());
    Some(match reply(start) {
        Some((code, text)) => described.with("reply_code", code).with("reply_text", text),
        None => described,
    })
}

/// The reply code and text of a close or a return. A text that was cut ends with dots.
pub(crate) fn reply(start: &RawFrame<'_>) -> Option<(u16, String)> {
    let has_reply: bool = matches!(
        start.method_id()?,
        MethodId::CONNECTION_CLOSE | MethodId::CHANNEL_CLOSE | MethodId::BASIC_RETURN
    );
    let fields: &[u8] = start.payload.get(4..).filter(|_| has_reply)?;
    let (code, rest) = fields.split_first_chunk::<2>()?;
    let (length, rest): (&u8, &[u8]) = rest.split_first().unwrap_or((&u8::MAX, &[]));
    let text: String = match rest.get(..usize::from(*length)) {
        Some(whole) => String::from_utf8_lossy(whole).into(),
        None => format!("{}…", String::from_utf8_lossy(rest)),
    };
    Some((u16::from_be_bytes(*code), text))
}
