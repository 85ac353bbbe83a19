//! The bindings from one exchange, indexed so that a message is not compared with each of them.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::ops::Bound;

use tokio::time::Instant;

use super::key::Key;

/// The words of a binding's key, each followed by a dot.
type Path = Vec<u8>;

#[derive(Default)]
pub(super) struct Outgoing {
    /// Paths with the same first words are neighbours, so the map serves as a trie.
    by_path: BTreeMap<Path, BTreeSet<Key>>,
    to_exchanges: BTreeSet<Key>,
    /// Whether a stream is or was bound.
    pub(super) has_stream: bool,
    /// When a returned message may next repair the bindings that it may or may not match.
    pub(super) next_precaution: Option<Instant>,
}

impl Outgoing {
    /// Returns whether the binding is new.
    pub(super) fn insert(&mut self, binding: &Key) -> bool {
        if binding.queue().is_none() {
            self.to_exchanges.insert(binding.clone());
        }
        self.next_precaution = None;
        let same_key: &mut BTreeSet<Key> = self.by_path.entry(path_of(binding)).or_default();
        same_key.insert(binding.clone())
    }

    /// Returns whether the binding was there.
    pub(super) fn remove(&mut self, binding: &Key) -> bool {
        self.to_exchanges.remove(binding);
        let path: Path = path_of(binding);
        let Some(same_key) = self.by_path.get_mut(&path) else {
            return false;
        };
        let was_there: bool = same_key.remove(binding);
        if same_key.is_empty() {
            self.by_path.remove(&path);
        }
        was_there
    }

    pub(super) fn distinct_keys(&self) -> usize {
        self.by_path.len()
    }

    pub(super) fn may_lead_to_stream(&self) -> bool {
        self.has_stream || !self.to_exchanges.is_empty()
    }

    pub(super) fn is_precaution_due(&self, now: Instant) -> bool {
        self.next_precaution.is_none_or(|next| next <= now)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Key> {
        self.by_path.values().flatten()
    }

    pub(super) fn to_exchanges(&self) -> impl Iterator<Item = &Key> {
        self.to_exchanges.iter()
    }

    pub(super) fn without_key(&self) -> impl Iterator<Item = &Key> {
        self.by_path.get(&Path::new()).into_iter().flatten()
    }

    /// Returns the bindings whose keys match as topic patterns. An equal key is one of those.
    pub(super) fn matching(&self, routing_key: &[u8]) -> Vec<&Key> {
        let words: Vec<&[u8]> = words(routing_key).collect();
        let mut found: Vec<&Key> = Vec::new();
        // The beginning of a pattern, and the number of words that it has matched.
        let mut pending: Vec<(Path, usize)> = vec![(Path::new(), 0)];
        let mut seen: HashSet<(Path, usize)> = HashSet::new();
        while let Some((path, matched)) = pending.pop() {
            if !self.has_prefix(&path) || !seen.insert((path.clone(), matched)) {
                continue;
            }
            pending.push((extended(&path, b"#"), matched));
            let Some(word) = words.get(matched) else {
                found.extend(self.by_path.get(&path).into_iter().flatten());
                continue;
            };
            pending.push((extended(&path, word), matched + 1));
            pending.push((extended(&path, b"*"), matched + 1));
            if path == b"#." || path.ends_with(b".#.") {
                pending.push((path, matched + 1));
            }
        }
        found
    }

    fn has_prefix(&self, prefix: &[u8]) -> bool {
        let from_there = (Bound::Included(prefix), Bound::Unbounded);
        let mut paths = self.by_path.range::<[u8], _>(from_there);
        paths
            .next()
            .is_some_and(|(path, _)| path.starts_with(prefix))
    }
}

/// The empty key has no words.
pub(super) fn words(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    key.split(|byte| *byte == b'.').filter(|_| !key.is_empty())
}

fn path_of(binding: &Key) -> Path {
    words(binding.routing_key()).fold(Path::new(), |path, word| extended(&path, word))
}

fn extended(path: &[u8], word: &[u8]) -> Path {
    [path, word, b"."].concat()
}

#[cfg(test)]
mod tests {
    use amqp_codec::routing::topic_matches;

    use super::*;
    use crate::declare::Binding;

    #[test]
    fn the_index_agrees_with_a_comparison_of_each_binding() {
        let words = ["a", "a#", "", "*", "#"];
        let mut keys = BTreeSet::from(words.map(String::from));
        for _ in 0..3 {
            for key in keys.clone() {
                keys.extend(words.map(|word| format!("{key}.{word}")));
            }
        }
        let binding = |key| Key::of_binding(&Binding::queue("q").to("x").key(key));
        let bindings: Vec<Key> = keys.iter().map(binding).collect();
        let mut outgoing = Outgoing::default();
        bindings
            .iter()
            .for_each(|binding| assert!(outgoing.insert(binding)));
        for key in &keys {
            let mut found = outgoing.matching(key.as_bytes());
            found.sort_by_key(|binding| binding.routing_key());
            let matches = |binding: &&Key| topic_matches(binding.routing_key(), key);
            assert!(bindings.iter().filter(matches).eq(found), "{key}");
        }
        bindings
            .iter()
            .for_each(|binding| assert!(outgoing.remove(binding)));
        assert_eq!(outgoing.distinct_keys(), 0);
    }
}
