//! The line for an event of a capture.

use amqp_capture::{Event, Kind, Role};
use amqp_codec::{DecodeError, Limits};

use crate::line::Line;
use crate::{Described, Format, cut};

/// Returns `None` for the events that only a summary needs.
pub fn line(event: &Event<'_>, limits: &Limits, format: Format) -> Option<String> {
    let line = Line {
        time: event.time,
        connection: event.connection,
        sender: sender(event.from),
        channel: match event.kind {
            Kind::Frame(raw) | Kind::Cut(raw) => raw.channel,
            _ => 0,
        },
        frame: &describe(event, limits)?,
    };
    Some(line.format(format))
}

pub(crate) fn sender(role: Role) -> &'static str {
    match role {
        Role::Client => "client",
        Role::Broker => "broker",
    }
}

fn describe(event: &Event<'_>, limits: &Limits) -> Option<Described> {
    Some(match event.kind {
        Kind::Frame(raw) => raw
            .decode(limits)
            .map_or_else(invalid, |frame| Described::new(&frame)),
        Kind::Cut(start) => cut::describe(&start)?,
        Kind::Invalid(error) => invalid(error),
        Kind::ProtocolHeader(header) => Described::protocol_header(header),
        Kind::Addresses { client, broker } => {
            let [client, broker] = [client, broker].map(|address| address.to_string().into());
            Described::with_fields("addresses", [("client", client), ("broker", broker)])
        }
        Kind::Skipped { bytes, missing } => {
            let fields = [("bytes", bytes.into()), ("missing", missing.into())];
            Described::with_fields("skipped", fields)
        }
        Kind::Tls => Described::event("tls", "text", "the connection is encrypted with TLS"),
        Kind::Closed => Described::event("closed", "by", sender(event.from)),
        Kind::Forgotten => Described::event("forgotten", "text", "too many open connections"),
        Kind::Gap | Kind::Ended | Kind::Replaced | Kind::Duplicate(_) => return None,
    })
}

fn invalid(error: DecodeError) -> Described {
    let text = format!("{error} of the frame ({})", error.reply_code());
    Described::event("error", "text", &text)
}
