//! Routing keys and topic patterns, and an index that finds those with a key in common.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

/// The steps of the first attempt of a lookup.
const FIRST_STEPS: usize = 32;
const ROOT: Node = 0;

/// What we know of a message's routing key, or the keys that a binding matches.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key<'k> {
    Exact(&'k str),
    /// Any key that matches this topic pattern.
    Matching(&'k str),
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Word<'k> {
    /// `#`. It sorts first.
    Any,
    /// `*`.
    One,
    Literal(&'k str),
}

/// The work that is left to a search.
#[derive(Default)]
pub(super) struct Steps(Cell<usize>);

pub(super) struct OutOfSteps;

/// Values by their keys. A trie is slow for a pattern whose wildcard comes before the words that
/// tell the keys apart, so a second one has the words in reverse.
#[derive(Default)]
pub(super) struct KeyIndex<'k> {
    forward: Trie<'k>,
    backward: Trie<'k>,
}

type Node = usize;

#[derive(Default)]
struct Trie<'k> {
    children: BTreeMap<(Node, Word<'k>), Node>,
    /// The values whose keys end at a node.
    values: BTreeMap<Node, Vec<usize>>,
}

impl<'k> Key<'k> {
    pub(super) fn of_topic_binding(text: &'k str) -> Self {
        match has_wildcard(text) {
            true => Self::Matching(text),
            false => Self::Exact(text),
        }
    }

    /// Whether each routing key of `other` is also one of these. A rare pair, such as `*.#` and
    /// `#.*`, wrongly gets a no.
    pub(super) fn covers(self, other: Key<'_>) -> bool {
        let theirs = other.words();
        // The numbers of their words that our words so far can cover, in ascending order.
        let mut counts = vec![0];
        for own in self.words() {
            let fits = |count: &usize| match theirs.get(*count) {
                None | Some(Word::Any) => false,
                Some(word) => own == Word::One || own == *word,
            };
            counts = match (own, counts.first()) {
                (Word::Any, Some(&least)) => (least..=theirs.len()).collect(),
                _ => counts
                    .into_iter()
                    .filter(fits)
                    .map(|count| count + 1)
                    .collect(),
            };
        }
        counts.last() == Some(&theirs.len())
    }

    /// The empty key has no words.
    fn words(self) -> Vec<Word<'k>> {
        let (Self::Exact(text) | Self::Matching(text)) = self;
        let word = |word| match (self, word) {
            (Self::Matching(_), "#") => Word::Any,
            (Self::Matching(_), "*") => Word::One,
            _ => Word::Literal(word),
        };
        let words = text.split('.').filter(|_| !text.is_empty());
        words.map(word).collect()
    }
}

pub(super) fn has_wildcard(key: &str) -> bool {
    key.split('.').any(|word| word == "*" || word == "#")
}

impl Steps {
    pub(super) fn set(&self, steps: usize) {
        self.0.set(steps);
    }

    pub(super) fn spend(&self, steps: usize) -> Result<(), OutOfSteps> {
        let left = self.0.get().checked_sub(steps);
        self.0.set(left.unwrap_or(0));
        left.map(drop).ok_or(OutOfSteps)
    }
}

impl<'k> KeyIndex<'k> {
    pub(super) fn insert(&mut self, key: Key<'k>, value: usize) {
        let words = key.words();
        self.forward.insert(words.iter().copied(), value);
        self.backward.insert(words.into_iter().rev(), value);
    }

    /// The values whose keys have a routing key in common with this one. The tries take turns with
    /// ever more steps, so that a lookup costs a few times what the quicker one needs.
    pub(super) fn find(&self, key: Key<'_>, steps: &Steps) -> Result<Vec<usize>, OutOfSteps> {
        let words = key.words();
        let reversed = Vec::from_iter(words.iter().rev().copied());

        let mut limit = FIRST_STEPS;
        loop {
            for (trie, words) in [(&self.forward, &words), (&self.backward, &reversed)] {
                let attempt = Steps(Cell::new(limit));
                let found = trie.find(words, &attempt);
                steps.spend(limit - attempt.0.get())?;
                if let Ok(values) = found {
                    steps.spend(values.len())?;
                    return Ok(values);
                }
            }
            limit = limit.saturating_mul(2);
        }
    }
}

impl<'k> Trie<'k> {
    fn insert(&mut self, words: impl Iterator<Item = Word<'k>>, value: usize) {
        let mut node = ROOT;
        for word in words {
            let unused = self.children.len() + 1;
            node = *self.children.entry((node, word)).or_insert(unused);
        }
        self.values.entry(node).or_default().push(value);
    }

    fn find(&self, words: &[Word<'_>], steps: &Steps) -> Result<Vec<usize>, OutOfSteps> {
        let mut ends = Vec::new();
        let mut seen = BTreeSet::new();
        // A node, whether a `#` leads to it, and how many of the words are used up.
        let mut pending = vec![(ROOT, false, 0)];
        while let Some((node, is_after_any, used)) = pending.pop() {
            if !seen.insert((node, used)) {
                continue;
            }
            let mut visit = |child, word, used| {
                pending.push((child, word == Word::Any, used));
                steps.spend(1)
            };

            if let Some(&child) = self.children.get(&(node, Word::Any)) {
                visit(child, Word::Any, used)?;
            }
            let Some(&word) = words.get(used) else {
                ends.push(node);
                continue;
            };

            // A `#` on either side can take further words of the other side.
            if is_after_any {
                visit(node, Word::Any, used + 1)?;
            } else if word == Word::Any {
                visit(node, Word::One, used + 1)?;
            }
            if let Word::Literal(_) = word {
                for edge in [word, Word::One] {
                    if let Some(&child) = self.children.get(&(node, edge)) {
                        visit(child, edge, used + 1)?;
                    }
                }
            } else {
                let used = used + usize::from(word == Word::One);
                let edges = (node, Word::One)..(node + 1, Word::Any);
                for (&(_, edge), &child) in self.children.range(edges) {
                    visit(child, edge, used)?;
                }
            }
        }

        let values = ends.iter().filter_map(|node| self.values.get(node));
        Ok(values.flatten().copied().collect())
    }
}

#[cfg(test)]
mod tests {
    use amqp_codec::routing::topic_matches;

    use super::*;

    /// All texts of up to so many of these words.
    fn texts(words: &[&str], length: usize) -> Vec<String> {
        let mut all = vec![Vec::new()];
        for shorter in 0..length {
            let starts = all.iter().filter(|start| start.len() == shorter);
            let longer =
                starts.flat_map(|start| words.iter().map(|word| [&start[..], &[*word]].concat()));
            all.extend(Vec::from_iter(longer));
        }
        all.iter().map(|words| words.join(".")).collect()
    }

    #[test]
    fn the_index_and_the_test_for_cover_agree_with_the_keys_that_patterns_match() {
        let patterns = texts(&["a", "b", "*", "#"], 3);
        let keys = texts(&["a", "b", "c"], 5);
        let matched = Vec::from_iter(patterns.iter().map(|pattern| {
            BTreeSet::from_iter((0..keys.len()).filter(|key| topic_matches(pattern, &keys[*key])))
        }));
        let mut index = KeyIndex::default();
        for (value, pattern) in patterns.iter().enumerate() {
            index.insert(Key::of_topic_binding(pattern), value);
        }
        let steps = Steps(Cell::new(usize::MAX));

        for (pattern, own) in patterns.iter().zip(&matched) {
            let key = Key::of_topic_binding(pattern);
            let found = index.find(key, &steps).ok().unwrap();
            for (value, (other, theirs)) in patterns.iter().zip(&matched).enumerate() {
                let overlaps = !own.is_disjoint(theirs);
                assert_eq!(found.contains(&value), overlaps, "{pattern} {other}");

                let covers = key.covers(Key::of_topic_binding(other));
                let may_err = pattern.contains('*') && other.contains('#') && !covers;
                assert!(
                    covers == own.is_superset(theirs) || may_err,
                    "{pattern} {other}"
                );
            }
        }
    }
}
