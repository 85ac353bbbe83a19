//! What a file says about its topology, for a program that starts no broker from it.

use std::collections::{BTreeMap, HashMap, HashSet};

use amqp_codec::{ShortStr, Table, exchange, queue};

use super::super::access::Users;
use super::super::host::Policies;
use super::super::pattern::{Matcher, Pattern, Verdict};
use super::exported_permission::ExportedPermission;
use super::exported_policy::ExportedPolicy;
use super::{Definitions, DefinitionsError, Item, Step, read};

/// The topology, policies and permissions of a definitions file. It has no password or hash.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Export {
    /// In the order of the file.
    pub queues: Vec<ExportedQueue>,
    /// The policies that [`ExportedQueue::policy`] leaves out, each as one line with the reason: a
    /// value is invalid, the pattern is not supported, or its match with a queue exceeded its bound.
    pub ignored_policies: Vec<String>,
    /// All policies and operator policies, also those with keys or values that the in-memory broker
    /// does not accept. They are in the order of the file, with the operator policies first. A later
    /// one replaces an earlier one of the same virtual host, name and sort.
    pub policies: Vec<ExportedPolicy>,
    /// In the order of the file, without the default exchange and those whose names begin with
    /// `amq.`.
    pub exchanges: Vec<ExportedExchange>,
    /// In the order of the file, without those of the default exchange and of `amq.rabbitmq.log`.
    pub bindings: Vec<ExportedBinding>,
    /// The default queue type of each virtual host whose `metadata` has one. RabbitMQ's import
    /// ignores a `default_queue_type` beside the `metadata`, which 4.0 exports for every virtual host.
    pub default_queue_types: BTreeMap<String, String>,
    /// The permissions, and then the topic permissions. Their patterns may be malformed.
    pub permissions: Vec<ExportedPermission>,
    /// The patterns of `policies`, by virtual host.
    patterns: HashMap<String, Vec<IndexedPattern>>,
}

#[derive(Debug, Clone)]
struct IndexedPattern {
    /// The position of its policy in [`Export::policies`].
    index: usize,
    /// `None` if it is not supported.
    pattern: Option<Pattern>,
}

/// A queue of an [`Export`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ExportedQueue {
    /// The name of its virtual host.
    pub virtual_host: String,
    /// Its name, flags and arguments.
    pub declaration: queue::Declare<'static>,
    /// Its `x-queue-type`, or else its `type`, or else the default of its virtual host.
    pub queue_type: String,
    /// What its policy and its operator policy set together, by the rules of RabbitMQ 4.0. It is
    /// empty if a match that would decide this exceeded its bound.
    pub policy: Table<'static>,
    /// Its arguments as the file has them. Here `1.8e6` is a double, and in `declaration` an integer.
    pub written_arguments: Table<'static>,
    /// Its `type`, if it has no argument `x-queue-type`.
    pub written_type: Option<String>,
}

/// An exchange of an [`Export`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ExportedExchange {
    /// The name of its virtual host.
    pub virtual_host: String,
    /// Its name, type, flags and arguments.
    pub declaration: exchange::Declare<'static>,
}

/// A binding of an [`Export`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ExportedBinding {
    /// The name of its virtual host.
    pub virtual_host: String,
    /// The exchange that messages come from.
    pub source: String,
    /// The queue or exchange that they go to.
    pub destination: String,
    /// Whether the destination is a queue.
    pub is_to_queue: bool,
    /// Its routing key, or the pattern for a topic exchange.
    pub routing_key: String,
}

/// The result of [`Export::policies_matching`]. Both lists are in the order of [`Export::policies`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct PolicyMatches<'e> {
    /// The policies whose pattern matches the name.
    pub matching: Vec<&'e ExportedPolicy>,
    /// The policies that may or may not match on RabbitMQ: the match exceeded its bound, or the
    /// pattern is not supported.
    pub undecided: Vec<&'e ExportedPolicy>,
}

impl Export {
    /// Reads the files that [`Builder::definitions`](crate::Builder::definitions) reads.
    ///
    /// # Errors
    /// The content or its patterns are too large, its patterns take too long, or it is not a
    /// well-formed definitions file.
    pub fn read(json: impl AsRef<[u8]>) -> Result<Self, DefinitionsError> {
        let mut file = Definitions {
            skips_permissions: true,
            ..Definitions::default()
        };
        read(
            json.as_ref(),
            None,
            &mut file,
            &mut Users::default(),
            &mut Vec::new(),
        )?;
        file.check_matching()?;

        let mut reader = ExportReader::new(file.ignored_policies, file.imported_default_types);
        reader.export.permissions = file.exported_permissions;
        reader.add_policies(file.policies);
        // Queues depend on policies and default types. All else keeps the order of the file.
        file.items.sort_by_key(|item| item.step.rank() > 0);
        for item in file.items {
            reader.add(item);
        }
        Ok(reader.export)
    }

    /// The policies of a virtual host, in the order of [`policies`](Self::policies). Do not change
    /// or reorder that list before a call.
    pub fn policies_in(&self, virtual_host: &str) -> impl Iterator<Item = &ExportedPolicy> {
        let patterns = self.patterns.get(virtual_host).into_iter().flatten();
        patterns.filter_map(|pattern| self.policies.get(pattern.index))
    }

    /// The policies of a virtual host whose pattern matches the name of a queue or exchange. It does
    /// not look at their `apply-to`, keys or values.
    ///
    /// The time of a call is bounded. The patterns were compiled by [`read`](Self::read), so do not
    /// change or reorder `policies` before a call.
    #[must_use]
    pub fn policies_matching(&self, virtual_host: &str, name: &str) -> PolicyMatches<'_> {
        let matcher = Matcher::new(name.as_bytes());
        let mut matches = PolicyMatches {
            matching: Vec::new(),
            undecided: Vec::new(),
        };
        for IndexedPattern { index, pattern } in
            self.patterns.get(virtual_host).into_iter().flatten()
        {
            match pattern.as_ref().map(|pattern| matcher.test(pattern)) {
                Some(Verdict::NoMatch) => {}
                Some(Verdict::Match) => matches.matching.extend(self.policies.get(*index)),
                Some(Verdict::Undecided | Verdict::TooSlow) | None => {
                    matches.undecided.extend(self.policies.get(*index))
                }
            }
        }
        matches
    }
}

/// An export while it is read.
struct ExportReader {
    export: Export,
    /// The policies that the in-memory broker accepts, by virtual host.
    hosts: HashMap<String, Policies>,
    /// Also those that are beside the `metadata` of their virtual hosts.
    default_types: HashMap<String, String>,
    /// The labels of the policies that are already listed as undecided.
    undecided: HashSet<String>,
}

impl ExportReader {
    fn new(ignored_policies: Vec<String>, default_queue_types: BTreeMap<String, String>) -> Self {
        let export = Export {
            queues: Vec::new(),
            ignored_policies,
            policies: Vec::new(),
            exchanges: Vec::new(),
            bindings: Vec::new(),
            default_queue_types,
            permissions: Vec::new(),
            patterns: HashMap::new(),
        };
        Self {
            export,
            hosts: HashMap::new(),
            default_types: HashMap::new(),
            undecided: HashSet::new(),
        }
    }

    fn add_policies(&mut self, mut policies: Vec<(ExportedPolicy, Option<Pattern>)>) {
        // Of the policies with the same identity, the last one stays.
        let mut seen = HashSet::new();
        policies.reverse();
        policies.retain(|(policy, _)| {
            seen.insert((
                policy.virtual_host.clone(),
                policy.name.clone(),
                policy.is_operator_policy,
            ))
        });

        for (index, (policy, pattern)) in policies.into_iter().rev().enumerate() {
            let patterns = self.export.patterns.entry(policy.virtual_host.clone());
            patterns
                .or_default()
                .push(IndexedPattern { index, pattern });
            self.export.policies.push(policy);
        }
    }

    fn add(&mut self, item: Item) {
        let Item {
            host, label, step, ..
        } = item;
        let export = &mut self.export;
        match step {
            Step::DefaultQueueType(name) => _ = self.default_types.insert(host, name),
            Step::Policy(policy) => {
                if let Err(refusal) = self.hosts.entry(host).or_default().add(policy) {
                    export
                        .ignored_policies
                        .push(format!("{label}: {}", refusal.text));
                }
            }
            Step::Queue {
                declare,
                written_arguments,
                written_type,
            } => {
                let default_type = self.default_types.get(&host).map(String::as_str);
                let takes_default = declare.durable && !declare.auto_delete;
                let argument = declare.arguments.get_str("x-queue-type");
                let queue_type = argument
                    .or(written_type.as_deref())
                    .or(default_type.filter(|_| takes_default))
                    .unwrap_or("classic")
                    .to_owned();
                let policy = self.policy_of(&host, &label, &declare.queue, &queue_type);
                self.export.queues.push(ExportedQueue {
                    virtual_host: host,
                    declaration: declare,
                    queue_type,
                    policy,
                    written_arguments,
                    written_type,
                });
            }
            Step::TopicPermission { .. } => {}
            Step::Exchange(declaration) => export.exchanges.push(ExportedExchange {
                virtual_host: host,
                declaration,
            }),
            Step::BindExchange(bind) => export.bindings.push(ExportedBinding {
                virtual_host: host,
                source: bind.source.to_string(),
                destination: bind.destination.to_string(),
                is_to_queue: false,
                routing_key: bind.routing_key.to_string(),
            }),
            Step::BindQueue(bind) => export.bindings.push(ExportedBinding {
                virtual_host: host,
                source: bind.exchange.to_string(),
                destination: bind.queue.to_string(),
                is_to_queue: true,
                routing_key: bind.routing_key.to_string(),
            }),
        }
    }

    /// What the policies of a queue set together.
    fn policy_of(
        &mut self,
        host: &str,
        label: &str,
        name: &ShortStr<'_>,
        queue_type: &str,
    ) -> Table<'static> {
        let Some(policies) = self.hosts.get(host) else {
            return Table::EMPTY;
        };
        policies
            .merged(name, queue_type)
            .unwrap_or_else(|undecided| {
                let policy = format!("{} {:?} in {host:?}", undecided.sort(), undecided.name);
                if self.undecided.insert(policy.clone()) {
                    let line =
                        format!("{policy}: it takes too long to match its pattern against {label}");
                    self.export.ignored_policies.push(line);
                }
                Table::EMPTY
            })
    }
}
