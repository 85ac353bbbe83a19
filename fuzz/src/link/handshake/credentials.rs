//! The user and the password in a login. Responses are built from parts, so the answer is known.

use std::str::from_utf8;

use amqp_codec::connection::StartOk;

use super::values::cut;
use crate::link::choices::Choices;

/// The deepest table that a server reads.
const MAX_DEPTH: usize = 128;

type Credentials = Option<(&'static [u8], &'static [u8])>;

pub fn run(choices: &mut Choices<'_>) {
    let (name, (response, credentials)) = match choices.any() {
        false => ("PLAIN", plain(choices)),
        true => ("AMQPLAIN", amqplain(choices)),
    };
    let mechanism: &str = match choices.one_in(4) {
        true => choices.pick(&["EXTERNAL", "plain", "amqplain", "PLAIN ", ""]),
        false => name,
    };
    let login = StartOk {
        mechanism: cut(mechanism),
        response: response.as_slice().into(),
        ..StartOk::default()
    };
    let expected: Option<(&str, &str)> = credentials
        .filter(|_| mechanism == name)
        .and_then(|(user, password)| from_utf8(user).ok().zip(from_utf8(password).ok()));
    assert_eq!(login.user_and_password(), expected, "{response:?}");
}

fn word(choices: &mut Choices<'_>) -> &'static [u8] {
    let words: [&[u8]; 6] = [b"ann", b"Secret", b"", b" a b\n", b"\xc3\xa4", b"a\xff"];
    choices.pick(&words)
}

/// RFC 4616: whom to act as, the user and the password, with a zero between them.
fn plain(choices: &mut Choices<'_>) -> (Vec<u8>, Credentials) {
    let count: usize = choices.near(&[3, 1]);
    let parts: Vec<&[u8]> = (0..count).map(|_| word(choices)).collect();
    let credentials: Credentials = (count == 3).then(|| (parts[1], parts[2]));
    (parts.join(&0), credentials)
}

/// A valid table without its length. The first entry of each key counts, and must be a string.
fn amqplain(choices: &mut Choices<'_>) -> (Vec<u8>, Credentials) {
    let mut response: Vec<u8> = Vec::new();
    let mut entries: Vec<(&str, Option<&[u8]>)> = Vec::new();
    let mut valid: bool = true;
    for _ in 0..choices.below(6) {
        let key: &str = choices.pick(&["LOGIN", "PASSWORD", "LOGIN", "PASSWORD", "login", ""]);
        let (value, text): (Vec<u8>, Option<&[u8]>) = match choices.below(8) {
            0..6 => {
                let text: &[u8] = word(choices);
                (with_length(choices.pick(b"Sx"), text), Some(text))
            }
            6 => (b"t\x01".to_vec(), None),
            _ => {
                let depth: usize = choices.near(&[2, MAX_DEPTH]);
                valid &= depth <= MAX_DEPTH;
                let nested = (1..depth).fold(b"V".to_vec(), |inner, _| with_length(b'A', &inner));
                (nested, None)
            }
        };
        response.extend([&[key.len() as u8], key.as_bytes(), &value].concat());
        entries.push((key, text));
    }
    if choices.one_in(8) {
        // An entry that ends too early, or has an unknown type.
        let broken: [&[u8]; 3] = [b"\0", b"\0S\0\0\0\x01", b"\0?"];
        response.extend(choices.pick(&broken));
        valid = false;
    }
    let first = |name: &str| entries.iter().find(|(key, _)| *key == name)?.1;
    let credentials: Credentials = first("LOGIN").zip(first("PASSWORD"));
    (response, credentials.filter(|_| valid))
}

fn with_length(tag: u8, content: &[u8]) -> Vec<u8> {
    [&[tag][..], &(content.len() as u32).to_be_bytes(), content].concat()
}
