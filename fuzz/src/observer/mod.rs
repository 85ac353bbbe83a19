//! The observer, beside a plain model of what each frame means.
//!
//! Each step sends frames, and notes the events that they must cause. The steps are valid, or break
//! a rule that leaves the channel as it was. Worse flaws come only at the end of an input.

mod channel;
mod connection;
mod consumers;
mod deliveries;
mod endings;
mod publishes;
mod settlements;
mod steps;
mod wire;

use self::connection::Connection;
use self::steps::{Kind, Step, THEMES};

/// Longer inputs reach nothing new, and the model is slow.
const STEPS_MAX: usize = 60;

/// The observer reports exactly the events that the model expects, and keeps what the model keeps.
///
/// An input has a theme, a limit for the observer, three bytes for its ending, and three bytes for
/// each step.
pub fn observer(data: &[u8]) {
    let Some((&[theme, limit, ending, which, flags], steps)) = data.split_first_chunk() else {
        return;
    };
    let (first_kinds, kinds) = THEMES[usize::from(theme) % THEMES.len()];
    let mut connection = Connection::new(limit.into(), std::env::var_os("FUZZ_SHOW").is_some());
    for bytes in steps.as_chunks::<3>().0.iter().take(STEPS_MAX) {
        let number: u16 = if bytes[0] < 224 { 1 } else { 2 };
        if !connection.channels.contains_key(&number) && bytes[2] < 192 {
            for kind in first_kinds {
                connection.take(number, Step::new(*kind, bytes[1], 0));
            }
        }
        let kind: Kind = kinds[usize::from(bytes[0]) % kinds.len()];
        connection.take(number, Step::new(kind, bytes[1], bytes[2]));
        connection.compare();
    }
    connection.finish(ending, which, flags);
}
