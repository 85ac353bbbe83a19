//! Plays the steps of a sequence on a broker, and waits after each until its effects are over.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use amqp_codec::{Method, basic, channel, exchange, queue, table, tx};

use crate::client::Client;
use crate::queues::{Kind, Queue, name};
use crate::seen::{self, Seen};
use crate::sequence::{Action, Mode, ODD, Sequence, Settlement, Step};
use crate::working::{Channel, Held};

/// How long to wait for a broker whose queues work in the background.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Pace {
    /// How long an expected event may take. Only a step that differs waits this long.
    pub(crate) patience: Duration,
    /// The time after each step for effects that no client can see.
    pub(crate) pause: Duration,
}

/// A step as it was played.
#[derive(Debug, Clone)]
pub(crate) struct Played {
    /// Its place in the sequence.
    pub(crate) index: usize,
    pub(crate) what: String,
    pub(crate) seen: Seen,
}

/// Plays on a broker that has done all its work when it answers.
pub(crate) async fn record(sequence: &Sequence, address: SocketAddr) -> Vec<Played> {
    let mut player = Player::new(sequence, address);
    let mut all = Vec::new();
    for index in 0..sequence.steps.len() {
        while let Some((client, mut played)) = player.begin(index).await {
            player.look(client, &mut played.seen).await;
            loop {
                let before = played.seen.lanes.clone();
                player.catch_up(client, &mut played.seen).await;
                if played.seen.lanes == before {
                    break;
                }
            }
            player.end(&played.seen);
            all.push(played);
        }
    }
    all
}

/// Plays until a step differs from the record. Returns its place in the record, and what was seen instead.
pub(crate) async fn replay(
    sequence: &Sequence,
    address: SocketAddr,
    record: &[Played],
    pace: Pace,
) -> Option<(usize, Seen)> {
    let mut player = Player::new(sequence, address);
    let mut difference = None;
    for (at, expected) in record.iter().enumerate() {
        let (client, Played { mut seen, .. }) = player
            .begin(expected.index)
            .await
            .expect("equal pasts, equal steps");
        if !pace.pause.is_zero() {
            player.clients[client].catch_up(&mut seen).await;
            tokio::time::sleep(pace.pause).await;
        }
        player.look(client, &mut seen).await;
        let (began, mut wait) = (Instant::now(), Duration::from_millis(1));
        // The time of the last look is taken before it, so that a slow look does not use up the patience.
        let mut waited = Duration::ZERO;
        while seen != expected.seen && seen.may_become(&expected.seen) && waited < pace.patience {
            tokio::time::sleep(wait).await;
            (wait, waited) = (wait * 2, began.elapsed());
            player.look(client, &mut seen).await;
        }
        if seen != expected.seen {
            // The report is to show all that the step does.
            tokio::time::sleep(pace.pause).await;
            player.look(client, &mut seen).await;
        }
        if seen != expected.seen {
            difference = Some((at, seen));
            break;
        }
        player.end(&seen);
    }
    player.clean_up(address).await;
    difference
}

struct Player<'s> {
    sequence: &'s Sequence,
    clients: Vec<Client>,
    /// The queues that have been declared, and not found missing since.
    declared: BTreeSet<usize>,
    /// Those of them that have ready messages, and allow basic.get.
    filled: Vec<usize>,
    /// The first step of the sequence that has not been played.
    next: usize,
    watcher_has_limit: bool,
    /// By client, the sort of work in its open transaction.
    in_transaction: BTreeMap<usize, String>,
    /// The clients with the queues from which they may hold deliveries.
    readers: BTreeSet<(usize, usize)>,
}

impl<'s> Player<'s> {
    fn new(sequence: &'s Sequence, address: SocketAddr) -> Self {
        let client = |(index, mode): (usize, &Mode)| {
            let name = match mode {
                _ if index + 1 == sequence.clients.len() => "watcher".to_owned(),
                Mode::Plain => format!("ch{index}"),
                Mode::Confirms => format!("ch{index}-confirm"),
                Mode::Transactions => format!("ch{index}-tx"),
            };
            Client::new(name, address, &sequence.prefix, *mode)
        };
        let clients = sequence.clients.iter().enumerate().map(client).collect();
        Self {
            sequence,
            clients,
            declared: BTreeSet::new(),
            filled: Vec::new(),
            next: 0,
            watcher_has_limit: false,
            in_transaction: BTreeMap::new(),
            readers: BTreeSet::new(),
        }
    }

    /// Sends the next method of this step, if there is one, and returns the client that did.
    async fn begin(&mut self, index: usize) -> Option<(usize, Played)> {
        let (client, action, remark) = match self.watch() {
            Some(method) => (self.clients.len() - 1, Action::Send(method), String::new()),
            None if index < self.next => return None,
            None => {
                self.next = index + 1;
                let (client, action, remark) = self.resolve(&self.sequence.steps[index])?;
                let (client, action) = match self.holder_of_deleted(&action) {
                    Some(holder) => (holder, Action::Send(channel::Close::default().into())),
                    None => (client, action),
                };
                if self.reads_both_ends(client, &action) {
                    return None;
                }
                match self.mixes_work(client, &action) {
                    true => (
                        client,
                        Action::Send(tx::Commit::default().into()),
                        String::new(),
                    ),
                    false => (client, action, remark),
                }
            }
        };
        let mut seen = Seen::default();
        let what = match action {
            Action::Send(method) => {
                if let Method::QueueDeclare(declare) = &method {
                    self.declared.extend(
                        self.sequence
                            .queues
                            .iter()
                            .position(|queue| queue.declare == *declare),
                    );
                }

                let what = format!("{}{remark}", seen::method(&method));
                self.clients[client].send(method, &mut seen).await;
                what
            }
            Action::Publish(publish, properties, body) => {
                let message = seen::message(&properties, body.as_bytes());
                let what = format!("{} {message}", seen::method(&publish.clone().into()));
                self.clients[client]
                    .publish(publish, &properties, &body)
                    .await;
                what
            }
            Action::Cancel { .. } | Action::Settle { .. } => unreachable!("they are resolved"),
        };
        let what = seen::plain(
            &format!("{} {what}", self.clients[client].name),
            &self.sequence.prefix,
        );
        Some((client, Played { index, what, seen }))
    }

    /// What the watcher must send to read every stream. Only a delivery shows that a stream has stored a message.
    fn watch(&mut self) -> Option<Method<'static>> {
        let watcher = self.clients.last()?.channel.as_ref();
        let watches =
            |tag: &str| watcher.is_some_and(|channel| channel.consumers.contains_key(tag));
        let (index, tag) = (self
            .declared
            .iter()
            .map(|&index| (index, format!("w{index}"))))
        .find(|(index, tag)| self.sequence.queues[*index].kind == Kind::Stream && !watches(tag))?;
        if !std::mem::replace(&mut self.watcher_has_limit, true) {
            return Some(
                basic::Qos {
                    prefetch_count: 1000,
                    ..Default::default()
                }
                .into(),
            );
        }
        // A broker that has refused the watcher is not asked again.
        watcher?;
        let consume = basic::Consume {
            queue: self.sequence.queues[index].name(),
            consumer_tag: name("", &tag),
            arguments: table! { "x-stream-offset" => "first" },
            ..Default::default()
        };
        Some(consume.into())
    }

    /// Fits a step to what the clients have. Returns the client, what it sends, and a remark for the report.
    fn resolve(&self, step: &Step) -> Option<(usize, Action, String)> {
        if let Some(missing) = step.needs.filter(|queue| !self.declared.contains(queue)) {
            let queue = &self.sequence.queues[missing];
            return Some((
                queue.home,
                Action::Send(queue.declare.clone().into()),
                String::new(),
            ));
        }
        let workers = self.clients.len() - 1;
        let mut channels = (0..workers)
            .map(|offset| (step.client + offset) % workers)
            .filter_map(|client| Some((client, self.clients[client].channel.as_ref()?)));
        match &step.action {
            Action::Cancel { pick } => {
                let (client, channel) =
                    channels.find(|(_, channel)| !channel.consumers.is_empty())?;
                let tag = channel
                    .consumers
                    .keys()
                    .nth(pick % channel.consumers.len())?;
                let cancel = basic::Cancel {
                    consumer_tag: name("", tag),
                    ..Default::default()
                };
                Some((client, Action::Send(cancel.into()), String::new()))
            }
            Action::Settle {
                pick,
                how,
                multiple,
            } => {
                let Some((client, channel)) =
                    channels.find(|(_, channel)| !channel.held().is_empty())
                else {
                    return self.fetch(*pick);
                };
                let (method, remark) = settle(&channel.held(), *pick, *how, *multiple);
                Some((client, Action::Send(method), remark))
            }
            Action::Send(method) if self.would_race(step.client, method) => None,
            action => Some((step.client, action.clone(), String::new())),
        }
    }

    /// A client that may hold deliveries of a deleted queue that is about to be declared again. RabbitMQ would settle
    /// other messages of the new queue in their place.
    fn holder_of_deleted(&self, action: &Action) -> Option<usize> {
        let Action::Send(Method::QueueDeclare(declare)) = action else {
            return None;
        };
        let holds = |&&(client, queue): &&(usize, usize)| {
            self.sequence.queues[queue].declare == *declare
                && !self.declared.contains(&queue)
                && !self.clients[client]
                    .channel
                    .as_ref()
                    .is_none_or(Channel::is_idle)
        };
        self.readers.iter().find(holds).map(|(client, _)| *client)
    }

    /// Whether a channel would read both a queue and the one that takes its dead letters. These would race with the end
    /// of the channel.
    fn reads_both_ends(&mut self, client: usize, action: &Action) -> bool {
        let name = match action {
            Action::Send(Method::BasicGet(get)) if !get.no_ack => &get.queue,
            Action::Send(Method::BasicConsume(consume)) => &consume.queue,
            _ => return false,
        };
        if self.clients[client]
            .channel
            .as_ref()
            .is_none_or(Channel::is_idle)
        {
            self.readers.retain(|(reader, _)| *reader != client);
        }
        let queues = &self.sequence.queues;
        let queue = queues.iter().position(|it| it.name() == *name).unwrap();
        let feeds = |from: usize, to: usize| {
            from != to && (from + 1) % queues.len() == to && queues[to].takes_dead_letters
        };
        let is_other_end = |&(reader, other): &(usize, usize)| {
            reader == client && (feeds(queue, other) || feeds(other, queue))
        };
        let reads_both = self.readers.iter().any(is_other_end);
        self.readers
            .extend((!reads_both).then_some((client, queue)));
        reads_both
    }

    /// Whether a transaction would get a second sort of work, so that it must be committed now. The parts of a commit
    /// overtake each other, unless they are publishes to one address or settlements in one way.
    fn mixes_work(&mut self, client: usize, action: &Action) -> bool {
        let work = match action {
            _ if self.sequence.clients[client] != Mode::Transactions => return false,
            Action::Publish(publish, ..) => format!("{}/{}", publish.exchange, publish.routing_key),
            Action::Send(Method::BasicAck(_)) => "ack".to_owned(),
            Action::Send(Method::BasicNack(nack)) => format!("nack {}", nack.requeue),
            Action::Send(Method::BasicReject(reject)) => format!("reject {}", reject.requeue),
            Action::Send(Method::TxCommit(_) | Method::TxRollback(_)) => {
                self.in_transaction.remove(&client);
                return false;
            }
            _ => return false,
        };
        let mixes = *self.in_transaction.entry(client).or_insert(work.clone()) != work;
        if mixes {
            self.in_transaction.remove(&client);
        }
        mixes
    }

    /// Gets a message for later steps to settle, from a queue that has one.
    fn fetch(&self, pick: usize) -> Option<(usize, Action, String)> {
        let queue = &self.sequence.queues[*self.filled.get(pick % self.filled.len().max(1))?];
        let get = basic::Get {
            queue: queue.name(),
            ..Default::default()
        };
        Some((queue.home, Action::Send(get.into()), String::new()))
    }

    /// Whether the outcome is left open: a global prefetch beside another consumer of the channel or of the queue, or
    /// beside dead letters; or a queue that is deleted before a commit.
    fn would_race(&self, client: usize, method: &Method<'_>) -> bool {
        let channel = self.clients[client].channel.as_ref();
        match method {
            Method::BasicQos(qos) => qos.global && !channel.is_none_or(Channel::is_idle),
            Method::BasicConsume(consume) => {
                let is_target = |it: &Queue| it.name() == consume.queue && it.takes_dead_letters;
                let has_rivals = |it: &Channel| {
                    !it.consumers.is_empty() || self.sequence.queues.iter().any(is_target)
                };
                let queue = seen::plain(&consume.queue.to_string_lossy(), &self.sequence.prefix);
                let is_limited = channel.is_some_and(|it| it.shares_limit);
                let mut readers = (self.clients.iter().flat_map(|it| &it.channel))
                    .filter(|it| it.consumers.values().any(|read| *read == queue));
                is_limited && channel.is_some_and(has_rivals)
                    || readers.any(|it| is_limited || it.shares_limit)
            }
            Method::QueueDelete(_) => self
                .in_transaction
                .keys()
                .any(|client| self.clients[*client].channel.is_some()),
            _ => false,
        }
    }

    /// Asks the client that acted, then the queues, then all who may have got something from the queues.
    async fn look(&mut self, actor: usize, seen: &mut Seen) {
        self.clients[actor].catch_up(seen).await;
        for &index in &self.declared {
            let queue = &self.sequence.queues[index];
            let counts = match self.clients[queue.home].probe(queue.name(), seen).await {
                None => GONE.to_owned(),
                Some((_, consumers)) if queue.kind == Kind::Stream => format!("?/{consumers}"),
                Some((messages, consumers)) => format!("{messages}/{consumers}"),
            };
            seen.counts.insert(self.label(index), counts);
        }
        self.catch_up(actor, seen).await;
    }

    async fn catch_up(&mut self, actor: usize, seen: &mut Seen) {
        for (index, client) in self.clients.iter_mut().enumerate() {
            if index == actor
                || client
                    .channel
                    .as_ref()
                    .is_some_and(|channel| !channel.consumers.is_empty())
            {
                client.catch_up(seen).await;
            }
        }
    }

    fn label(&self, queue: usize) -> String {
        seen::plain(
            &self.sequence.queues[queue].name().to_string_lossy(),
            &self.sequence.prefix,
        )
    }

    fn end(&mut self, seen: &Seen) {
        let exists = |queue: &usize| {
            seen.counts
                .get(&self.label(*queue))
                .is_some_and(|counts| counts != GONE)
        };
        self.declared = self.declared.iter().copied().filter(exists).collect();
        let has_ready = |queue: &usize| !seen.counts[&self.label(*queue)].starts_with(['0', '?']);
        let allows_get = |queue: &usize| {
            let Queue { kind, declare, .. } = &self.sequence.queues[*queue];
            *kind == Kind::Classic
                || declare.arguments.get_bool("x-single-active-consumer") != Some(true)
        };
        self.filled = self
            .declared
            .iter()
            .copied()
            .filter(has_ready)
            .filter(allows_get)
            .collect();
        for client in &mut self.clients {
            client.step += 1;
        }
    }

    async fn clean_up(mut self, address: SocketAddr) {
        for client in &mut self.clients {
            client.close().await;
        }
        let Sequence {
            prefix,
            queues,
            exchanges,
            ..
        } = self.sequence;
        let names = self
            .declared
            .iter()
            .map(|&index| queues[index].name())
            .chain([name(prefix, ODD)]);
        let mut deletions: Vec<Method> = names
            .map(|queue| {
                queue::Delete {
                    queue,
                    ..Default::default()
                }
                .into()
            })
            .collect();
        let names = exchanges.iter().map(|declare| declare.exchange.clone());
        for exchange in names.chain(
            queues
                .iter()
                .filter_map(|queue| queue.dead_letter_exchange.clone()),
        ) {
            deletions.push(
                exchange::Delete {
                    exchange,
                    ..Default::default()
                }
                .into(),
            );
        }
        let (mut client, mut seen) = (
            Client::new(String::new(), address, prefix, Mode::Plain),
            Seen::default(),
        );
        for deletion in deletions {
            client.send(deletion, &mut seen).await;
            client.catch_up(&mut seen).await;
        }
        client.close().await;
    }
}

const GONE: &str = "gone";

/// The method that settles one of these deliveries, and a remark that names the messages.
fn settle(
    held: &[&Held],
    pick: usize,
    how: Settlement,
    multiple: bool,
) -> (Method<'static>, String) {
    let picked = &held[pick % held.len()];
    let together = || held.iter().filter(|other| other.step == picked.step);
    // Deliveries that came together in several lanes have no fixed order, so `multiple` covers all of them.
    let delivery_tag = match multiple && together().any(|other| other.lane != picked.lane) {
        true => together()
            .map(|other| other.tag)
            .max()
            .unwrap_or(picked.tag),
        false => picked.tag,
    };
    let covered = held
        .iter()
        .filter(|other| other.tag == delivery_tag || multiple && other.tag < delivery_tag);
    let covered: Vec<String> = covered
        .map(|held| format!("{} of {}", held.body, held.lane))
        .collect();
    let method = match how {
        Settlement::Ack => basic::Ack {
            delivery_tag,
            multiple,
            ..Default::default()
        }
        .into(),
        Settlement::Nack { requeue } => basic::Nack {
            delivery_tag,
            multiple,
            requeue,
            ..Default::default()
        }
        .into(),
        Settlement::Reject { requeue } => basic::Reject {
            delivery_tag,
            requeue,
            ..Default::default()
        }
        .into(),
    };
    (method, format!(" ({})", covered.join(", ")))
}
