//! Asks the broker what the topology does not say about the queue.

use tokio::time::timeout;

use super::{Task, cancel, open};
use crate::api::Consume;
use crate::client::consume::shared_state::{SharedState, Source};
use crate::client::consume::state::{Cancel, Event, SubscriptionState, WhoAcks};
use crate::client::consume::stream::Track;
use crate::client::session::pool::Pool;
use crate::client::topology::facts::Fact;
use crate::declare::QueueDeclare;
use crate::error::Error;

/// Whether it is unknown if the queue is a stream, and the broker can tell.
pub(super) fn can_find_type(shared: &SharedState, pool: &Pool) -> bool {
    shared.read(SubscriptionState::is_stream) == Fact::Unknown
        && pool.connection.broker().refuses_offset_without_stream
}

impl Task {
    /// Asks whether the queue is a stream, without waiting for a delivery.
    pub(super) async fn ask_if_stream(&self) -> Result<(), Error> {
        let topology = &self.client.topology;
        let answers = topology
            .ask_queue_type(&self.pool, self.shared.queue())
            .await?;
        self.shared.handle(Event::StreamAnswered(answers.is_stream));
        Ok(())
    }

    /// Asks for the type of the queue, unless that would add nothing to the facts.
    pub(super) async fn ask_type(&self) {
        let facts = self.shared.facts(self.stated());
        let is_answered = self
            .shared
            .read(|state| state.answers().queue_type.is_some());
        if !is_answered && [facts.counts_deliveries, facts.auto_delete].contains(&Fact::Unknown) {
            let topology = &self.client.topology;
            let answer = topology.ask_queue_type(&self.pool, self.shared.queue());
            let queue_type = answer.await.unwrap_or_default().queue_type;
            self.shared.handle(Event::TypeAnswered(queue_type));
        }
    }

    /// Whether the broker's answers show that the guard's suspect is none: the queue counts nothing,
    /// or it has a single active consumer, for which the count is too low.
    pub(super) async fn clears_suspect(&mut self, source: &Source) -> bool {
        // The reader stands still meanwhile, so no question may wait for a channel.
        if !self.pool.has_free_channel() {
            return false;
        }
        self.ask_type().await;
        let mut limit = source.limit(self.stated());
        if limit.facts.counts_deliveries != Fact::Yes || limit.facts.single_active != Fact::Unknown
        {
            return limit.facts.counts_deliveries == Fact::No;
        }

        limit.facts.single_active = Fact::Yes;
        let count = self.shared.read(SubscriptionState::isolated_count);
        if limit.is_suspect(count) || !self.is_single_active().await.unwrap_or(false) {
            return false;
        }
        self.shared.handle(Event::SingleActiveAnswered);
        true
    }

    /// Starts a second consumer, which a quorum queue does not count while it waits for its turn. In
    /// any other case that consumer may get a message, so it stays as the task's `probe`.
    async fn is_single_active(&mut self) -> Result<bool, Error> {
        let pool = &self.pool;
        let name = self.client.topology.name(self.shared.queue())?;
        // This also shows that the user may ask. A refusal would close the channel of the probe.
        if pool.inspect(&name).await?.consumer_count != 1 {
            return Ok(false);
        }

        // A higher priority than that of the running consumer would take its turn.
        let mut consume = Consume::new(self.shared.queue()).prefetch(1);
        consume.method.arguments = self.shared.consume.method.arguments.clone();
        let inlet = open::open(&self.client, pool, &consume, WhoAcks::Plain).await?;
        let probe = self
            .probe
            .insert(Source::new(&self.shared, inlet, Track::default()));
        let found = probe
            .channel
            .queue_declare(QueueDeclare::new(name).passive())
            .await?;
        // The probe must get none of the messages that the isolation requeues.
        cancel::now(probe, Cancel::KeepingUnread);
        let _ = timeout(self.client.options.call_deadline(), probe.consumer.ended()).await;
        Ok(self.probe.take_if(|_| found.consumer_count == 1).is_some())
    }
}
