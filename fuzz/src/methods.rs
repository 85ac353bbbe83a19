use amqp_codec::{Direction, Limits, Method, MethodId, RawTable, ReplyCode};

use crate::answers::agree;
use crate::encoded;
use crate::model::{self, CodeKind, Field, FieldSpec, MethodSpec};
use crate::strings::{check_strings, quoted};

/// Any payload of a method frame. It is read or refused as the specification says, also with each flag
/// alone, with a byte less or more, and at the limits that its table just meets.
pub fn methods(data: &[u8]) {
    check_strings(data);
    let Some(expected) = check_method(data) else {
        return;
    };
    if let Some(at) = expected.flags_at {
        for bit in 0..8 {
            check_method(&[&data[..at], &[1 << bit], &data[at + 1..]].concat());
        }
    }
    let limits: Limits = Limits::default();
    decode(&data[..data.len() - 1], &limits);
    decode(&[data, &[0]].concat(), &limits);
    for (spec, field) in &expected.fields {
        match *field {
            Field::Table(content) => {
                for limits in model::limits_to_try(content) {
                    decode(data, &limits);
                }
            }
            Field::Number(code) if spec.name == "reply_code" => check_code(ReplyCode(code as u16)),
            Field::Text(secret) if spec.secret => check_hidden(data, secret),
            Field::Bit(_) | Field::Number(_) | Field::Text(_) => {}
        }
    }
}

fn check_method(data: &[u8]) -> Option<model::Method<'_>> {
    let (method, expected) = decode(data, &Limits::default())?;
    assert_eq!(encoded(|bytes| method.encode(bytes)), data);
    assert_eq!(method.payload_len(), data.len());
    assert_eq!(
        encoded(|bytes| method.clone().into_owned().encode(bytes)),
        data
    );
    check_id(method.id(), expected.spec);
    assert_eq!(
        method.no_wait(),
        expected.field("no_wait") == Some(Field::Bit(true))
    );
    // The line names each field, so it also shows fields that have changed places.
    assert_eq!(method.to_string(), log_line(&expected));
    Some(expected)
}

fn decode<'a>(payload: &'a [u8], limits: &Limits) -> Option<(Method<'a>, model::Method<'a>)> {
    agree(
        Method::decode(payload, limits),
        model::read_method(payload, limits),
    )
}

fn check_id(id: MethodId, spec: &MethodSpec) {
    assert_eq!((id.class, id.method), spec.id);
    assert_eq!(id.name(), Some(spec.name));
    let direction: Direction = match (spec.to_server, spec.to_client) {
        (true, true) => Direction::Both,
        (true, false) => Direction::ToServer,
        (false, _) => Direction::ToClient,
    };
    assert_eq!(id.direction(), Some(direction));
    assert_eq!(id.is_synchronous(), spec.synchronous);
    assert_eq!(id.carries_content(), spec.content);
    let replies: Vec<&str> = id.replies().iter().filter_map(|id| id.name()).collect();
    assert_eq!(replies, spec.replies);
}

fn check_code(code: ReplyCode) {
    let spec = model::REPLY_CODES.iter().find(|spec| spec.code == code.0);
    assert_eq!(code.name(), spec.map(|spec| spec.name));
    let kind: Option<CodeKind> = spec.map(|spec| spec.kind);
    assert_eq!(code.is_hard(), kind == Some(CodeKind::Hard));
    assert_eq!(code.is_soft(), kind == Some(CodeKind::Soft));
}

/// `Debug` shows the same after each byte of `secret`, which is a part of `payload`, has changed.
fn check_hidden(payload: &[u8], secret: &[u8]) {
    let start: usize = secret.as_ptr().addr() - payload.as_ptr().addr();
    let mut changed: Vec<u8> = payload.to_vec();
    changed[start..][..secret.len()]
        .iter_mut()
        .for_each(|byte| *byte ^= 1);
    let shown = |payload: &[u8]| format!("{:?}", Method::decode(payload, &Limits::default()));
    assert_eq!(shown(&changed), shown(payload));
}

pub(crate) fn log_line(method: &model::Method<'_>) -> String {
    let mut line: String = method.spec.name.to_owned();
    for (spec, field) in &method.fields {
        if let Some(value) = shown(spec, *field) {
            line += &format!(" {}={value}", spec.name);
        }
    }
    if method.undefined_bits != 0 {
        line += &format!(" undefined_bits={}", method.undefined_bits);
    }
    assert!(!line.contains(char::is_control), "{line:?}");
    line
}

/// Flags and reserved fields appear only if they are set.
fn shown(spec: &FieldSpec, field: Field<'_>) -> Option<String> {
    match field {
        _ if spec.secret => Some(quoted(b"...")),
        Field::Number(0) | Field::Text([]) if spec.reserved => None,
        Field::Bit(is_set) => is_set.then(|| "true".to_owned()),
        Field::Number(number) => Some(number.to_string()),
        Field::Text(bytes) => Some(quoted(bytes)),
        // What a table holds is checked by the target `tables`.
        Field::Table(content) => Some(format!("{:?}", RawTable::from_bytes(content))),
    }
}
