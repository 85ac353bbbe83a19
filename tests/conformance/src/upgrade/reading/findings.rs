//! What can be read from an export: each finding's name, title and remedy, and its cases.

use std::collections::{BTreeMap, BTreeSet};

use crate::difference::kind::{Class, Kind};
use crate::upgrade::change::{Case, Change, Evidence, LIFT_LIMIT, SPLIT_BINDING};
use crate::upgrade::rules::{ArgumentAsKey, Construct, RegexLibrary, SEGMENT_SIZE};

/// In the order of a report.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Finding {
    DeadLetterCycle,
    StuckInCycle,
    InheritedDeliveryCount,
    UnroutableDeadLetters,
    Mirroring,
    OtherSettings,
    OtherSettingsAfterImport,
    EqualPriority,
    UndecidedPolicy,
    UndecidedRoute,
    UnfinishedSearch,
    UnknownType,
    UnknownValue,
    ArgumentInPolicy(ArgumentAsKey),
    PoliciesWithoutQueues,
    UndeclaredCopy,
    MirroringRefused,
    /// The new broker refuses this key of a policy.
    KeyRefused(String),
    PatternSyntax,
    PermissionPattern,
    DeadLetterPermission,
    UndecidedPermission,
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
            Self::DeadLetterCycle => named(Class::Messages, "dead-letter-cycle"),
            Self::StuckInCycle => named(Class::Messages, "stuck-in-cycle"),
            Self::InheritedDeliveryCount => named(Class::Messages, "inherited-delivery-count"),
            Self::UnroutableDeadLetters => named(Class::Messages, "unroutable-dead-letters"),
            Self::Mirroring => named(Class::Messages, "mirroring"),
            Self::OtherSettings => named(Class::Messages, "effective-settings"),
            Self::OtherSettingsAfterImport => named(Class::Messages, "settings-after-import"),
            Self::EqualPriority => named(Class::Messages, "equal-priority"),
            Self::UndecidedPolicy => named(Class::Messages, "undecided-policy"),
            Self::UndecidedRoute => named(Class::Messages, "undecided-route"),
            Self::UnfinishedSearch => named(Class::Messages, "unfinished-search"),
            Self::UnknownType => named(Class::Messages, "unknown-type"),
            Self::UnknownValue => named(Class::Messages, "unknown-value"),
            Self::ArgumentInPolicy(ArgumentAsKey::Argument(name) | ArgumentAsKey::Key(name)) => {
                named(Class::Messages, &format!("policy-{name}"))
            }
            Self::PoliciesWithoutQueues => named(Class::Messages, "policies-without-queues"),
            Self::UndeclaredCopy => named(Class::Messages, "undeclared-copy"),
            Self::MirroringRefused => named(Class::Answer, "import-mirroring"),
            Self::KeyRefused(key) => named(Class::Answer, &format!("import-{key}")),
            Self::PatternSyntax => named(Class::Answer, "pattern-syntax"),
            Self::PermissionPattern => named(Class::Answer, "permission-pattern"),
            Self::DeadLetterPermission => named(Class::Answer, "dead-letter-permission"),
            Self::UndecidedPermission => named(Class::Answer, "undecided-permission"),
            Self::DelayedMessages => named(Class::Answer, "x-delayed-message"),
            Self::BindingKey => named(Class::Answer, "routing"),
            Self::DefaultType => named(Class::Queues, "default-queue-type"),
            Self::ConsumerTimeout => named(Class::Queues, "consumer-timeout"),
        }
    }

    fn title(&self) -> String {
        let title = match self {
            Self::DeadLetterCycle => "A message at its delivery limit is now dropped as a cycle",
            Self::StuckInCycle => "A message at its delivery limit now gets stuck in a cycle",
            Self::InheritedDeliveryCount => {
                "A dead letter keeps its delivery count, so its next queue drops it sooner"
            }
            Self::UnroutableDeadLetters => {
                "A message at its delivery limit is now dead-lettered, but reaches no queue"
            }
            Self::Mirroring => "Classic queues are no longer mirrored",
            Self::OtherSettings => "Policies and arguments give a queue other settings",
            Self::OtherSettingsAfterImport => {
                "Removing the keys that the import refuses gives a queue other settings"
            }
            Self::EqualPriority => "Policies have the same priority, so another one can win",
            Self::UndecidedPolicy => "Not judged: whether the pattern of a policy matches",
            Self::UndecidedRoute => {
                "Not judged: whether each dead letter reaches a queue that keeps it"
            }
            Self::UnfinishedSearch => {
                "Not judged: the dead-letter routes that the search had no steps left for"
            }
            Self::UnknownValue => "Not judged: a setting with an unknown value",
            Self::ArgumentInPolicy(_) => "Not judged: a policy that has a queue argument as a key",
            Self::PoliciesWithoutQueues => {
                "Not judged: what the policies do, because the export has no queues"
            }
            Self::UndeclaredCopy => "Not judged: queues whose copy cannot be declared",
            Self::MirroringRefused => "The import of the file is refused for a mirroring policy",
            Self::KeyRefused(key) => {
                &format!("The import of the file is refused for a policy's {key}")
            }
            Self::PatternSyntax => "The import of the file is refused for the syntax of a pattern",
            Self::PermissionPattern => {
                "The import of the file is refused for the pattern of a permission"
            }
            Self::DeadLetterPermission => {
                "The dead-letter key of a new queue now needs a topic permission"
            }
            Self::UndecidedPermission => {
                "Not judged: whether a permission still matches a name that is not ASCII"
            }
            Self::DelayedMessages => "The plugin for delayed messages no longer runs",
            Self::BindingKey => "A binding with three # in one key is now refused",
            Self::DefaultType => "A queue without x-queue-type gets another type",
            Self::UnknownType => "Not judged: queues of an unknown type",
            Self::ConsumerTimeout => "A queue no longer times out a stuck consumer",
        };
        title.to_owned()
    }

    fn remedy(&self) -> String {
        let remedy = match self {
            Self::DeadLetterCycle | Self::StuckInCycle => {
                &format!("{LIFT_LIMIT}; or dead-letter to a queue that sends nothing back")
            }
            Self::InheritedDeliveryCount => LIFT_LIMIT,
            Self::UnroutableDeadLetters => {
                &format!("bind a queue for these dead letters; or {LIFT_LIMIT}")
            }
            Self::Mirroring => "move these queues to quorum queues, with x-queue-type = quorum",
            Self::OtherSettings => {
                "put the values that you want into a policy for this type of queue alone, with the \
                 highest priority, and remove the arguments that contradict it"
            }
            Self::OtherSettingsAfterImport => {
                "narrow the pattern or the apply-to of the policy that would apply"
            }
            Self::EqualPriority => "give the policy that should win a higher priority",
            Self::UndecidedPolicy => {
                "simplify the pattern, and check again; for a name that is not ASCII, spell out \
                 its classes, such as [^.] in place of \\w"
            }
            Self::UndecidedRoute => &format!(
                "give the queue a dead-letter-routing-key with a route, or its dead letter \
                 exchange an alternate exchange; or {LIFT_LIMIT}"
            ),
            Self::UnfinishedSearch => "check one virtual host at a time, or split the export",
            Self::UnknownValue => {
                "write the real value into the export, or remove a key that the policy cannot \
                 have, and check again"
            }
            Self::ArgumentInPolicy(ArgumentAsKey::Argument(name)) => &format!(
                "remove this key from the policy, and give its queues the argument {name}, in the \
                 export and in your applications"
            ),
            Self::ArgumentInPolicy(ArgumentAsKey::Key(name)) => {
                &format!("rename this key to {name}, and check again")
            }
            Self::PoliciesWithoutQueues => {
                "export the definitions while your applications have their queues"
            }
            Self::UndeclaredCopy => "remove the refused setting from the export, and check again",
            Self::MirroringRefused => {
                "remove the ha- keys from the policy, and the policy itself if it has no others"
            }
            Self::KeyRefused(key) if key == "pattern" => {
                "shorten the pattern to 1,024 bytes, or to 4,096 for 4.3.8, 4.4.1 and later patches"
            }
            Self::KeyRefused(key) if key == "definition-size" => {
                "shorten the definition to less than 64 KiB, or raise policies.max_definition_size \
                 in the new node's rabbitmq.conf"
            }
            Self::KeyRefused(key) if key == SEGMENT_SIZE => {
                &format!("raise {key} to 4,096 or more")
            }
            Self::KeyRefused(key) if key == "apply-to" => "set apply-to to queues",
            Self::KeyRefused(key) => &format!(
                "remove {key} from the policy, and the policy itself if it has no other key"
            ),
            Self::PatternSyntax => "rewrite that part of the pattern before you upgrade",
            Self::PermissionPattern => "rewrite or shorten the pattern before you upgrade",
            Self::DeadLetterPermission => {
                "let the topic permission of each user that declares these queues write their \
                 dead-letter keys"
            }
            Self::UndecidedPermission => {
                "spell out the classes of the pattern, such as [^.] in place of \\w"
            }
            Self::DelayedMessages => {
                "use the delay queues of amqp-client/guide/delays.md, and delete the exchange once \
                 it holds no message; a TTL and a dead letter exchange alone can lose messages"
            }
            Self::BindingKey => SPLIT_BINDING,
            Self::DefaultType => {
                "give these queues their old type as x-queue-type, in the export and in your \
                 applications"
            }
            Self::UnknownType => {
                "write the real type into the export, or test the queues of a plugin yourself"
            }
            Self::ConsumerTimeout => {
                "move these queues to quorum queues, with x-queue-type = quorum, or watch their \
                 unacked messages"
            }
        };
        remedy.to_owned()
    }
}

impl Text {
    /// For what we cannot judge.
    pub(super) fn unknown(when: String, reason: &str) -> Self {
        Self {
            when,
            before: "unknown".to_owned(),
            now: format!("unknown; {reason}"),
        }
    }

    pub(super) fn refused_construct(when: String, construct: &Construct, by: RegexLibrary) -> Self {
        Self {
            when,
            before: format!("{} is accepted", construct.text),
            now: format!("{by} refuses it: {}", construct.reason),
        }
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
            remedy: finding.remedy(),
            evidence: Evidence::Read,
            cases: cases.into_iter().map(case).collect(),
        });
        changes.collect()
    }
}
