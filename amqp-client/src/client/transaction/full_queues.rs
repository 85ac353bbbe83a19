//! Keeps a commit out of a full queue with `reject-publish`.
//!
//! Such a queue drops the messages of a commit, while the acks take effect and the commit may even
//! succeed. So the client first asks for the length of each such queue of the topology that the
//! messages may reach. Somebody else can still fill it between the answer and the commit.
//!
//! Queues have their local names here.

mod gates;
mod lengths;
mod room;
mod sizes;

use std::collections::BTreeMap;
use std::sync::Arc;

use amqp_codec::ShortStr;

pub(super) use self::gates::Gates;
use self::lengths::{Counts, Lengths};
use self::room::{NoRoom, Room};
use self::sizes::{Backlog, Sizes};
use super::failed::Failed;
use super::held::Held;
use crate::client::publish::state::PublishState;
use crate::client::session::pool::Pool;
use crate::client::topology::facts::QueueFacts;
use crate::declare::QueueType;
use crate::error::{CommitError, Error, OneLine};
use crate::message::Publication;
use crate::mutex::Mutex;
use crate::proto::Behaviour;

/// The number of queues that are remembered from commit to commit.
const MAX_QUEUES: usize = 1024;

type ByQueue<T> = BTreeMap<ShortStr<'static>, T>;

/// What a subscription or a transaction keeps from commit to commit, on all its channels.
#[derive(Default)]
pub(super) struct FullQueues {
    backlogs: ByQueue<Backlog>,
    lengths: Lengths,
}

/// Messages of a commit that pass or fail together, such as the results of one delivery.
#[derive(Default)]
pub(super) struct Part {
    /// Whether classic queues need no check, because the broker reports their refusals.
    skips_classic: bool,
    queues: ByQueue<(QueueFacts, Sizes)>,
}

impl Part {
    /// For a commit without acks. That loses nothing silently if the broker refuses it.
    pub(super) fn without_acks(broker: Behaviour) -> Self {
        Part {
            skips_classic: broker.refuses_commit_when_full,
            ..Part::default()
        }
    }

    pub(super) fn of(client: &PublishState, held: &Held) -> Self {
        let mut part = Part::default();
        for publication in held.publications() {
            part.add(client, publication);
        }
        part
    }

    pub(super) fn add(&mut self, client: &PublishState, publication: &Publication) {
        for queue in client.topology.rejecting_queues(publication) {
            let facts: QueueFacts = queue.facts;
            // A queue without a type is a quorum queue if that is the default of its virtual host.
            if self.skips_classic && facts.queue_type == Some(QueueType::Classic) {
                continue;
            }
            // The messages for a quorum queue get confirms.
            if queue.is_first_use && facts.queue_type != Some(QueueType::Quorum) {
                tracing::warn!(queue = %OneLine(&queue.local), "a commit can lose messages if this queue fills up, because it has reject-publish: use a Publisher");
            }
            if facts.is_limited() && client.connections.options.checks_full_queues {
                let entry = self.queues.entry(queue.local);
                let (_, sizes) = entry.or_insert((facts, Sizes::default()));
                sizes.add_message(&publication.message, facts);
            }
        }
    }

    pub(super) fn needs_room(&self) -> bool {
        !self.queues.is_empty()
    }

    /// Takes the room for this part in all its queues, or in none.
    fn take_room(&self, rooms: &mut ByQueue<Result<Room, Error>>) -> Result<(), Error> {
        for (queue, (_, sizes)) in &self.queues {
            let checked: Result<(), NoRoom> = match rooms.get(queue) {
                Some(room) => room.as_ref().map_err(Error::duplicate)?.check(sizes.load()),
                None => Err(NoRoom::CommitTooLarge),
            };
            checked.map_err(|reason| reason.into_error(queue))?;
        }
        for (queue, (_, sizes)) in &self.queues {
            if let Some(Ok(room)) = rooms.get_mut(queue) {
                room.taken.add_all(sizes);
            }
        }
        Ok(())
    }
}

impl FullQueues {
    /// Checks a commit on the channel of `gates`, and counts it as sent if it passes. The room goes
    /// to the first parts, which can then be committed without the others.
    pub(super) async fn check(
        &mut self,
        client: &PublishState,
        pool: &Arc<Pool>,
        gates: &Mutex<Gates>,
        parts: &[Part],
    ) -> Result<(), Failed> {
        let mut rooms: ByQueue<Result<Room, Error>> = self.rooms(client, pool, parts).await;
        let gates: &mut Gates = &mut gates.lock();
        for (queue, room) in &mut rooms {
            if let Ok(room) = room {
                room.is_gate_open = gates.observe(queue, room);
            }
        }
        let mut failed: Option<Failed> = None;
        for (index, part) in parts.iter().enumerate() {
            if let Err(error) = part.take_room(&mut rooms) {
                let error = CommitError::not_sent(error);
                failed.get_or_insert(error.into()).culprits.push(index);
            }
        }
        if let Some(failed) = failed {
            return Err(failed);
        }
        for (queue, room) in rooms {
            if let Ok(room) = room {
                gates.note_commit(&queue, &room);
                self.backlogs.entry(queue).or_default().add(&room.taken);
            }
        }
        Ok(())
    }

    /// Gives up the channels and the estimates. The sizes of our own messages stay true.
    pub(super) fn start_over(&mut self) {
        self.lengths = Lengths::default();
        self.backlogs
            .values_mut()
            .for_each(Backlog::forget_estimate);
    }

    /// Asks the broker about each queue, unless no part would fit even if it were empty.
    async fn rooms(
        &mut self,
        client: &PublishState,
        pool: &Arc<Pool>,
        parts: &[Part],
    ) -> ByQueue<Result<Room, Error>> {
        let queues: ByQueue<QueueFacts> = parts
            .iter()
            .flat_map(|part| &part.queues)
            .filter(|(_, (facts, sizes))| sizes.load().is_within(*facts))
            .map(|(queue, (facts, _))| (queue.clone(), *facts))
            .collect();
        let answers: Vec<Result<Counts, Error>> = self
            .lengths
            .ask(pool, &client.topology, queues.keys())
            .await;
        if self.backlogs.len() > MAX_QUEUES {
            self.backlogs.clear();
        }
        let mut rooms: ByQueue<Result<Room, Error>> = ByQueue::new();
        for ((queue, facts), answer) in queues.into_iter().zip(answers) {
            let room: Result<Room, Error> = answer.map(|counts| {
                let backlog: &mut Backlog = self.backlogs.entry(queue.clone()).or_default();
                Room::new(facts, counts, backlog.resize(counts.length))
            });
            rooms.insert(queue, room);
        }
        rooms
    }
}
