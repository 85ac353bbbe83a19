//! The thread that owns the store, and handles the events of all clients in their order.
//!
//! One rule makes it durable: **no answer leaves before the sync.** A handler changes the store and
//! leaves its answer with [`Broker::after_sync`].

mod consumers;
mod delivering;
mod failure;
mod publishing;
mod topology;

use std::collections::BTreeSet;
use std::mem::take;
use std::sync::Arc;

use amqp_codec::Method;
use amqp_codec::server::{ChannelId, Event, Outcome};
use tokio::sync::mpsc;

use crate::client::{Client, ClientEvent, Connection};
use crate::store::{EntryId, Store};
use consumers::Consumers;
use delivering::Attempt;
use failure::{Failure, Result};

/// A command that waits for the sync. If it is a delivery, it returns how that went.
type Answer = Box<dyn FnOnce(&mut Connection) -> Option<Attempt>>;

pub(crate) struct Broker {
    store: Store,
    consumers: Consumers,
    /// Channels from a refused publish until their `ChannelClosed`.
    refused: BTreeSet<ChannelId>,
    answers: Vec<(Arc<Client>, Answer)>,
}

impl Broker {
    pub(crate) fn new(store: Store) -> Self {
        Self {
            store,
            consumers: Consumers::default(),
            refused: BTreeSet::new(),
            answers: Vec::new(),
        }
    }

    /// Each round takes the events that have arrived during the previous one. So the slower the
    /// disk is, the more messages share a sync, and a lone message waits for no timer.
    pub(crate) fn run(mut self, mut inbox: mpsc::Receiver<ClientEvent>) -> rusqlite::Result<()> {
        let mut events: Vec<ClientEvent> = Vec::new();
        let mut attempts: Vec<Attempt> = Vec::new();
        loop {
            // Waits for events only if there is nothing else to do.
            if (attempts.is_empty() || !inbox.is_empty())
                && inbox.blocking_recv_many(&mut events, inbox.max_capacity()) == 0
            {
                return Ok(());
            }

            self.store.begin()?;
            for attempt in attempts.drain(..) {
                self.record(attempt)?;
            }
            for (client, event) in events.drain(..) {
                self.handle(&client, event)?;
            }
            self.deliver()?;
            self.store.commit()?;

            for (client, answer) in take(&mut self.answers) {
                attempts.extend(client.command(answer));
            }
        }
    }

    fn after_sync(
        &mut self,
        client: &Arc<Client>,
        command: impl FnOnce(&mut Connection) + 'static,
    ) {
        let answer: Answer = Box::new(|connection| {
            command(connection);
            None
        });
        self.answers.push((Arc::clone(client), answer));
    }

    fn handle(&mut self, client: &Arc<Client>, event: Event<EntryId>) -> rusqlite::Result<()> {
        let is_refused = |channel: ChannelId| self.refused.contains(&channel);
        match event {
            // Nothing behind a refused publish takes effect. `fail_publish` answers all of it.
            Event::Publish(publish) if is_refused(publish.id.channel()) => {}
            Event::Request { channel, .. } if is_refused(channel) => {}
            Event::Consume { consumer, .. } if is_refused(consumer.channel()) => {}
            Event::Settled {
                channel,
                deliveries,
                ..
            } if is_refused(channel) => self.settle(Outcome::Requeued, deliveries)?,

            // The client's task answers these.
            Event::Login(_) | Event::Open { .. } => {}
            Event::Request { channel, method } => {
                let result: Result<()> = self.request(client, channel, method);
                self.close_if_refused(client, channel, result)?;
            }
            Event::Consume { consumer, consume } => {
                let result: Result<()> = self.consume(client, consumer, &consume);
                self.close_if_refused(client, consumer.channel(), result)?;
            }
            Event::Publish(publish) => self.publish(client, publish)?,
            Event::Settled {
                outcome,
                deliveries,
                ..
            } => self.settle(outcome, deliveries)?,
            Event::Room { consumer } => self.consumers.wake_queue_of(consumer),
            Event::Cancelled { consumer } => self.end_consumer(consumer)?,
            Event::ChannelClosed {
                channel,
                consumers,
                unsettled,
                ..
            } => {
                self.refused.remove(&channel);
                for consumer in consumers {
                    self.end_consumer(consumer)?;
                }
                self.settle(Outcome::Requeued, unsettled)?;
            }
            Event::Closed(_) => self.store.delete_exclusive_queues(client.id)?,
        }
        Ok(())
    }

    fn request(
        &mut self,
        client: &Arc<Client>,
        channel: ChannelId,
        method: Method<'static>,
    ) -> Result<()> {
        match method {
            Method::BasicGet(get) => self.get(client, channel, &get),
            Method::TxCommit(_) => self.commit(client, channel),
            other => {
                let reply: Method<'static> = self.change_topology(client, other)?;
                self.after_sync(client, move |connection| connection.reply(channel, reply));
                Ok(())
            }
        }
    }

    fn close_if_refused(
        &mut self,
        client: &Arc<Client>,
        channel: ChannelId,
        result: Result<()>,
    ) -> rusqlite::Result<()> {
        match result {
            Ok(()) => {}
            Err(Failure::Refused(code, text)) => {
                self.after_sync(client, move |connection| {
                    connection.fail(channel, code, &text)
                });
            }
            Err(Failure::Store(error)) => return Err(error),
        }
        Ok(())
    }
}
