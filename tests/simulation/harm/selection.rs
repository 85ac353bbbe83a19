//! Which worlds to play.

use crate::families::every_world;
use crate::promises;
use crate::world::World;

/// The sample has about one of so many worlds.
const SAMPLE_ONE_IN: u64 = 160;

#[derive(PartialEq, Eq)]
pub(crate) enum Selection {
    Sample,
    Every,
    /// Lists of words, separated by white space. A world must have all words of one list.
    Words(String),
}

impl Selection {
    pub(crate) fn from_environment() -> Self {
        match std::env::var("AMQP_HARM_WORLDS") {
            Err(_) => Self::Sample,
            Ok(text) if text == "every" => Self::Every,
            Ok(text) => Self::Words(text),
        }
    }

    pub(crate) fn worlds(&self) -> Vec<World> {
        let mut worlds = Vec::from_iter(every_world());
        match self {
            Self::Every => {}
            Self::Sample => worlds.retain(|world| is_in_sample(*world) || promises::covers(*world)),
            Self::Words(lists) => {
                let lists = lists.split_whitespace();
                let lists = lists.flat_map(|list| matching(&worlds, list));
                worlds = lists.collect();
                worlds.sort();
                worlds.dedup();
            }
        }
        worlds
    }
}

/// The whole name of a world selects that world alone.
fn matching(worlds: &[World], list: &str) -> Vec<World> {
    let mut found = worlds.to_vec();
    found.retain(|world| world.has_words(list));
    assert!(!found.is_empty(), "no world has the words {list}");

    match found.iter().find(|world| world.to_string() == list) {
        Some(world) => vec![*world],
        None => found,
    }
}

/// Depends on the name alone, so that a new world or a new Rust leaves the others in the sample.
fn is_in_sample(world: World) -> bool {
    const FNV_OFFSET: u64 = 0xcbf2_9ce4_8422_2325;
    const FNV_PRIME: u64 = 0x0100_0000_01b3;

    let name = world.to_string();
    let hash = name.bytes().fold(FNV_OFFSET, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(FNV_PRIME)
    });
    (hash >> 32).is_multiple_of(SAMPLE_ONE_IN)
}
