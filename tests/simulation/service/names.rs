//! Names that could mislead a client which reads the texts of the broker's errors.

use crate::random::Random;

/// Leaves room for the longest suffix, such as `.retry.101`, in the 255 bytes of a name.
const LONGEST: usize = 245;

const PHRASES: [&str; 12] = [
    "token has expired",
    "backend rabbit_auth_backend_oauth2 returned",
    " returned an error: ",
    " in exclusive use",
    "feature flag is disabled",
    "invalid arg 'x-stream-offset'",
    " - no exchange 'amq.direct' in vhost '/'",
    " - no queue 'dead' in vhost '/'",
    " - home node '",
    " - Feature `transient_nonexcl_queues`",
    "queue 'q0'",
    "...",
];

/// The queue that a service lets expire.
pub(super) fn abandoned(service: usize) -> String {
    format!("abandoned-{service}")
}

/// A name that begins with `stem`. Most have nothing else.
pub(super) fn draw(stem: &str, random: &mut Random) -> String {
    let mut name = stem.to_owned();
    if random.chance(200) {
        name += random.pick(&PHRASES);
    }
    if random.chance(150) {
        let (letter, length) = (
            random.pick(&['n', 'é', '队', '🐇']),
            random.pick(&[60, 200, LONGEST]),
        );
        while name.len() + letter.len_utf8() <= length {
            name.push(letter);
        }
    }
    name
}
