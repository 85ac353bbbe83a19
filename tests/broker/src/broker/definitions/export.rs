//! What a file says about its queues, for a program that starts no broker from it.

use std::collections::BTreeMap;

use amqp_codec::{Table, queue};

use super::super::access::Users;
use super::super::host::Policies;
use super::{Definitions, DefinitionsError, Item, Step, read};

/// Each queue is matched against each policy.
const POLICIES_MAX: usize = 2000;

/// The queues of a definitions file. It has nothing about users.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Export {
    /// In the order of the file.
    pub queues: Vec<ExportedQueue>,
    /// The policies that are applied to no queue, each as one line with the reason: a value is
    /// invalid, the pattern is not supported, or the file has over 2,000 policies.
    pub ignored_policies: Vec<String>,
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
}

impl Export {
    /// Reads the files that [`Builder::definitions`](crate::Builder::definitions) reads.
    ///
    /// # Errors
    /// The content is too large, or is not a well-formed definitions file.
    pub fn read(json: impl AsRef<[u8]>) -> Result<Self, DefinitionsError> {
        let (mut file, mut users) = (Definitions::default(), Users::default());
        read(json.as_ref(), None, &mut file, &mut users, &mut Vec::new())?;
        file.items.sort_by_key(|item| item.step.rank());

        let (mut queues, mut ignored_policies) = (Vec::new(), file.ignored_policies);
        let mut hosts = BTreeMap::<String, (Option<String>, Policies)>::new();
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
                Step::Queue(declaration, stated_type) => {
                    let takes_default = declaration.durable && !declaration.auto_delete;
                    let argument = declaration.arguments.get_str("x-queue-type");
                    let queue_type = argument
                        .or(stated_type.as_deref())
                        .or(default_type.as_deref().filter(|_| takes_default))
                        .unwrap_or("classic");
                    queues.push(ExportedQueue {
                        virtual_host: host,
                        policy: policies.merged(&declaration.queue, queue_type),
                        queue_type: queue_type.to_owned(),
                        declaration,
                    });
                }
                Step::Exchange(_) | Step::BindExchange(_) | Step::BindQueue(_) => {}
            }
        }
        Ok(Self {
            queues,
            ignored_policies,
        })
    }
}
