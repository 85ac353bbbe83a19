//! What a queue is like, without its name and with numbers that suit a short test.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::argument::{Argument, Value};
use super::rules::QueueType;

pub(super) const TYPE: &str = "x-queue-type";

/// The copies of one queue on the old broker and on the new one.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Shapes {
    pub(super) old: Shape,
    pub(super) new: Shape,
}

/// How a private copy of a queue is declared. The default is a durable queue without arguments.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Shape {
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

impl Shapes {
    pub(super) fn both(&self, holds: impl Fn(&Shape) -> bool) -> bool {
        holds(&self.old) && holds(&self.new)
    }

    pub(super) fn either(&self, holds: impl Fn(&Shape) -> bool) -> bool {
        holds(&self.old) || holds(&self.new)
    }

    /// One setting for each key that either shape has, with the new value if there are two.
    pub(super) fn settings(&self) -> impl Iterator<Item = Setting> {
        let all = self.old.settings().chain(self.new.settings());
        BTreeMap::from_iter(all.map(|setting| (setting.key(), setting))).into_values()
    }

    pub(super) fn with_only(&self, setting: Setting) -> Self {
        Self {
            old: self.old.with_only(setting),
            new: self.new.with_only(setting),
        }
    }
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

    pub(super) fn remove(&mut self, setting: Setting) {
        match setting {
            Setting::Flag(flag) => _ = self.flags.remove(&flag),
            Setting::Argument(argument, _) => _ = self.arguments.remove(&argument),
        }
    }

    /// The same type with this setting alone, and with what the setting cannot do without.
    fn with_only(&self, setting: Setting) -> Self {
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
