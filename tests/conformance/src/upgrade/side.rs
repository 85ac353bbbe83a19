//! The two sides of a comparison, as far as they decide what becomes of an exported queue.

use std::collections::{BTreeMap, BTreeSet};
use std::ptr;

use amqp_broker::{Export, ExportedPolicy, ExportedQueue, PolicyMatches};
use amqp_codec::Value;

use super::rules::{Chosen, QueueType, Refusals, RegexLibrary, Series, Setting, latin1_prefix};
use super::shape::TYPE;

/// Some versions of RabbitMQ store this in place of a missing `x-queue-type`.
const UNDEFINED: &str = "undefined";

/// What a broker has told about itself.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Side {
    /// The series of RabbitMQ that the broker is, or imitates. `None` for another product.
    pub(super) series: Option<Series>,
    pub(super) is_imitation: bool,
    /// What compiles the patterns of its policies, if we know that.
    pub(super) regex_library: Option<RegexLibrary>,
    /// The type of a durable queue that is declared without one. `None` if the broker was silent.
    pub(crate) default_type: Option<QueueType>,
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Sides {
    pub(crate) old: Side,
    pub(crate) new: Side,
    pub(crate) classic_queues: ClassicQueues,
}

/// What the operator does with classic queues.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum ClassicQueues {
    #[default]
    Stay,
    BecomeQuorumQueues,
}

/// An exported queue on both sides.
pub(super) struct Queue<'e> {
    pub(super) exported: &'e ExportedQueue,
    /// The policies whose pattern matches its name.
    pub(super) matching: Vec<&'e ExportedPolicy>,
    /// The policies that would count if they matched, which we cannot tell.
    pub(super) undecided: Vec<&'e ExportedPolicy>,
    pub(super) old: Effective<'e>,
    pub(super) new: Effective<'e>,
}

/// What one side makes of a queue.
pub(super) struct Effective<'e> {
    pub(super) queue_type: QueueType,
    pub(super) chosen: Chosen<'e>,
    /// The policy and the operator policy together.
    pub(super) policy: BTreeMap<String, Value<'static>>,
    pub(super) settings: BTreeMap<String, Setting>,
}

impl Side {
    fn first_release(self) -> Option<Series> {
        self.series.map(Series::first_release)
    }

    pub(super) fn assumed_default_type(self) -> QueueType {
        self.default_type.unwrap_or(QueueType::Classic)
    }

    /// The type that a queue without `x-queue-type` gets, or the name of an unknown one.
    pub(super) fn imported_type<'e>(
        self,
        export: &'e Export,
        queue: &ExportedQueue,
    ) -> Result<QueueType, &'e str> {
        let default = match export.default_queue_types.get(&queue.virtual_host) {
            None => self.assumed_default_type(),
            Some(name) => QueueType::named(name).ok_or(name.as_str())?,
        };
        Ok(default.for_declaration(&queue.declaration))
    }

    /// Whether an argument that names a missing exchange keeps a policy from sending dead letters
    /// or unroutable messages elsewhere, and changes nothing else.
    pub(super) fn lets_arguments_stop_forwarding(self) -> bool {
        self.series.is_some()
    }
}

impl Sides {
    /// Whether an exported queue can have other settings on the new side than on the old one.
    pub(super) fn differ(&self) -> bool {
        self.brokers_differ() || self.classic_queues != ClassicQueues::Stay
    }

    fn brokers_differ(&self) -> bool {
        self.old.first_release() != self.new.first_release()
            || self.old.assumed_default_type() != self.new.assumed_default_type()
    }

    /// The rules of the old side, and of the new one. We do not know those of another product, so
    /// such a broker gets the rules of the other side, and no difference is made up. If neither
    /// broker is RabbitMQ, both get the rules of 4.0.
    pub(super) fn rules(&self) -> [Series; 2] {
        let known = self.old.series.or(self.new.series).unwrap_or(Series::V4_0);
        [self.old, self.new].map(|side| side.series.unwrap_or(known))
    }

    /// The library of the new side, if the old side may have another.
    pub(super) fn changed_regex_library(&self) -> Option<RegexLibrary> {
        let old = self.old.regex_library;
        self.new.regex_library.filter(|new| old != Some(*new))
    }

    pub(super) fn has_latin1_classes(&self) -> bool {
        [self.old.regex_library, self.new.regex_library].contains(&Some(RegexLibrary::Pcre))
    }

    /// Whether a side may come to another result than our matcher, whose classes are ASCII.
    pub(super) fn may_read_as_latin1(&self, pattern: &str, name: &str) -> bool {
        self.has_latin1_classes()
            && !name.is_ascii()
            && latin1_prefix(pattern).is_some_and(|prefix| name.starts_with(&prefix))
    }

    /// A policy that matches only on some versions of Erlang is undecided, even if it is matching.
    pub(super) fn policies_matching<'e>(
        &self,
        export: &'e Export,
        host: &str,
        name: &str,
    ) -> PolicyMatches<'e> {
        let mut matches = export.policies_matching(host, name);
        if name.is_ascii() {
            return matches;
        }

        let known = BTreeSet::from_iter(matches.undecided.iter().copied().map(ptr::from_ref));
        for policy in export.policies_in(host) {
            if self.may_read_as_latin1(&policy.pattern, name)
                && !known.contains(&ptr::from_ref(policy))
            {
                matches.undecided.push(policy);
            }
        }
        matches
    }

    /// A sentence for each way in which the versions limit what a report is worth.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let newest = Series::NEWEST;
        let [old, new] = [self.old, self.new].map(Side::first_release);
        let series = BTreeSet::from_iter(old.into_iter().chain(new));
        let unknown = series.into_iter().filter(|series| *series > newest);
        let mut warnings = Vec::from_iter(unknown.map(|series| {
            format!(
                "RabbitMQ {series} is newer than this program's rules, which end with {newest}. \
                 Only the scenarios are tried on it. Its policies, imports and dead-letter routes \
                 are judged as on {newest}, so later changes to them are missing"
            )
        }));

        if let Some((old, new)) = old.zip(new)
            && new < old
        {
            let advice = match self.new.is_imitation {
                true => "; to check an upgrade, name the new broker with --with",
                false => "",
            };
            warnings.push(format!("this is a downgrade, from {old} to {new}{advice}"));
        }
        warnings
    }

    /// `additions` are the keys that the old side cannot have.
    ///
    /// # Errors
    /// The name of the queue's type, if we do not know it.
    pub(super) fn resolve<'e>(
        &self,
        export: &'e Export,
        additions: &'e Refusals<'e>,
        exported: &'e ExportedQueue,
    ) -> Result<Queue<'e>, &'e str> {
        let [old_type, new_type] = self.types(export, exported)?;
        let name = exported.declaration.queue.to_string_lossy();
        let matches = self.policies_matching(export, &exported.virtual_host, &name);

        let [old_rules, new_rules] = self.rules();
        let on_old_side = matches.matching.iter();
        let on_old_side =
            Vec::from_iter(on_old_side.filter_map(|policy| additions.importable(policy)));
        let old = Effective::new(old_rules, old_type, exported, &on_old_side);
        let new = Effective::new(new_rules, new_type, exported, &matches.matching);

        let mut undecided = matches.undecided;
        undecided.retain(|policy| {
            old.would_yield_to(old_rules, policy) || new.would_yield_to(new_rules, policy)
        });
        Ok(Queue {
            exported,
            matching: matches.matching,
            undecided,
            old,
            new,
        })
    }

    /// An import ignores the key `type`, and so does an application that declares the queue. So a
    /// queue without `x-queue-type` gets the default type on another broker.
    fn types<'e>(
        &self,
        export: &'e Export,
        queue: &'e ExportedQueue,
    ) -> Result<[QueueType; 2], &'e str> {
        let argument = type_argument(queue);
        let old = match &*queue.queue_type {
            UNDEFINED => QueueType::Classic,
            name => QueueType::named(name).ok_or(name)?,
        };
        // A file that was written by hand can have a `type` that no default explains.
        let is_by_default = argument.is_none()
            && (old == QueueType::Classic || self.old.imported_type(export, queue) == Ok(old));

        let new = match self.classic_queues {
            ClassicQueues::BecomeQuorumQueues if old == QueueType::Classic => QueueType::Quorum,
            _ if is_by_default && self.brokers_differ() => self.new.imported_type(export, queue)?,
            _ => old,
        };
        Ok([old, new])
    }
}

/// The queue's `x-queue-type`.
pub(super) fn type_argument(queue: &ExportedQueue) -> Option<&str> {
    let argument = queue.declaration.arguments.get_str(TYPE);
    argument.filter(|name| *name != UNDEFINED)
}

impl<'e> Effective<'e> {
    pub(super) fn new(
        rules: Series,
        queue_type: QueueType,
        queue: &ExportedQueue,
        matching: &[&'e ExportedPolicy],
    ) -> Self {
        let chosen = rules.choose(queue_type, matching);
        let policy = rules.effective_policy(&chosen);
        Self {
            settings: rules.settings(queue_type, &queue.declaration.arguments, &policy),
            queue_type,
            chosen,
            policy,
        }
    }

    /// The policy and the operator policy that the copy follows.
    pub(super) fn policies(&self) -> impl Iterator<Item = &'e ExportedPolicy> {
        let lists = [&self.chosen.policies, &self.chosen.operator_policies];
        lists.into_iter().filter_map(|tied| tied.last().copied())
    }

    /// Whether the queue could get this policy in place of its own, if the pattern matched.
    fn would_yield_to(&self, rules: Series, other: &ExportedPolicy) -> bool {
        let outranks = |own: &ExportedPolicy| {
            own.is_operator_policy == other.is_operator_policy && own.priority > other.priority
        };
        rules.applies(other, self.queue_type) && !self.policies().any(outranks)
    }
}
