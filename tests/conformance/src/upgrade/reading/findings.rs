//! What can be read from an export: each finding's name and title, and its cases.

use std::collections::{BTreeMap, BTreeSet};

use crate::compare::{Class, Kind};
use crate::upgrade::change::{Case, Change, Evidence};

/// In the order of a report.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Finding {
    Mirroring,
    OtherSettings,
    OtherSettingsAfterImport,
    EqualPriority,
    UndecidedPolicy,
    MirroringRefused,
    /// The new broker refuses this key of a policy.
    KeyRefused(String),
    DelayedMessages,
    BindingKey,
    DefaultType,
    ConsumerTimeout,
}

/// One case of a finding, without its queues.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Text {
    pub(super) when: String,
    pub(super) before: String,
    pub(super) now: String,
}

/// The queues of each case of each finding.
#[derive(Default)]
pub(super) struct Findings(BTreeMap<Finding, BTreeMap<Text, BTreeSet<String>>>);

impl Finding {
    /// Accept files have these names, so none may ever change.
    fn kind(&self) -> Kind {
        let named = |class, name: &str| Kind::new(class).with([name]);
        match self {
            Self::Mirroring => named(Class::Messages, "mirroring"),
            Self::OtherSettings => named(Class::Messages, "effective-settings"),
            Self::OtherSettingsAfterImport => named(Class::Messages, "settings-after-import"),
            Self::EqualPriority => named(Class::Messages, "equal-priority"),
            Self::UndecidedPolicy => named(Class::Messages, "undecided-policy"),
            Self::MirroringRefused => named(Class::Answer, "import-mirroring"),
            Self::KeyRefused(key) => named(Class::Answer, &format!("import-{key}")),
            Self::DelayedMessages => named(Class::Answer, "x-delayed-message"),
            Self::BindingKey => named(Class::Answer, "routing"),
            Self::DefaultType => named(Class::Queues, "default-queue-type"),
            Self::ConsumerTimeout => named(Class::Queues, "consumer-timeout"),
        }
    }

    fn title(&self) -> String {
        let title = match self {
            Self::Mirroring => "Classic queues are no longer mirrored",
            Self::OtherSettings => "Policies and arguments give a queue other settings",
            Self::OtherSettingsAfterImport => {
                "Removing the keys that the import refuses gives a queue other settings"
            }
            Self::EqualPriority => "Policies have the same priority, so another one can win",
            Self::UndecidedPolicy => "A policy may match, but its pattern could not be evaluated",
            Self::MirroringRefused => "The import of the file is refused for a mirroring policy",
            Self::KeyRefused(key) => {
                &format!("The import of the file is refused for a policy's {key}")
            }
            Self::DelayedMessages => "The plugin for delayed messages no longer runs",
            Self::BindingKey => "A binding with three # in one key is now refused",
            Self::DefaultType => "A queue without x-queue-type gets another type",
            Self::ConsumerTimeout => "A queue no longer times out a stuck consumer",
        };
        title.to_owned()
    }
}

impl Findings {
    pub(super) fn add(&mut self, finding: Finding, text: Text, queue: Option<&str>) {
        let queues = self.0.entry(finding).or_default().entry(text).or_default();
        queues.extend(queue.map(str::to_owned));
    }

    pub(super) fn into_changes(self) -> Vec<Change> {
        let case = |(text, queues): (Text, BTreeSet<String>)| Case {
            when: vec![text.when],
            before: text.before,
            now: text.now,
            queues,
            bindings: None,
        };
        let changes = self.0.into_iter().map(|(finding, cases)| Change {
            kind: finding.kind(),
            title: finding.title(),
            evidence: Evidence::Read,
            cases: cases.into_iter().map(case).collect(),
        });
        changes.collect()
    }
}
