//! What is right and what is not, said of events alone: no connection, no clock. The same verdicts hold for what a
//! client sends to a server.

use std::fmt;

use amqp_codec::basic::Properties;
use amqp_codec::{Limits, OwnedFrame, OwnedMethod, RawTable, ReplyCode, channel, connection};

use crate::wire::event::Event;
use crate::wire::failure::Failure;

/// Reply codes of which any will do: `ReplyCode::NOT_FOUND.into()`, `[ReplyCode::FRAME_ERROR, ..].into()`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Codes(Vec<ReplyCode>);

impl Codes {
    /// Whether it is one of them.
    pub fn contains(&self, code: ReplyCode) -> bool {
        self.0.contains(&code)
    }
}

impl From<ReplyCode> for Codes {
    fn from(code: ReplyCode) -> Self {
        Self(vec![code])
    }
}

impl From<&[ReplyCode]> for Codes {
    fn from(codes: &[ReplyCode]) -> Self {
        Self(codes.to_vec())
    }
}

impl<const N: usize> From<[ReplyCode; N]> for Codes {
    fn from(codes: [ReplyCode; N]) -> Self {
        Self(codes.to_vec())
    }
}

impl fmt::Display for Codes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, code) in self.0.iter().enumerate() {
            write!(f, "{}{code}", if at == 0 { "" } else { " or " })?;
        }
        Ok(())
    }
}

/// The frame, which must be on this channel.
fn frame_on(event: &Event, channel: u16) -> Option<&OwnedFrame> {
    match event {
        Event::Frame(frame) if frame.channel == channel => Some(frame),
        _ => None,
    }
}

/// This method on this channel.
///
/// # Errors
/// Something else.
pub fn method<M: OwnedMethod>(event: &Event, channel: u16) -> Result<M, Failure> {
    frame_on(event, channel)
        .and_then(|_| event.typed())
        .ok_or_else(|| Failure::unexpected(format_args!("{} on channel {channel}", M::ID), event))
}

/// The close of this channel with one of these codes.
///
/// # Errors
/// Something else.
pub fn channel_error(
    event: &Event,
    channel: u16,
    codes: &Codes,
) -> Result<channel::Close<'static>, Failure> {
    frame_on(event, channel)
        .and_then(|_| event.typed::<channel::Close<'static>>())
        .filter(|close| codes.contains(close.reply_code))
        .ok_or_else(|| {
            Failure::unexpected(
                format_args!("channel.close {codes} on channel {channel}"),
                event,
            )
        })
}

/// The close of the connection with one of these codes.
///
/// # Errors
/// Something else.
pub fn connection_error(
    event: &Event,
    codes: &Codes,
) -> Result<connection::Close<'static>, Failure> {
    frame_on(event, 0)
        .and_then(|_| event.typed::<connection::Close<'static>>())
        .filter(|close| codes.contains(close.reply_code))
        .ok_or_else(|| Failure::unexpected(format_args!("connection.close {codes}"), event))
}

/// A message has the properties that it was published with, headers included. A server may add to them.
///
/// # Errors
/// One is missing, or has another value.
pub fn kept(published: &Properties<'_>, got: &Properties<'_>) -> Result<(), Failure> {
    let mut rest = got.clone();
    let headers = match (&published.headers, rest.headers.take()) {
        (Some(published), Some(got)) => headers_kept(published, &got),
        (published, _) => published.is_none(),
    };
    macro_rules! keep {
        ($($property:ident)*) => { $(
            if published.$property.is_none() {
                rest.$property = None;
            }
        )* };
    }
    keep!(content_type content_encoding delivery_mode priority correlation_id reply_to expiration);
    keep!(message_id timestamp kind user_id app_id cluster_id);
    let published = Properties {
        headers: None,
        ..published.clone()
    };
    match headers && rest == published {
        true => Ok(()),
        false => Err(
            Failure::new("the properties as published", "other properties")
                .detail(format_args!("{got:?}")),
        ),
    }
}

/// Every entry is there with its value, and type; a table that cannot be read has none.
pub fn headers_kept(published: &RawTable<'_>, got: &RawTable<'_>) -> bool {
    let (Ok(published), Ok(got)) = (
        published.decode(&Limits::UNLIMITED),
        got.decode(&Limits::UNLIMITED),
    ) else {
        return false;
    };
    published
        .iter()
        .all(|(key, value)| got.get(key.as_bytes()) == Some(value))
}

/// The end of the stream, a reset included.
///
/// # Errors
/// Something else.
pub fn end(event: &Event) -> Result<(), Failure> {
    match event.is_end() {
        true => Ok(()),
        false => Err(Failure::unexpected("the end of the stream", event)),
    }
}

#[cfg(test)]
mod tests {
    use amqp_codec::{basic, short};

    use super::*;

    fn frame(channel: u16, method: &impl amqp_codec::MethodFields) -> OwnedFrame {
        let mut bytes = Vec::new();
        amqp_codec::frame::encode_method(channel, method, &mut bytes).expect("it fits a frame");
        OwnedFrame {
            kind: amqp_codec::frame::METHOD,
            channel,
            payload: bytes[7..bytes.len() - 1].to_vec().into(),
        }
    }

    fn event(channel: u16, method: &impl amqp_codec::MethodFields) -> Event {
        Event::Frame(frame(channel, method))
    }

    fn close(code: ReplyCode) -> channel::Close<'static> {
        channel::Close {
            reply_code: code,
            reply_text: short!("because"),
            ..Default::default()
        }
    }

    #[test]
    fn a_channel_error_has_the_channel_and_one_of_the_codes() {
        let codes = Codes::from([ReplyCode::NOT_FOUND, ReplyCode::ACCESS_REFUSED]);
        let not_found = event(1, &close(ReplyCode::NOT_FOUND));
        assert!(channel_error(&not_found, 1, &codes).is_ok());
        let failure = channel_error(&not_found, 2, &codes).expect_err("another channel");
        assert_eq!(failure.found, "channel.close 404");
        let failure = channel_error(&event(1, &close(ReplyCode::NOT_ALLOWED)), 1, &codes);
        let failure = failure.expect_err("another code");
        assert_eq!(failure.found, "channel.close 530");
        let expected = "channel.close 404 NOT_FOUND or 403 ACCESS_REFUSED on channel 1";
        assert_eq!(failure.expected, expected);
        assert!(failure.detail.is_some_and(|it| it.contains("because")));
    }

    #[test]
    fn a_connection_error_is_no_channel_error() {
        let codes = Codes::from(ReplyCode::NOT_FOUND);
        let of_channel = event(1, &close(ReplyCode::NOT_FOUND));
        assert!(connection_error(&of_channel, &codes).is_err());
        let of_connection = connection::Close {
            reply_code: ReplyCode::NOT_FOUND,
            ..Default::default()
        };
        assert!(connection_error(&event(0, &of_connection), &codes).is_ok());
        assert!(channel_error(&event(0, &of_connection), 0, &codes).is_err());
    }

    #[test]
    fn what_is_found_is_short_and_stable() {
        let ack = |multiple| basic::Ack {
            delivery_tag: 7,
            multiple,
            ..Default::default()
        };
        for (event, found) in [
            (event(1, &ack(false)), "basic.ack 7"),
            (event(1, &ack(true)), "basic.ack 7 multiple"),
            (event(1, &basic::QosOk {}), "basic.qos-ok"),
            (Event::End, "end of stream"),
            (
                Event::Reset(std::io::ErrorKind::ConnectionReset),
                "end of stream",
            ),
            (Event::Silence(std::time::Duration::from_secs(1)), "silence"),
            (
                Event::Elsewhere(frame(2, &basic::QosOk {})),
                "basic.qos-ok on channel 2",
            ),
        ] {
            let failure = method::<channel::OpenOk>(&event, 1).expect_err("something else");
            assert_eq!(failure.found, found);
        }
    }
}
