//! Keeps a sequence away from moves whose outcome a broker may choose.

use amqp_codec::{Method, basic, queue};

use super::super::sequence::{Action, Message, Mode, Name, QueueType, Step, method, short};
use super::super::working::Channel;
use super::{Move, Player};

/// A sort of work in a transaction. The parts of a commit keep their order only within one sort.
#[derive(PartialEq, Eq)]
pub(super) enum Work {
    /// To this exchange, with this routing key.
    Publish(Name, Name),
    /// Its effects would race with any other part of the commit, even one of this sort.
    LonePublish,
    Ack,
    Nack {
        requeue: bool,
    },
    Reject {
        requeue: bool,
    },
}

impl Player<'_> {
    /// Whether the move must be left out.
    pub(super) fn would_race(&self, next: &Move) -> bool {
        let channel = self.clients[next.client].channel.as_ref();
        let has_made_tag = channel.is_some_and(|channel| channel.made_tag.is_some());
        match &next.method {
            Method::BasicQos(qos) => qos.global && !self.clients[next.client].is_idle(),
            // RabbitMQ settles for a channel's consumers in the order of their tags, which it makes
            // at random.
            Method::BasicConsume(consume) if consume.consumer_tag.is_empty() && has_made_tag => {
                true
            }
            Method::BasicConsume(consume) if self.shares_a_limit(next.client, consume) => true,
            Method::BasicConsume(consume) if self.may_displace_a_holder(consume) => true,
            // A commit races with the deletion of its queue.
            Method::QueueDelete(_) => self.open_transactions().next().is_some(),
            _ => self.reads_both_ends(next),
        }
    }

    /// Whether a global prefetch would meet dead letters, or another consumer of the channel or of
    /// the queue.
    fn shares_a_limit(&self, client: usize, consume: &basic::Consume<'static>) -> bool {
        let is_limited = self.clients[client]
            .channel
            .as_ref()
            .is_some_and(|channel| channel.shares_limit);
        let queue = self.sequence.queue_named(&consume.queue);
        let is_target = queue.is_some_and(|queue| self.sequence.queues[queue].source.is_some());
        let label = self.names.hide(&consume.queue.to_string_lossy());
        let channels = self.clients.iter().flat_map(|client| &client.channel);
        let mut rivals =
            channels.filter(|channel| channel.consumers.values().any(|read| *read == label));
        is_limited && (is_target || self.clients[client].has_consumers())
            || rivals.any(|rival| is_limited || rival.shares_limit)
    }

    /// Whether the single active consumer of a quorum queue could have to give way to a priority
    /// while it holds deliveries. RabbitMQ keeps such a consumer even if its channel closes.
    fn may_displace_a_holder(&self, consume: &basic::Consume<'static>) -> bool {
        let has_priority = |step: &Step| {
            matches!(&step.action, Action::Send(Method::BasicConsume(other))
                if other.queue == consume.queue && other.arguments.contains_key("x-priority"))
        };
        let is_single = |declare: &queue::Declare<'_>| {
            QueueType::of(declare) == QueueType::Quorum
                && declare.queue == consume.queue
                && declare.arguments.get_bool("x-single-active-consumer") == Some(true)
        };
        let holds = |(client, queue): (usize, usize)| {
            let channel = self.clients[client].channel.as_ref();
            self.declared.get(&queue).is_some_and(is_single)
                && channel.is_some_and(Channel::has_deliveries)
        };
        self.holders().any(holds) && self.sequence.steps.iter().any(has_priority)
    }

    /// The clients that have work to commit.
    fn open_transactions(&self) -> impl Iterator<Item = usize> {
        let clients = self.in_transaction.keys().copied();
        clients.filter(|client| self.clients[*client].channel.is_some())
    }

    /// A client with work to commit, if the move could end a queue with its consumer or connection.
    fn endangered_transaction(&self, next: &Move) -> Option<usize> {
        let mut queues = self.declared.values();
        let may_vanish = queues.any(|declare| declare.exclusive || declare.auto_delete);
        let is_cancel = matches!(next.method, Method::BasicCancel(_));
        let mut clients = self.open_transactions();
        clients.find(|client| may_vanish && (*client != next.client || is_cancel))
    }

    /// The queue from which the move may leave deliveries with its client.
    fn queue_read_by(&self, next: &Move) -> Option<usize> {
        match &next.method {
            Method::BasicGet(get) if !get.no_ack => self.sequence.queue_named(&get.queue),
            Method::BasicConsume(consume) => self.sequence.queue_named(&consume.queue),
            _ => None,
        }
    }

    /// The clients with the queues from which they may hold deliveries now.
    fn holders(&self) -> impl Iterator<Item = (usize, usize)> {
        self.readers
            .iter()
            .copied()
            .filter(|(client, _)| !self.clients[*client].is_idle())
    }

    /// Whether a channel would read both a queue and one that takes its dead letters. These would
    /// race with the end of the channel.
    fn reads_both_ends(&self, next: &Move) -> bool {
        let feeds = |from: usize, to: usize| from != to && self.sequence.feeds(from, to);
        self.queue_read_by(next).is_some_and(|queue| {
            let mut own = self.holders().filter(|(client, _)| *client == next.client);
            own.any(|(_, other)| feeds(queue, other) || feeds(other, queue))
        })
    }

    /// A move that must come before this one.
    pub(super) fn must_precede(&self, next: &Move) -> Option<Move> {
        if let Some(client) = self.endangered_transaction(next) {
            return Some(Move::new(client, method!(tx::Commit {})));
        }

        let channel = self.clients[next.client].channel.as_ref();
        match &next.method {
            // RabbitMQ would take a settlement for the old queue as one for the new queue.
            Method::QueueDeclare(declare) => {
                let queue = self.sequence.queue_named(&declare.queue)?;
                let (holder, _) = self.holders().find(|&(_, read)| read == queue)?;
                (!self.declared.contains_key(&queue))
                    .then(|| Move::new(holder, method!(channel::Close {})))
            }
            Method::BasicConsume(basic::Consume { consumer_tag, .. }) => {
                let is_taken = channel?.consumers.contains_key(&String::from(consumer_tag));
                is_taken.then(|| Move::cancel(next.client, consumer_tag.clone()))
            }
            _ => {
                let work = self.sort_of_work(next)?;
                let mixes =
                    *self.in_transaction.get(&next.client)? != work || work == Work::LonePublish;
                mixes.then(|| Move::new(next.client, method!(tx::Commit {})))
            }
        }
    }

    /// Remembers what the rules above need to know about a move that is made.
    pub(super) fn note_work(&mut self, next: &Move) {
        if self.clients[next.client].is_idle() {
            self.readers.retain(|(reader, _)| *reader != next.client);
        }
        self.readers
            .extend(self.queue_read_by(next).map(|queue| (next.client, queue)));
        let is_over = matches!(next.method, Method::TxCommit(_) | Method::TxRollback(_));
        if is_over || self.clients[next.client].channel.is_none() {
            self.in_transaction.remove(&next.client);
        }
        if self.sequence.clients[next.client] == Mode::Transactions {
            let work = self.sort_of_work(next).map(|work| (next.client, work));
            self.in_transaction.extend(work);
        }
    }

    fn sort_of_work(&self, next: &Move) -> Option<Work> {
        let message = next.message.as_ref();
        Some(match &next.method {
            _ if message.is_some_and(|message| self.may_overtake(message)) => Work::LonePublish,
            Method::BasicPublish(to) => Work::Publish(to.exchange.clone(), to.routing_key.clone()),
            Method::BasicAck(_) => Work::Ack,
            &Method::BasicNack(basic::Nack { requeue, .. }) => Work::Nack { requeue },
            &Method::BasicReject(basic::Reject { requeue, .. }) => Work::Reject { requeue },
            _ => return None,
        })
    }

    /// Whether the message expires at once, or can send dead letters round a ring to its own queue.
    fn may_overtake(&self, message: &Message) -> bool {
        let queue = self.sequence.queue_named(&message.publish.routing_key);
        message.properties.expiration == Some(short("0"))
            || queue.is_some_and(|queue| self.sequence.feeds(queue, queue))
    }
}
