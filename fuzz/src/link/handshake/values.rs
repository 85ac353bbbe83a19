//! The methods and settings of a handshake, and the rules for reading them.

use amqp_codec::connection::{Close, CloseOk, Open, OpenOk, Secure, SecureOk, Start, StartOk};
use amqp_codec::{
    ContentHeader, Frame, Method, ReplyCode, ShortStr, Table, Value, basic, channel, connection,
    table,
};

use crate::link::choices::Choices;
use crate::link::tune;

pub const FAILURE_CLOSE: &str = "authentication_failure_close";
pub const CAPABILITIES: [&str; 2] = [FAILURE_CLOSE, "connection.blocked"];

/// Any frame, mostly on channel 0.
pub fn frame<'a>(choices: &mut Choices<'a>) -> Frame<'a> {
    let channel: u16 = choices.pick(&[0, 0, 0, 0, 0, 1, 256, u16::MAX]);
    match choices.below(8) {
        0 | 1 => Frame::Heartbeat,
        2 => Frame::Header {
            channel,
            header: ContentHeader::default(),
        },
        3 => Frame::Body {
            channel,
            payload: choices.bytes(),
        },
        _ => Frame::Method {
            channel,
            method: method(choices),
        },
    }
}

/// Each method of the class connection, and a few others. With all methods, the fuzzer would spend
/// its time on their fields, which a handshake does not read.
pub fn method<'a>(choices: &mut Choices<'a>) -> Method<'a> {
    match choices.below(12) {
        0 => close(choices),
        1 => start(choices),
        2 => start_ok(choices),
        3 => secure(choices),
        4 => secure_ok(choices),
        5 => tune::proposal(choices).into(),
        6 => tune::answer(choices, Default::default()).into(),
        7 => open(choices),
        8 => OpenOk::default().into(),
        _ => choices.pick(&[
            CloseOk {}.into(),
            connection::Blocked::default().into(),
            connection::Unblocked {}.into(),
            connection::UpdateSecret::default().into(),
            connection::UpdateSecretOk {}.into(),
            channel::Open::default().into(),
            channel::OpenOk::default().into(),
            channel::Close::default().into(),
            basic::Publish::default().into(),
        ]),
    }
}

pub fn of_the_handshake() -> [Method<'static>; 8] {
    [
        Start::default().into(),
        StartOk::default().into(),
        Secure::default().into(),
        SecureOk::default().into(),
        connection::Tune::default().into(),
        connection::TuneOk::default().into(),
        Open::default().into(),
        OpenOk::default().into(),
    ]
}

pub fn start<'a>(choices: &mut Choices<'a>) -> Method<'a> {
    let (version_major, version_minor): (u8, u8) = match choices.one_in(8) {
        true => (choices.field(&[0, 9]) as u8, choices.field(&[9, 0]) as u8),
        false => (0, 9),
    };
    Method::ConnectionStart(Start {
        version_major,
        version_minor,
        server_properties: properties(choices),
        mechanisms: mechanisms(choices).into(),
        locales: choices.bytes().into(),
    })
}

pub fn start_ok<'a>(choices: &mut Choices<'a>) -> Method<'a> {
    Method::ConnectionStartOk(StartOk {
        client_properties: properties(choices),
        mechanism: cut(&mechanism(choices)),
        response: choices.bytes().into(),
        locale: cut(&text(choices)),
    })
}

pub fn secure<'a>(choices: &mut Choices<'a>) -> Method<'a> {
    let challenge = choices.bytes().into();
    Secure { challenge }.into()
}

pub fn secure_ok<'a>(choices: &mut Choices<'a>) -> Method<'a> {
    let response = choices.bytes().into();
    SecureOk { response }.into()
}

pub fn open<'a>(choices: &mut Choices<'a>) -> Method<'a> {
    Method::ConnectionOpen(Open {
        virtual_host: cut(&text(choices)),
        reserved_1: cut(&text(choices)),
        ..Open::default()
    })
}

fn close<'a>(choices: &mut Choices<'a>) -> Method<'a> {
    Method::ConnectionClose(Close {
        reply_code: code(choices),
        reply_text: cut(&text(choices)),
        class_id: choices.any(),
        method_id: choices.any(),
    })
}

pub fn code(choices: &mut Choices<'_>) -> ReplyCode {
    ReplyCode(choices.field(&[403, 530, 200, 320, 0]) as u16)
}

/// A short text, or one whose last character lies at the end of a short string.
pub fn text(choices: &mut Choices<'_>) -> String {
    match choices.one_in(4) {
        true => "a".repeat(choices.near(&[254, 252])) + choices.pick(&["z", "ä", "🐇"]),
        false => String::from(choices.pick(&["shop", "", "/", " Ann ", "a\0b", "%2f"])),
    }
}

/// As many whole characters as fit a short string.
pub fn cut(text: &str) -> ShortStr<'static> {
    let mut text = String::from(text);
    while text.len() > 255 {
        text.pop();
    }
    ShortStr::try_from(text).expect("255 bytes fit")
}

pub fn mechanism(choices: &mut Choices<'_>) -> String {
    match choices.below(8) {
        0..4 => "PLAIN".into(),
        4..7 => choices
            .pick(&["AMQPLAIN", "plain", "PLAI", "", "PLAIN PLAIN"])
            .into(),
        _ => text(choices),
    }
}

pub fn mechanisms(choices: &mut Choices<'_>) -> String {
    let mut list: String = mechanism(choices);
    for _ in 0..choices.below(4) {
        list += choices.pick(&[" ", " ", "  ", "\t", "\n", ","]);
        list += &mechanism(choices);
    }
    list
}

pub fn is_offered(mechanism: &[u8], list: &[u8]) -> bool {
    let mut names = list.split(|byte| b" \t\n\x0c\r".contains(byte));
    !mechanism.is_empty() && names.any(|name| name == mechanism)
}

/// A capability that is true, false, of another type, absent, or in the wrong place.
pub fn properties(choices: &mut Choices<'_>) -> Table<'static> {
    let name: &str = choices.pick(&CAPABILITIES);
    let value: Value<'_> = choices.pick(&[true.into(), false.into(), Value::U8(1), "true".into()]);
    let entry: Table<'static> = [(cut(name), value)].into_iter().collect();
    match choices.below(6) {
        0..3 => table! { "product" => "peer", "capabilities" => entry },
        3 => table! { "capabilities" => true, "other" => entry },
        4 => entry,
        _ => Table::default(),
    }
}

pub fn default_properties() -> Table<'static> {
    table! {
        "product" => "amqp-codec",
        // All crates of the workspace have one version.
        "version" => env!("CARGO_PKG_VERSION"),
        "capabilities" => table! { "authentication_failure_close" => true },
    }
}

pub fn has_capability(properties: &Table<'_>, name: &str) -> bool {
    match properties.iter().find(|(key, _)| key == "capabilities") {
        Some((_, Value::Table(capabilities))) => {
            let entry = capabilities.iter().find(|(key, _)| key == name);
            matches!(entry, Some((_, Value::Bool(true))))
        }
        _ => false,
    }
}
