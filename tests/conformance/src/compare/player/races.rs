//! Keeps a sequence away from moves whose outcome a broker may choose.

use amqp_codec::{Method, basic};

use super::super::sequence::{Mode, method};
use super::{Move, Player};

impl Player<'_> {
    /// Whether the move must be left out.
    pub(super) fn would_race(&self, next: &Move) -> bool {
        let has_channel = |client: &usize| self.clients[*client].channel.is_some();
        match &next.method {
            Method::BasicQos(qos) => qos.global && !self.clients[next.client].is_idle(),
            Method::BasicConsume(consume) if self.shares_a_limit(next.client, consume) => true,
            // A commit races with the deletion of its queue.
            Method::QueueDelete(_) => self.in_transaction.keys().any(has_channel),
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
            // The parts of a commit overtake each other, unless they are of one sort.
            method => {
                let mixes = *self.in_transaction.get(&next.client)? != sort_of_work(method)?;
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
            self.in_transaction
                .extend(sort_of_work(&next.method).map(|work| (next.client, work)));
        }
    }
}

/// Publishes to one address are of one sort, and so are settlements in one way.
fn sort_of_work(method: &Method<'_>) -> Option<String> {
    Some(match method {
        Method::BasicPublish(publish) => format!("{}/{}", publish.exchange, publish.routing_key),
        Method::BasicAck(_) => "ack".to_owned(),
        Method::BasicNack(nack) => format!("nack {}", nack.requeue),
        Method::BasicReject(reject) => format!("reject {}", reject.requeue),
        _ => return None,
    })
}
