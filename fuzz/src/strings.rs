//! Short and long strings, at the lengths at which they are stored differently or refused.

use std::hash::{BuildHasher, RandomState};

use amqp_codec::{LongStr, ReplyCode, ShortStr, TooLong, channel, connection};

/// Up to 22 bytes are stored inline, and up to 255 fit into a short string.
const LENGTHS: [usize; 5] = [0, 22, 23, 255, 256];

/// Checks strings that repeat `pattern`.
pub(crate) fn check_strings(pattern: &[u8]) {
    let bytes: Vec<u8> = pattern.iter().cycle().take(260).copied().collect();
    for len in LENGTHS {
        if let (Some(first), Some(second)) = (bytes.get(..len), bytes.get(1..=len)) {
            check_lengths(first);
            check_order(first, second);
            check_order(first, &second[..len / 2]);
        }
    }
    let text: String = String::from_utf8_lossy(&bytes).into_owned();
    let fits = |end: &usize| *end <= 255 && text.is_char_boundary(*end);
    let cut: &str = &text[..(0..=text.len()).rfind(fits).unwrap_or(0)];
    assert_eq!(ShortStr::cut(&text).as_bytes(), cut.as_bytes());
    assert_eq!(channel::Close::new(ReplyCode(0), &text).reply_text, cut);
    assert_eq!(connection::Close::new(ReplyCode(0), &text).reply_text, cut);
}

fn check_lengths(bytes: &[u8]) {
    let len: usize = bytes.len();
    let long: LongStr<'_> = LongStr::from(bytes);
    assert_eq!(long.clone().into_owned().as_bytes(), bytes);
    assert_eq!(long.as_str().ok(), str::from_utf8(bytes).ok());
    let mut made: Vec<Result<ShortStr<'_>, TooLong>> =
        vec![bytes.try_into(), bytes.to_vec().try_into(), long.try_into()];
    if let Ok(text) = str::from_utf8(bytes) {
        let owned: String = text.to_owned();
        made.extend([text.try_into(), (&owned).try_into(), owned.try_into()]);
    }
    for short in made {
        let owned: Result<ShortStr<'_>, TooLong> = short.map(ShortStr::into_owned);
        let expected: Result<&[u8], &TooLong> = match len {
            0..=255 => Ok(bytes),
            _ => Err(&TooLong { len }),
        };
        assert_eq!(owned.as_ref().map(ShortStr::as_bytes), expected);
    }
}

/// An owned string compares and hashes as its bytes do, so that maps find it by them.
fn check_order(first: &[u8], second: &[u8]) {
    let (owned, borrowed): (LongStr<'_>, LongStr<'_>) = (first.to_vec().into(), second.into());
    assert_eq!(owned.cmp(&borrowed), first.cmp(second));
    assert_eq!(owned == borrowed, first == second);
    let hasher: RandomState = RandomState::new();
    assert_eq!(hasher.hash_one(&owned), hasher.hash_one(first));
}

/// A string in a log line: like a Rust literal, with `\xNN` for bytes that are not UTF-8.
pub(crate) fn quoted(bytes: &[u8]) -> String {
    let mut inside: String = String::new();
    for chunk in bytes.utf8_chunks() {
        let literal: String = format!("{:?}", chunk.valid());
        inside += &literal[1..literal.len() - 1];
        inside.extend(chunk.invalid().iter().map(|byte| format!("\\x{byte:02x}")));
    }
    format!("\"{inside}\"")
}
