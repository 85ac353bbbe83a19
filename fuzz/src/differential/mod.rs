//! Compares the codec with that of another client, amq-protocol.
//!
//! Each known difference allows one codec to refuse a frame. It never demands that, so a version of
//! amq-protocol that no longer differs passes too.

mod fields;

use amq_protocol::frame::{AMQPFrame, parse_frame};
use amqp_codec::{DecodeErrorKind, Frame, Limits, ProtocolHeader, RawFrame};

use crate::model::{self, Field, FieldSpec, Plain, Type};
use crate::tables::has_key_that_is_no_text;

/// Longer input is cut, because older versions of the other codec recurse without a limit.
const LONGEST: usize = 4096;

/// Decodes one frame with both codecs. Both find the same in each field, or both refuse the frame, or
/// they differ in a known way. The first byte chooses the frame's type, and the rest is its payload.
/// From 4 on, the rest is the whole frame.
pub fn differential(data: &[u8]) {
    let Some((choice, rest)) = data.split_first() else {
        return;
    };
    let rest: &[u8] = &rest[..rest.len().min(LONGEST)];
    let kinds: [u8; 4] = [model::METHOD, model::HEADER, model::BODY, model::HEARTBEAT];
    let bytes: Vec<u8> = match kinds.get(usize::from(*choice)) {
        Some(kind) => model::write_frame(*kind, 1, rest),
        None => rest.to_vec(),
    };
    let there: Option<(usize, AMQPFrame)> = parse_frame(&bytes[..])
        .ok()
        .map(|(rest, frame)| (bytes.len() - rest.len(), frame));
    if let Some(header) = ProtocolHeader::parse(&bytes) {
        return compare_protocol_headers(header, there.map(|(_, frame)| frame));
    }

    let limits: Limits = Limits::default();
    let (raw, len) = match RawFrame::parse(&bytes, &limits) {
        Ok(Some(parsed)) => parsed,
        Ok(None) => return assert_eq!(there, None, "incomplete here"),
        Err(error) => {
            return assert!(
                there.is_none() || may_refuse_here(error.kind),
                "{error}: {there:?}"
            );
        }
    };
    match (decode(&raw, &limits), there) {
        (Ok(here), Some((their_len, there))) => {
            assert_eq!(len, their_len);
            compare(&here, &there);
        }
        (Ok(here), None) => assert!(may_refuse_there(&raw), "refused there: {here:?}"),
        (Err(kind), Some(there)) => assert!(may_refuse_here(kind), "{kind}: {there:?}"),
        (Err(_), None) => {}
    }
}

/// Also checks a message's headers. Our codec leaves that to their reader, so that a poison message
/// can be acked and relayed.
fn decode<'a>(raw: &RawFrame<'a>, limits: &Limits) -> Result<Frame<'a>, DecodeErrorKind> {
    let frame: Frame<'a> = raw.decode(limits).map_err(|error| error.kind)?;
    if let Frame::Header { header, .. } = &frame {
        header
            .properties
            .headers(limits)
            .map_err(|error| error.kind)?;
    }
    Ok(frame)
}

/// What only this codec may refuse.
fn may_refuse_here(kind: DecodeErrorKind) -> bool {
    use DecodeErrorKind as Kind;
    match kind {
        // What a peer can make us accept is bounded.
        Kind::FrameTooLarge { .. } | Kind::TableTooDeep(_) | Kind::TableTooLong(_) => true,
        // The specification has only empty heartbeats on channel 0. RabbitMQ answers others with 501.
        Kind::HeartbeatPayload | Kind::HeartbeatChannel(_) => true,
        // RabbitMQ ends the connection for these. amq-protocol ignores the first two, and reads the
        // third as 16 bits.
        Kind::Weight(_) | Kind::PropertyFlags(_) | Kind::UnknownFieldType(b'U') => true,
        _ => false,
    }
}

/// What only amq-protocol may refuse: short strings that are not UTF-8, which RabbitMQ relays, and
/// tables at its limit of 64 levels, for which it also counts empty ones.
fn may_refuse_there(raw: &RawFrame<'_>) -> bool {
    let is_reason = |(spec, field): (&FieldSpec, Field<'_>)| match field {
        Field::Text(bytes) => spec.kind == Type::Shortstr && str::from_utf8(bytes).is_err(),
        Field::Table(content) => model::read_table(content, &Limits::default())
            .map(Plain::Table)
            .is_ok_and(|table| has_key_that_is_no_text(&table) || table.depth() == 64),
        Field::Bit(_) | Field::Number(_) => false,
    };
    match raw.kind {
        model::METHOD => model::read_method(raw.payload, &Limits::default())
            .is_ok_and(|method| method.fields.into_iter().any(is_reason)),
        model::HEADER => model::read_header(raw.payload).is_ok_and(|header| {
            let properties = model::PROPERTIES.iter().zip(header.properties);
            properties
                .filter_map(|(spec, field)| Some((spec, field?)))
                .any(is_reason)
        }),
        _ => false,
    }
}

fn compare_protocol_headers(here: ProtocolHeader, there: Option<AMQPFrame>) {
    match there {
        Some(AMQPFrame::ProtocolHeader(there)) => assert_eq!(
            [here.id, here.major, here.minor, here.revision],
            [0, there.major, there.minor, there.revision]
        ),
        // It accepts only the id of AMQP itself.
        None if here.id != 0 => {}
        there => panic!("{here:?} here, {there:?} there"),
    }
}

fn compare(here: &Frame<'_>, there: &AMQPFrame) {
    let pairs: Option<Vec<fields::Pair>> = match (here, there) {
        (Frame::Method { method, .. }, AMQPFrame::Method(_, theirs)) => {
            fields::of_methods(method, theirs)
        }
        (Frame::Header { header, .. }, AMQPFrame::Header(_, theirs)) => {
            assert_eq!(
                (header.class_id, header.body_size),
                (theirs.class_id, theirs.body_size)
            );
            Some(fields::of_properties(
                &header.properties,
                &theirs.properties,
            ))
        }
        (Frame::Body { payload, .. }, AMQPFrame::Body(_, theirs)) if payload == theirs => {
            Some(Vec::new())
        }
        (Frame::Heartbeat, AMQPFrame::Heartbeat) => Some(Vec::new()),
        _ => None,
    };
    assert_eq!(here.channel(), there.channel_id());
    for (name, ours, theirs) in pairs.unwrap_or_else(|| panic!("{here:?} here, {there:?} there")) {
        assert_eq!(ours, theirs, "{name} of {here}");
    }
}
