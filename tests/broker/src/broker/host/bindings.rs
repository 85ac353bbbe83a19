//! The bindings of one exchange, and how to find those of a routing key without reading them all.

use std::collections::{BTreeMap, BTreeSet};

use amqp_codec::{ShortStr, Table, routing};

use super::gauge::Gauge;
use super::held::QueueId;
use super::name::Name;

/// Up to this many topic patterns are quicker to compare than to search.
const FEW: usize = 8;

/// The destination of a binding.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Destination {
    Queue(QueueId),
    Exchange(Name),
}

impl Destination {
    const LOWEST: Self = Self::Queue(QueueId(0));
}

/// Sorted by routing key and destination. The bindings of one entry differ in their arguments.
#[derive(Debug, Default)]
pub(super) struct Bindings(BTreeMap<(Name, Destination), Vec<Binding>>);

#[derive(Debug)]
struct Binding {
    /// Sorted by key.
    arguments: Table<'static>,
    _memory: Gauge,
}

impl Binding {
    /// RabbitMQ tells bindings apart by the type of each value too, so 1 in 32 bits is not 1 in 64.
    fn has(&self, sorted_arguments: &Table<'_>) -> bool {
        self.arguments.as_bytes() == sorted_arguments.as_bytes()
    }
}

/// Like RabbitMQ, this leaves repeated keys and nested tables in their order.
fn sorted(arguments: &Table<'_>) -> Table<'static> {
    let mut entries = Vec::from_iter(arguments.iter());
    entries.sort_by(|one, other| one.0.cmp(&other.0));
    entries.into_iter().collect()
}

impl Bindings {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds a binding, unless it exists.
    pub(super) fn add(&mut self, entry: (Name, Destination), arguments: &Table<'_>, memory: Gauge) {
        let same: &mut Vec<Binding> = self.0.entry(entry).or_insert_with(|| Vec::with_capacity(1));
        let arguments = sorted(arguments);
        if !same.iter().any(|other| other.has(&arguments)) {
            same.push(Binding {
                arguments,
                _memory: memory,
            });
        }
    }

    pub(super) fn contains(&self, entry: &(Name, Destination), arguments: &Table<'_>) -> bool {
        let arguments = sorted(arguments);
        let mut same = self.0.get(entry).into_iter().flatten();
        same.any(|binding| binding.has(&arguments))
    }

    /// Removes a binding. Returns whether it was the last one with this key and destination.
    pub(super) fn remove(&mut self, entry: &(Name, Destination), arguments: &Table<'_>) -> bool {
        let Some(same) = self.0.get_mut(entry) else {
            return false;
        };
        let arguments = sorted(arguments);
        same.retain(|binding| !binding.has(&arguments));
        same.is_empty() && self.0.remove(entry).is_some()
    }

    /// Removes the bindings with this key and destination, whatever their arguments.
    pub(super) fn remove_all(&mut self, entry: &(Name, Destination)) {
        self.0.remove(entry);
    }

    pub(super) fn into_entries(self) -> impl Iterator<Item = (Name, Destination)> {
        self.0.into_keys()
    }

    /// The destination and the arguments of each binding.
    pub(super) fn all(&self) -> impl Iterator<Item = (&Destination, &Table<'static>)> + Clone {
        self.0.iter().flat_map(|((_, destination), same)| {
            same.iter()
                .map(move |binding| (destination, &binding.arguments))
        })
    }

    pub(super) fn with_key<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = &'a Destination> {
        self.with_prefix(key)
            .take_while(move |(other, _)| other.as_bytes() == key)
            .map(|(_, destination)| destination)
    }

    /// Calls `found` for each topic pattern that matches the key.
    ///
    /// Patterns that begin with the same words are neighbours, so the sorted map serves as a trie.
    /// The search follows only the words that can come next in a matching pattern.
    pub(super) fn match_topic(&self, key: &[u8], mut found: impl FnMut(&Destination)) {
        let words = key.split(|byte| *byte == b'.');
        let few: usize = FEW + words.clone().count();
        // Each prefix has the position of the key's next word, which is unknown after a `#`.
        let mut pending: Vec<(Vec<u8>, Option<usize>)> = vec![(Vec::new(), Some(0))];
        while let Some((prefix, position)) = pending.pop() {
            let candidates = self.with_prefix(&prefix);
            if candidates.clone().nth(few).is_none() {
                candidates
                    .filter(|(pattern, _)| routing::topic_matches(pattern, key))
                    .for_each(|(_, destination)| found(destination));
                continue;
            }
            let mut next_words: BTreeSet<&[u8]> = BTreeSet::from([&b"*"[..], b"#"]);
            match position {
                Some(position) => next_words.extend(words.clone().nth(position)),
                None => next_words.extend(words.clone()),
            }
            for word in next_words {
                let mut pattern: Vec<u8> = [&prefix, word].concat();
                if self.with_key(&pattern).next().is_some() && routing::topic_matches(&pattern, key)
                {
                    self.with_key(&pattern).for_each(&mut found);
                }
                pattern.push(b'.');
                let known: Option<usize> = position.filter(|_| word != b"#");
                pending.push((pattern, known.map(|position| position + 1)));
            }
        }
    }

    fn with_prefix<'a>(
        &'a self,
        prefix: &'a [u8],
    ) -> impl Iterator<Item = &'a (ShortStr<'a>, Destination)> + Clone {
        let entries: &BTreeMap<(ShortStr<'a>, Destination), Vec<Binding>> = &self.0;
        // A prefix that is too long for a key has no entries.
        ShortStr::try_from(prefix)
            .map(|first| entries.range((first, Destination::LOWEST)..))
            .unwrap_or_default()
            .map(|(entry, _)| entry)
            .take_while(move |(key, _)| key.as_bytes().starts_with(prefix))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_finds_exactly_the_matching_topics() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut topic = || {
            let words = ["a", "b", "a-", "", "*", "#"];
            let chosen: Vec<_> = (0..random.usize(..6))
                .map(|_| words[random.usize(..6)])
                .collect();
            chosen.join(".")
        };
        let mut patterns: Vec<String> = (0..1000).map(|_| topic()).collect();
        patterns.push("a".repeat(255));
        let queues = (0..).map(|id| Destination::Queue(QueueId(id)));
        let mut bindings = Bindings::default();
        for (pattern, queue) in patterns.iter().zip(queues.clone()) {
            let entry = (pattern.clone().try_into().unwrap(), queue);
            bindings.add(entry, &Table::default(), Gauge::default());
        }
        for key in &patterns[900..] {
            let mut found = Vec::new();
            bindings.match_topic(key.as_bytes(), |queue| found.push(queue.clone()));
            found.sort();
            let expected = patterns.iter().zip(queues.clone());
            let expected = expected.filter(|(pattern, _)| routing::topic_matches(pattern, key));
            assert!(expected.map(|(_, queue)| queue).eq(found), "{key:?}");
        }
    }
}
