//! Which worlds to play.

use crate::commits;
use crate::playable::Playable;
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
            Ok(text) => {
                for list in text.split_whitespace() {
                    let exists = has_world::<World>(list) || has_world::<commits::World>(list);
                    assert!(exists, "no world has the words {list}");
                }
                Self::Words(text)
            }
        }
    }

    pub(crate) fn worlds<W: Playable>(&self) -> Vec<W> {
        let mut worlds = Vec::from_iter(W::every());
        match self {
            Self::Every => {}
            Self::Sample => worlds.retain(|world| is_in_sample(*world) || world.is_always_played()),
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

pub(crate) fn has_world<W: Playable>(list: &str) -> bool {
    W::every().iter().any(|world| world.has_words(list))
}

/// The whole name of a world selects that world alone.
fn matching<W: Playable>(worlds: &[W], list: &str) -> Vec<W> {
    let mut found = worlds.to_vec();
    found.retain(|world| world.has_words(list));

    match found.iter().find(|world| world.to_string() == list) {
        Some(world) => vec![*world],
        None => found,
    }
}

/// Depends on the name alone, so that a new world or a new Rust leaves the others in the sample.
fn is_in_sample(world: impl Playable) -> bool {
    const FNV_OFFSET: u64 = 0xcbf2_9ce4_8422_2325;
    const FNV_PRIME: u64 = 0x0100_0000_01b3;

    let name = world.to_string();
    let hash = name.bytes().fold(FNV_OFFSET, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(FNV_PRIME)
    });
    (hash >> 32).is_multiple_of(SAMPLE_ONE_IN)
}
