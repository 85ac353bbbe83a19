//! The part of an input that describes a generated conversation.

use amqp_codec::conversation::Violation;

/// Stands between the steps of an input and its conversation. With a separator, a mutation of one part leaves the other
/// as it is.
pub const SEPARATOR: &[u8] = b"<conversation>";

pub(crate) struct Conversation<'a> {
    pub(crate) violation: Option<Violation>,
    pub(crate) choices: &'a [u8],
}

/// Returns the steps, and the conversation if there is one. Its first byte picks one of `violations`, or none.
pub(crate) fn split<'a>(
    input: &'a [u8],
    violations: &[Violation],
) -> (&'a [u8], Option<Conversation<'a>>) {
    let mut windows = input.windows(SEPARATOR.len());
    let Some(at) = windows.position(|window| window == SEPARATOR) else {
        return (input, None);
    };
    let rest = input[at + SEPARATOR.len()..].split_first();
    let conversation = rest.map(|(pick, choices)| Conversation {
        violation: violations.get(usize::from(*pick)).copied(),
        choices,
    });
    (&input[..at], conversation)
}
