//! What a queue is like, without its name and with numbers that suit a short test.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::argument::{Argument, Value};

pub(super) const TYPE: &str = "x-queue-type";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum QueueType {
    Classic,
    Quorum,
    Stream,
}

impl QueueType {
    pub(super) fn named(name: &str) -> Option<Self> {
        let all = [Self::Classic, Self::Quorum, Self::Stream];
        all.into_iter().find(|known| known.name() == name)
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Classic => "classic",
            Self::Quorum => "quorum",
            Self::Stream => "stream",
        }
    }
}

/// How a private copy of a queue is declared. The default is a durable queue without arguments.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Shape {
    /// Without one, the broker chooses.
    pub(super) queue_type: Option<QueueType>,
    pub(super) flags: BTreeSet<Flag>,
    pub(super) arguments: BTreeMap<Argument, Value>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Flag {
    AutoDelete,
    Transient,
    Exclusive,
    ServerNamed,
}

/// One part of a shape, other than its type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Setting {
    Flag(Flag),
    Argument(Argument, Value),
}

impl Shape {
    pub(super) fn is(&self, queue_type: QueueType) -> bool {
        self.queue_type == Some(queue_type)
    }

    pub(super) fn has(&self, argument: Argument) -> bool {
        self.arguments.contains_key(&argument)
    }

    pub(super) fn has_flag(&self, flag: Flag) -> bool {
        self.flags.contains(&flag)
    }

    pub(super) fn settings(&self) -> impl Iterator<Item = Setting> {
        let flags = self.flags.iter().copied().map(Setting::Flag);
        let arguments = self.arguments.iter();
        flags.chain(arguments.map(|(argument, value)| Setting::Argument(*argument, *value)))
    }

    pub(super) fn set(&mut self, setting: Setting) {
        match setting {
            Setting::Flag(flag) => _ = self.flags.insert(flag),
            Setting::Argument(argument, value) => _ = self.arguments.insert(argument, value),
        }
    }

    /// The same type with this setting alone, and with what the setting cannot do without.
    pub(super) fn with_only(&self, setting: Setting) -> Self {
        let is_kept = |own: &Setting| match (*own, setting) {
            (Setting::Argument(Argument::DeadLetterExchange, _), Setting::Argument(other, _))
                if other.needs_dead_letter_exchange() =>
            {
                true
            }
            _ => own.key() == setting.key(),
        };

        let mut part = Self {
            queue_type: self.queue_type,
            ..Self::default()
        };
        self.settings()
            .filter(is_kept)
            .for_each(|own| part.set(own));
        part
    }

    /// Its type and its settings as keys and values, sorted by key.
    pub(super) fn as_text(&self) -> BTreeMap<&'static str, String> {
        let queue_type = self.queue_type.map(|own| (TYPE, own.name().to_owned()));
        let settings = self.settings().map(|own| (own.key(), own.value()));
        settings.chain(queue_type).collect()
    }
}

impl Setting {
    pub(super) fn key(self) -> &'static str {
        match self {
            Self::Flag(Flag::AutoDelete) => "auto-delete",
            Self::Flag(Flag::Transient) => "durable",
            Self::Flag(Flag::Exclusive) => "exclusive",
            Self::Flag(Flag::ServerNamed) => "server-named",
            Self::Argument(argument, _) => argument.name(),
        }
    }

    fn value(self) -> String {
        match self {
            Self::Flag(flag) => (flag != Flag::Transient).to_string(),
            Self::Argument(_, value) => value.to_string(),
        }
    }
}

impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.key(), self.value())
    }
}
