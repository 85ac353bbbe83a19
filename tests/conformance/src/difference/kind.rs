//! Kinds of differences, and their names: `header:x-death`, `order:priority+quorum`.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use serde::{Serialize, Serializer};

/// What differs. The most harmful comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Class {
    Messages,
    InternalError,
    Order,
    Confirms,
    Answer,
    Queues,
    Property,
    Header,
    Delivery,
    Count,
    ReplyCode,
    ReplyText,
    /// No sequence shows it, because the feature is left out.
    Feature,
    /// Only for kinds that are accepted. One cause can show in several classes.
    Any,
}

#[rustfmt::skip]
const CLASSES: [(Class, &str, &str); 14] = [
    (Class::Messages, "messages", "one broker loses, duplicates, misroutes or holds back a message"),
    (Class::InternalError, "internal-error", "one broker has an internal error, or does not answer"),
    (Class::Order, "order", "other messages come, in another order or to another consumer"),
    (Class::Confirms, "confirms", "a publish is confirmed differently"),
    (Class::Answer, "answer", "a method gets another answer"),
    (Class::Queues, "queues", "a queue exists on only one broker"),
    (Class::Property, "property", "a property of a message differs"),
    (Class::Header, "header", "a header of a message differs"),
    (Class::Delivery, "delivery", "a field of a delivery differs"),
    (Class::Count, "count", "a number of messages or consumers is reported differently"),
    (Class::ReplyCode, "reply-code", "both brokers refuse, with different codes"),
    (Class::ReplyText, "reply-text", "both brokers refuse, in different words"),
    (Class::Feature, "feature", "one broker refuses a feature"),
    (Class::Any, "any", ""),
];

impl Class {
    pub(crate) fn summary(self) -> &'static str {
        CLASSES[self as usize].2
    }

    /// Whether the brokers are in different states after such a difference.
    pub(crate) fn is_divergence(self) -> bool {
        self <= Self::Queues
    }
}

/// A class, and words that narrow it: a header, a method, or the features that it takes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Kind {
    pub(crate) class: Class,
    pub(crate) words: BTreeSet<String>,
}

/// A word can be the name of a header, which the broker has chosen.
const WORD_MAX: usize = 64;

fn fits_a_word(char: char) -> bool {
    char.is_ascii_alphanumeric() || "-_.".contains(char)
}

impl Kind {
    pub(crate) fn new(class: Class) -> Self {
        let words: BTreeSet<String> = BTreeSet::new();
        Self { class, words }
    }

    pub(crate) fn with<'w>(mut self, words: impl IntoIterator<Item = &'w str>) -> Self {
        let fit = |char: char| if fits_a_word(char) { char } else { '_' };
        for word in words.into_iter().filter(|word| !word.is_empty()) {
            let word: String = word.chars().take(WORD_MAX).map(fit).collect();
            self.words.insert(word.to_lowercase());
        }
        self
    }

    /// Whether it has no words, and so covers its whole class.
    pub(crate) fn is_bare(&self) -> bool {
        self.words.is_empty()
    }

    /// Whether the other kind is this one, or a narrower one.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        [other.class, Class::Any].contains(&self.class) && self.words.is_subset(&other.words)
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(CLASSES[self.class as usize].1)?;
        for (index, word) in self.words.iter().enumerate() {
            write!(f, "{}{word}", if index == 0 { ':' } else { '+' })?;
        }
        Ok(())
    }
}

impl Serialize for Kind {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// A text is not the name of a kind.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BadKind {
    #[error("a kind begins with one of {}", CLASSES.map(|(_, name, _)| name).join(", "))]
    Class,
    #[error(
        "after the colon come words with + between them; write one kind on a line, and # before a remark"
    )]
    Words,
}

impl FromStr for Kind {
    type Err = BadKind;

    fn from_str(text: &str) -> Result<Self, BadKind> {
        let (name, words): (&str, Vec<&str>) = match text.split_once(':') {
            Some((name, words)) => (name, words.split('+').map(str::trim).collect()),
            None => (text, Vec::new()),
        };
        let known = CLASSES
            .iter()
            .find(|(_, known, _)| known.eq_ignore_ascii_case(name.trim()));
        let &(class, ..) = known.ok_or(BadKind::Class)?;
        match words
            .iter()
            .all(|word| !word.is_empty() && word.chars().all(fits_a_word))
        {
            true => Ok(Self::new(class).with(words)),
            false => Err(BadKind::Words),
        }
    }
}
