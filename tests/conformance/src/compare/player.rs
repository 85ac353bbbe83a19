//! Plays the steps of a sequence on one broker.
//!
//! What a step becomes depends on what the clients have seen. Two players with equal pasts make
//! equal moves.

mod races;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use amqp_codec::{Method, queue, table};
use futures_util::future::join_all;

use super::case::Case;
use super::client::{Client, Endpoint};
use super::names::Names;
use super::seen::{Counts, Role, Seen};
use super::sequence::{
    Action, Message, Mode, Name, QueueType, Sequence, Settlement, Step, method, short,
};
use super::working::Held;
use crate::difference::describe;
use crate::wire::transport::record::Leftover;
use races::Work;

/// How far a step is. A move that only avoids a race, or makes the watcher read, changes nothing.
///
/// ```text
///            declares its queue
///   Begun ------------------------> Declared --+
///     |  |   gets a message to settle          | makes its own move
///     |  +------------------------> Fetched ---+--------------------> Finished
///     +----------------------------------------+
/// ```
///
/// A preparation is made once. If it has not helped, the step ends without its own move.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Begun,
    Declared,
    Fetched,
    Finished,
}

/// A move that the step wants, and the stage to which it leads.
struct Advance {
    by: Move,
    to: Stage,
}

/// What one client sends, before the player looks at the effects.
pub(super) struct Move {
    client: usize,
    method: Method<'static>,
    /// The content of a publish.
    message: Option<Message>,
    /// The messages that it settles.
    remark: String,
}

impl Move {
    fn new(client: usize, method: impl Into<Method<'static>>) -> Self {
        Self {
            client,
            method: method.into(),
            message: None,
            remark: String::new(),
        }
    }

    fn publish(client: usize, message: Message) -> Self {
        let publish = Self::new(client, message.publish.clone());
        Self {
            message: Some(message),
            ..publish
        }
    }

    fn cancel(client: usize, consumer_tag: Name) -> Self {
        Self::new(client, method!(basic::Cancel { consumer_tag }))
    }

    pub(super) fn verb(&self) -> String {
        self.method.id().to_string()
    }
}

pub(super) struct Player<'a> {
    /// What the last move has shown so far.
    pub(super) seen: Seen,
    pub(super) counts_consumers: bool,
    endpoint: &'a Endpoint<'a>,
    names: Names,
    case: &'a Case,
    sequence: Sequence,
    /// How many of the names that the broker has made were known when the sequence was generated.
    made_names: usize,
    clients: Vec<Client<'a>>,
    /// The client of the last move.
    actor: usize,
    /// The queues that have been declared, and not found missing since.
    declared: BTreeMap<usize, queue::Declare<'static>>,
    stage: Stage,
    watcher_has_limit: bool,
    /// By client, the sort of work in its open transaction.
    in_transaction: BTreeMap<usize, Work>,
    /// The clients with the queues from which they may hold deliveries.
    readers: BTreeSet<(usize, usize)>,
    leftovers: BTreeSet<Leftover>,
    /// What needs no clean-up if the only reply to the last move has this role.
    absent_after: Option<(Role, Leftover)>,
}

impl<'a> Player<'a> {
    pub(super) fn new(endpoint: &'a Endpoint<'a>, names: Names, case: &'a Case) -> Self {
        let (sequence, _) = case.sequence(&names);
        let client = |(index, mode): (usize, &Mode)| {
            let name = match index + 1 == sequence.clients.len() {
                true => "watcher".to_owned(),
                false => char::from(b'A' + index as u8).to_string(),
            };
            Client::new(name, endpoint, names.clone(), *mode)
        };

        Self {
            clients: sequence.clients.iter().enumerate().map(client).collect(),
            seen: Seen::default(),
            counts_consumers: true,
            endpoint,
            names,
            case,
            sequence,
            made_names: 0,
            actor: 0,
            declared: BTreeMap::new(),
            stage: Stage::Begun,
            watcher_has_limit: false,
            in_transaction: BTreeMap::new(),
            readers: BTreeSet::new(),
            leftovers: BTreeSet::new(),
            absent_after: None,
        }
    }

    /// The steps can have names that the broker has made, so each new name renews them.
    pub(super) fn begin_step(&mut self) {
        self.stage = Stage::Begun;
        let made_names = self.names.made.borrow().len();
        if std::mem::replace(&mut self.made_names, made_names) != made_names {
            (self.sequence, _) = self.case.sequence(&self.names);
        }
    }

    pub(super) fn has_finished_step(&self) -> bool {
        self.stage == Stage::Finished
    }

    /// The next move of this step. A step can take several, if something must be done first.
    pub(super) fn next_move(&mut self, index: usize) -> Option<Move> {
        if let Some(watch) = self.watch() {
            return Some(watch);
        }

        let Advance { by, to } = self.advance(&self.sequence.steps[index])?;
        if self.would_race(&by) {
            return None;
        } else if let Some(first) = self.must_precede(&by) {
            return Some(self.must_precede(&first).unwrap_or(first));
        }
        self.stage = to;
        Some(by)
    }

    fn advance(&self, step: &Step) -> Option<Advance> {
        let (by, to) = match (self.stage, self.declaration(step)) {
            (Stage::Finished, _) | (Stage::Declared | Stage::Fetched, Some(_)) => return None,
            (Stage::Begun, Some(declaration)) => (declaration, Stage::Declared),
            (stage, None) => match (self.own_move(step), &step.action) {
                (Some(own), _) => (own, Stage::Finished),
                (None, &Action::Settle { pick, .. }) if stage != Stage::Fetched => {
                    (self.fetch(pick)?, Stage::Fetched)
                }
                (None, _) => return None,
            },
        };
        Some(Advance { by, to })
    }

    /// The declaration of the queue that the step needs, if that is missing.
    fn declaration(&self, step: &Step) -> Option<Move> {
        let declare = step.needs.as_ref()?;
        let queue = self.sequence.queue_named(&declare.queue)?;
        let home = self.sequence.queues[queue].home;
        (!self.declared.contains_key(&queue)).then(|| Move::new(home, declare.clone()))
    }

    /// What the watcher must send to read every stream. Only a delivery shows that a stream has
    /// stored a message.
    fn watch(&mut self) -> Option<Move> {
        let watcher = self.clients.len() - 1;
        let channel = self.clients[watcher].channel.as_ref();
        let (index, declare) = self.declared.iter().find(|(index, declare)| {
            let is_watched =
                channel.is_some_and(|channel| channel.consumers.contains_key(&format!("w{index}")));
            QueueType::of(declare) == QueueType::Stream && !is_watched
        })?;

        if !std::mem::replace(&mut self.watcher_has_limit, true) {
            let prefetch_count = 1000;
            return Some(Move::new(watcher, method!(basic::Qos { prefetch_count })));
        }

        let consume = method!(basic::Consume {
            queue: declare.queue.clone(),
            consumer_tag: short(&format!("w{index}")),
            arguments: table! { "x-stream-offset" => "first" },
        });
        // A broker that has refused the watcher is not asked again.
        channel.map(|_| Move::new(watcher, consume))
    }

    /// Fits a step to what the clients have. `None` if they lack the message or the consumer.
    fn own_move(&self, step: &Step) -> Option<Move> {
        let workers = self.clients.len() - 1;
        let mut channels = (0..workers)
            .map(|offset| (step.client + offset) % workers)
            .filter_map(|client| Some((client, self.clients[client].channel.as_ref()?)));

        Some(match &step.action {
            Action::Send(method) => Move::new(step.client, method.clone()),
            Action::Publish(message) => Move::publish(step.client, (**message).clone()),
            Action::Republish { queue } => {
                let last = channels.find_map(|(_, channel)| {
                    channel.received.values().max_by_key(|held| held.place())
                })?;
                let mut message = last.message.clone();
                message.publish.routing_key = queue.clone();
                Move::publish(step.client, message)
            }
            Action::Cancel { pick } => {
                let (client, channel) =
                    channels.find(|(_, channel)| !channel.consumers.is_empty())?;
                let mut tags = Vec::from_iter(channel.consumers.keys());
                tags.sort_by_key(|tag| channel.label(tag));
                Move::cancel(client, short(tags[pick % tags.len()]))
            }
            &Action::Settle { pick, how } => {
                let (client, channel) = channels.find(|(_, channel)| !channel.held().is_empty())?;
                settle(client, &channel.held(), pick, how)
            }
        })
    }

    /// Gets a message to settle, from a queue that has one.
    fn fetch(&self, pick: usize) -> Option<Move> {
        let is_filled = |(_, declare): &(&usize, &queue::Declare<'static>)| {
            let counts = self.seen.counts.get(&self.label(declare));
            let allows_get = QueueType::of(declare) == QueueType::Classic
                || declare.arguments.get_bool("x-single-active-consumer") != Some(true);
            allows_get && counts.is_some_and(|counts| counts.ready > Some(0))
        };
        let filled: Vec<(&usize, &queue::Declare<'static>)> =
            self.declared.iter().filter(is_filled).collect();

        let (&queue, declare) = *filled.get(pick % filled.len().max(1))?;
        let get = method!(basic::Get {
            queue: declare.queue.clone()
        });
        Some(Move::new(self.sequence.queues[queue].getter, get))
    }

    fn label(&self, declare: &queue::Declare<'_>) -> String {
        self.names.hide(&declare.queue.to_string_lossy())
    }

    /// The type of a queue of which the other view shows something else.
    pub(super) fn place_of_difference(&self, other: &Seen) -> Option<QueueType> {
        let types = self.declared.values().filter_map(|declare| {
            let queue = self.label(declare);
            (self.seen.at(&queue) != other.at(&queue)).then(|| QueueType::of(declare))
        });
        types.max()
    }

    /// The move in words. The first on a channel says how that was set up.
    pub(super) fn describe(&self, next: &Move) -> String {
        let client = &self.clients[next.client];
        let mode = match self.sequence.clients[next.client] {
            Mode::Confirms if client.channel.is_none() => "confirm.select, then ",
            Mode::Transactions if client.channel.is_none() => "tx.select, then ",
            _ => "",
        };
        let what = match &next.message {
            Some(message) => {
                describe::publish(&message.publish, &message.properties, &message.body)
            }
            None => describe::method(&next.method),
        };
        self.names
            .hide(&format!("{}: {mode}{what}{}", client.name, next.remark))
    }

    pub(super) async fn make(&mut self, next: Move) {
        (self.seen, self.actor) = (Seen::default(), next.client);
        match &next.method {
            Method::QueueDeclare(declare)
                if !declare.passive && self.names.is_own(&declare.queue) =>
            {
                self.note_declared(Leftover::Queue(declare.queue.clone()));
                if let Some(queue) = self.sequence.queue_named(&declare.queue) {
                    self.declared.entry(queue).or_insert(declare.clone());
                }
            }
            Method::ExchangeDeclare(declare) if !declare.passive => {
                self.note_declared(Leftover::Exchange(declare.exchange.clone()));
            }
            Method::QueueDelete(delete) => {
                self.absent_after = Some((Role::Answer, Leftover::Queue(delete.queue.clone())))
            }
            _ => {}
        }

        self.note_work(&next);
        let client = &mut self.clients[next.client];
        match &next.message {
            Some(message) => client.publish(message, &mut self.seen).await,
            None => client.send(next.method, &mut self.seen).await,
        };
    }

    fn note_declared(&mut self, leftover: Leftover) {
        let is_new = self.leftovers.insert(leftover.clone());
        self.absent_after = is_new.then_some((Role::Refusal, leftover));
    }

    /// Asks the client that acted, then the queues, then all who may have got something from them.
    pub(super) async fn look(&mut self) {
        self.clients[self.actor].catch_up(&mut self.seen).await;

        self.seen.counts.clear();
        for (&index, declare) in &self.declared {
            let home = &mut self.clients[self.sequence.queues[index].home];
            if let Some(ok) = home.probe(declare.queue.clone(), &mut self.seen).await {
                let counts = Counts {
                    ready: (QueueType::of(declare) != QueueType::Stream)
                        .then_some(ok.message_count),
                    consumers: self.counts_consumers.then_some(ok.consumer_count),
                };
                self.seen.counts.insert(self.label(declare), counts);
            }
        }
        self.catch_up().await;
    }

    async fn catch_up(&mut self) {
        for (index, client) in self.clients.iter_mut().enumerate() {
            if index == self.actor || client.has_consumers() {
                client.catch_up(&mut self.seen).await;
            }
        }
    }

    /// For the broker in memory, which has done all its work when it answers.
    pub(super) async fn look_until_quiet(&mut self) {
        self.look().await;
        loop {
            let before = self.seen.texts(&[]).len();
            self.catch_up().await;
            if self.seen.texts(&[]).len() == before {
                return;
            }
        }
    }

    pub(super) fn end_move(&mut self) {
        // A broker that cannot handle a name would refuse the clean-up too.
        if let Some((role, leftover)) = self.absent_after.take()
            && let Some([event]) = self
                .seen
                .lanes
                .get(&self.clients[self.actor].name)
                .map(Vec::as_slice)
            && event.role == role
        {
            self.leftovers.remove(&leftover);
        }

        let (names, counts) = (&self.names, &self.seen.counts);
        self.declared.retain(|_, declare| {
            counts.contains_key(&names.hide(&declare.queue.to_string_lossy()))
        });
        for client in &mut self.clients {
            client.step += 1;
        }
    }

    pub(super) async fn disconnect(&mut self) {
        join_all(self.clients.iter_mut().map(Client::close)).await;
    }

    pub(super) async fn clean_up(mut self) {
        self.disconnect().await;
        let leftovers: Vec<Leftover> = self.leftovers.into_iter().collect();
        if self.endpoint.broker.clean_up(&leftovers).await.is_none() {
            self.endpoint.broker.check().await;
        }
    }
}

/// Settles one of these deliveries, of which there is at least one.
fn settle(client: usize, held: &[&Held], pick: usize, how: Settlement) -> Move {
    let multiple = matches!(
        how,
        Settlement::Ack { multiple: true } | Settlement::Nack { multiple: true, .. }
    );
    let picked = held[pick % held.len()];
    let together = || held.iter().filter(|other| other.step == picked.step);
    // Deliveries that came together in several lanes have no fixed order, so `multiple` covers all.
    let delivery_tag = match multiple && together().any(|other| other.lane != picked.lane) {
        true => together()
            .map(|other| other.tag)
            .max()
            .unwrap_or(picked.tag),
        false => picked.tag,
    };

    let covered: Vec<String> = held
        .iter()
        .filter(|other| other.tag == delivery_tag || multiple && other.tag < delivery_tag)
        .map(|held| describe::body(&held.message.body))
        .collect();

    let method = match how {
        Settlement::Ack { .. } => method!(basic::Ack {
            delivery_tag,
            multiple
        }),
        Settlement::Nack { requeue, .. } => method!(basic::Nack {
            delivery_tag,
            multiple,
            requeue
        }),
        Settlement::Reject { requeue } => method!(basic::Reject {
            delivery_tag,
            requeue
        }),
    };
    Move {
        remark: format!(" for {}", covered.join(", ")),
        ..Move::new(client, method)
    }
}
