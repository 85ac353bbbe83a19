//! Keeps a commit out of a full queue with `reject-publish`.
//!
//! Such a queue drops the messages of a commit, while the acks take effect and the commit may even
//! succeed. So the client first asks for the length of each such queue of the topology that the
//! messages may reach. Somebody else can still fill it between the answer and the commit.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use amqp_codec::ShortStr;

use crate::api::Channel;
use crate::client::broker_errors::Verdict;
use crate::client::session::pool::Pool;
use crate::client::topology::description::QueueFacts;
use crate::client::topology::key::Key;
use crate::client::topology::writer::Writer;
use crate::declare::{QueueDeclare, QueueType};
use crate::error::{Error, OneLine};
use crate::message::{Message, Publication};
use crate::proto::Behaviour;

/// The number of queues whose largest message is remembered from commit to commit.
const MAX_QUEUES: usize = 1024;

/// Counts the messages of one commit after another. Queues have their local names here.
#[derive(Default)]
pub(in crate::client) struct FullQueues {
    /// Whether classic queues need no check, because the broker reports their refusals.
    skips_classic: bool,
    /// What was added since the last check.
    unchecked: BTreeMap<ShortStr<'static>, (QueueFacts, Load)>,
    /// What has passed a check for this commit.
    accepted: BTreeMap<ShortStr<'static>, Load>,
    /// The broker's answers for this commit.
    lengths: BTreeMap<ShortStr<'static>, Result<u64, Error>>,
    /// The size of our largest message since each queue was last seen empty.
    largest: BTreeMap<ShortStr<'static>, u64>,
    /// A failed question closes its channel, so this is not that of the transaction.
    channel: Option<(Weak<Pool>, Channel)>,
}

/// Messages for one queue.
#[derive(Default, Clone, Copy)]
struct Load {
    count: u64,
    bytes: u64,
    largest: u64,
}

impl FullQueues {
    /// For commits without acks. Those lose nothing silently if the broker refuses them.
    pub(super) fn without_acks(broker: Behaviour) -> Self {
        FullQueues {
            skips_classic: broker.refuses_commit_when_full,
            ..FullQueues::default()
        }
    }

    /// Counts a message of the next commit.
    pub(in crate::client) fn add(&mut self, topology: &Writer, publication: &Publication) {
        for queue in topology.rejecting_queues(publication) {
            let facts: QueueFacts = queue.facts;
            // A queue without a type is a quorum queue if that is the default of its virtual host.
            if self.skips_classic && facts.queue_type == Some(QueueType::Classic) {
                continue;
            }
            if queue.is_first_use {
                tracing::warn!(queue = %OneLine(&queue.local), "a commit can lose messages if this queue fills up, because it has reject-publish: use a Publisher");
            }
            if facts.is_limited() {
                let entry = self.unchecked.entry(queue.local);
                let (_, load) = entry.or_insert((facts, Load::default()));
                *load = load.plus(Load::of(&publication.message, facts));
            }
        }
    }

    /// Fails unless the messages since the last check fit behind those that have passed before.
    /// Asks the broker once for each queue and commit.
    pub(in crate::client) async fn check(
        &mut self,
        pool: &Arc<Pool>,
        topology: &Writer,
    ) -> Result<(), Error> {
        let mut totals: Vec<(ShortStr<'static>, Load)> = Vec::new();
        for (queue, (facts, load)) in std::mem::take(&mut self.unchecked) {
            let mut total: Load = load.plus(self.accepted.get(&queue).copied().unwrap_or_default());
            if !total.fits(facts, 0) {
                return Err(no_room(&queue, "the commit alone exceeds its limit"));
            }
            let length: u64 = self.length(&queue, pool, topology).await?;
            if let Some(earlier) = self.largest.get(&queue).filter(|_| length > 0) {
                total.largest = total.largest.max(*earlier);
            }
            if !total.fits(facts, length) {
                return Err(no_room(&queue, &format!("its length is {length}")));
            }
            totals.push((queue, total));
        }
        for (queue, total) in totals {
            self.largest.insert(queue.clone(), total.largest);
            self.accepted.insert(queue, total);
        }
        Ok(())
    }

    /// Whether a queue with a limit has had room for this commit.
    pub(in crate::client) fn has_found_room(&self) -> bool {
        !self.accepted.is_empty()
    }

    /// Begins the next commit.
    pub(in crate::client) fn clear(&mut self) {
        self.unchecked.clear();
        self.accepted.clear();
        self.lengths.clear();
        if self.largest.len() > MAX_QUEUES {
            self.largest.clear();
        }
    }

    async fn length(
        &mut self,
        queue: &ShortStr<'static>,
        pool: &Arc<Pool>,
        topology: &Writer,
    ) -> Result<u64, Error> {
        let copy = |answer: &Result<u64, Error>| answer.as_ref().copied().map_err(Error::duplicate);
        if let Some(answer) = self.lengths.get(queue) {
            return copy(answer);
        }
        let owner: Option<Arc<Pool>> = topology.exclusive_owner(queue);
        let pool: &Arc<Pool> = owner.as_ref().unwrap_or(pool);
        let answer: Result<u64, Error> = match self.ask(topology.name(queue)?, pool).await {
            Err(error) if Verdict::of(&error) == Verdict::Gone => {
                topology.check(&Key::Queue(queue.clone()));
                Ok(0)
            }
            answer => answer,
        };
        copy(self.lengths.entry(queue.clone()).or_insert(answer))
    }

    async fn ask(&mut self, name: ShortStr<'static>, pool: &Arc<Pool>) -> Result<u64, Error> {
        let wanted: Weak<Pool> = Arc::downgrade(pool);
        let channel: Channel = match self.channel.take() {
            Some((owner, open)) if owner.ptr_eq(&wanted) && open.close_reason().is_none() => open,
            Some(_) | None => pool.channel().await?,
        };
        let passive: QueueDeclare = QueueDeclare::new(name).passive();
        let length: u32 = channel.queue_declare(passive).await?.message_count;
        self.channel = Some((wanted, channel));
        Ok(length.into())
    }
}

impl Load {
    fn of(message: &Message, facts: QueueFacts) -> Load {
        // A classic queue counts only the bodies.
        let properties: usize = match facts.queue_type {
            Some(QueueType::Classic) => 0,
            _ => message.encoded_properties().encoded_len(),
        };
        let bytes = (message.body().len() + properties) as u64;
        Load {
            count: 1,
            bytes,
            largest: bytes,
        }
    }

    fn plus(self, other: Load) -> Load {
        Load {
            count: self.count.saturating_add(other.count),
            bytes: self.bytes.saturating_add(other.bytes),
            largest: self.largest.max(other.largest),
        }
    }

    /// Whether a queue that has `length` messages takes these too.
    fn fits(self, facts: QueueFacts, length: u64) -> bool {
        let is_within = |limit: u64, present: u64, added: u64| {
            // A quorum queue that was over its limit rejects until it is down to 80% of it, and
            // nothing shows whether it was.
            let may_reject: bool =
                facts.queue_type != Some(QueueType::Classic) && present > limit - limit.div_ceil(5);
            !may_reject && present.saturating_add(added) <= limit
        };
        // The broker tells no bytes, so each waiting message counts as much as our largest.
        let bytes: u64 = length.saturating_mul(self.largest);
        let (max_length, max_bytes) = (facts.max_length, facts.max_length_bytes);
        max_length.is_none_or(|limit| is_within(limit, length, self.count))
            && max_bytes.is_none_or(|limit| is_within(limit, bytes, self.bytes))
    }
}

fn no_room(queue: &ShortStr<'_>, why: &str) -> Error {
    let queue = OneLine(queue);
    Error::other(format!(
        "the queue '{queue}' has no room for the messages: {why}"
    ))
}
