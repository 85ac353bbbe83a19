//! What a file says about its queues, for a program that starts no broker from it.

use std::collections::{BTreeMap, BTreeSet};

use amqp_codec::{Table, exchange, queue};
use regex_lite::Regex;

use super::super::access::Users;
use super::super::host::Policies;
use super::{Definitions, DefinitionsError, Item, Step, read};

/// Each queue is matched against each policy.
const POLICIES_MAX: usize = 2000;

/// The topology and the policies of a definitions file. It has nothing about users.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Export {
    /// In the order of the file.
    pub queues: Vec<ExportedQueue>,
    /// The policies that are applied to no queue, each as one line with the reason: a value is
    /// invalid, the pattern is not supported, or the file has over 2,000 policies.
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
    /// The default queue type of each virtual host for which the file gives one.
    pub default_queue_types: BTreeMap<String, String>,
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
    /// What its policy and its operator policy set together, by the rules of RabbitMQ 4.0.
    pub policy: Table<'static>,
    /// Its arguments as the file has them. Here `1.8e6` is a double, and in `declaration` an integer.
    pub written_arguments: Table<'static>,
    /// Its `type`, if it has no argument `x-queue-type`.
    pub written_type: Option<String>,
}

/// A policy or an operator policy of an [`Export`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ExportedPolicy {
    /// The name of its virtual host.
    pub virtual_host: String,
    /// Its name.
    pub name: String,
    /// The regular expression for the names of queues and exchanges.
    pub pattern: String,
    /// Its `apply-to`, or `all` if it has none.
    pub apply_to: String,
    /// Its priority, or 0 if it has none.
    pub priority: i64,
    /// Its keys and values. A whole number such as `1.8e6` is an integer.
    pub definition: Table<'static>,
    /// Whether it is an operator policy, which limits what other policies set.
    pub is_operator_policy: bool,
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
    /// The content is too large, or is not a well-formed definitions file.
    pub fn read(json: impl AsRef<[u8]>) -> Result<Self, DefinitionsError> {
        let (mut file, mut users) = (Definitions::default(), Users::default());
        read(json.as_ref(), None, &mut file, &mut users, &mut Vec::new())?;
        file.items.sort_by_key(|item| item.step.rank().min(1));

        let (mut queues, mut ignored_policies) = (Vec::new(), file.ignored_policies);
        let mut hosts = BTreeMap::<String, (Option<String>, Policies)>::new();
        let (mut exchanges, mut bindings) = (Vec::new(), Vec::new());
        let mut policy_count = 0;
        for Item { host, label, step } in file.items {
            let (default_type, policies) = hosts.entry(host.clone()).or_default();
            match step {
                Step::DefaultQueueType(name) => *default_type = Some(name),
                Step::Policy(_) if policy_count == POLICIES_MAX => {
                    ignored_policies.push(format!("{label}: there are too many"));
                }
                Step::Policy(policy) => {
                    policy_count += 1;
                    if let Err(refusal) = policies.add(policy) {
                        ignored_policies.push(format!("{label}: {}", refusal.text));
                    }
                }
                Step::Queue {
                    declare: declaration,
                    written_arguments,
                    written_type,
                } => {
                    let takes_default = declaration.durable && !declaration.auto_delete;
                    let argument = declaration.arguments.get_str("x-queue-type");
                    let queue_type = argument
                        .or(written_type.as_deref())
                        .or(default_type.as_deref().filter(|_| takes_default))
                        .unwrap_or("classic");
                    queues.push(ExportedQueue {
                        virtual_host: host,
                        policy: policies.merged(&declaration.queue, queue_type),
                        queue_type: queue_type.to_owned(),
                        declaration,
                        written_arguments,
                        written_type,
                    });
                }
                Step::Exchange(declaration) => exchanges.push(ExportedExchange {
                    virtual_host: host,
                    declaration,
                }),
                Step::BindExchange(bind) => bindings.push(ExportedBinding {
                    virtual_host: host,
                    source: bind.source.to_string(),
                    destination: bind.destination.to_string(),
                    is_to_queue: false,
                    routing_key: bind.routing_key.to_string(),
                }),
                Step::BindQueue(bind) => bindings.push(ExportedBinding {
                    virtual_host: host,
                    source: bind.exchange.to_string(),
                    destination: bind.queue.to_string(),
                    is_to_queue: true,
                    routing_key: bind.routing_key.to_string(),
                }),
            }
        }

        let mut seen = BTreeSet::new();
        let mut policies = file.policies;
        policies.reverse();
        policies.retain(|policy| {
            seen.insert((
                policy.virtual_host.clone(),
                policy.name.clone(),
                policy.is_operator_policy,
            ))
        });
        policies.reverse();
        let default_queue_types = hosts
            .into_iter()
            .filter_map(|(host, (default_type, _))| Some((host, default_type?)))
            .collect();
        Ok(Self {
            queues,
            ignored_policies,
            policies,
            exchanges,
            bindings,
            default_queue_types,
        })
    }

    /// The policies of a virtual host whose pattern matches the name of a queue or exchange. It does
    /// not look at their `apply-to`, keys or values.
    #[must_use]
    pub fn policies_matching(&self, virtual_host: &str, name: &str) -> PolicyMatches<'_> {
        let (mut matching, mut undecided) = (Vec::new(), Vec::new());
        for policy in self
            .policies
            .iter()
            .filter(|policy| policy.virtual_host == virtual_host)
        {
            match Regex::new(&policy.pattern).map(|pattern| pattern.is_match(name)) {
                Ok(true) => matching.push(policy),
                Ok(false) => {}
                Err(_) => undecided.push(policy),
            }
        }
        PolicyMatches {
            matching,
            undecided,
        }
    }
}
