//! Publishes and transactions: routing, returns and confirms.

use std::collections::BTreeSet;
use std::sync::Arc;

use amqp_codec::server::{ChannelId, Message, Outcome, Publish, PublishId};
use amqp_codec::{ReplyCode, routing, tx};

use super::Broker;
use super::failure::{Failure, Result};
use crate::client::Client;
use crate::store::{Binding, Queue, QueueId};

/// The queues that a message goes to.
type Route = BTreeSet<QueueId>;

impl Broker {
    /// Every publish gets an answer, also without confirm mode: that frees its part of the budget.
    pub(super) fn publish(
        &mut self,
        client: &Arc<Client>,
        publish: Publish,
    ) -> rusqlite::Result<()> {
        let id: PublishId = publish.id;
        match self.route(&publish.message) {
            Ok(route) => {
                self.enqueue_or_return(client, publish, route)?;
                self.after_sync(client, move |connection| connection.confirm(id));
            }
            Err(Failure::Refused(code, text)) => {
                self.refused.insert(id.channel());
                self.after_sync(client, move |connection| {
                    connection.fail_publish(id, code, &text)
                });
            }
            Err(Failure::Store(error)) => return Err(error),
        }
        Ok(())
    }

    /// The acks and publishes of a commit go into the same transaction of the store.
    pub(super) fn commit(&mut self, client: &Arc<Client>, channel: ChannelId) -> Result<()> {
        let Some(commit) = client.command(|connection| connection.take_commit(channel)) else {
            // The channel has ended, which rolls the transaction back.
            return Ok(());
        };
        // One missing exchange refuses the whole commit, so all routing comes first.
        let messages = commit.publishes.iter().map(|publish| &publish.message);
        let routes: Result<Vec<Route>> = messages.map(|message| self.route(message)).collect();
        for settlement in commit.settlements {
            let outcome: Outcome = match routes {
                Ok(_) => settlement.outcome,
                // The connection has handed these deliveries over, and will not requeue them.
                Err(_) => Outcome::Requeued,
            };
            self.settle(outcome, settlement.deliveries)?;
        }
        for (publish, route) in commit.publishes.into_iter().zip(routes?) {
            self.enqueue_or_return(client, publish, route)?;
        }
        self.after_sync(client, move |connection| {
            connection.reply(channel, tx::CommitOk {})
        });
        Ok(())
    }

    fn route(&self, message: &Message) -> Result<Route> {
        let (exchange, key) = (message.exchange(), message.routing_key());
        if exchange.is_empty() {
            let queue: Option<Queue> = self.store.queue(&key)?;
            return Ok(queue.iter().map(|queue| queue.id).collect());
        }
        let kind: String = self.exchange(&exchange)?.kind;
        let mut bindings: Vec<Binding> = self.store.bindings(&exchange)?;
        bindings.retain(|binding| match kind.as_str() {
            "fanout" => true,
            "topic" => routing::topic_matches(&binding.routing_key, &key),
            "headers" => routing::headers_match(&binding.arguments, &message.headers()),
            _direct => binding.routing_key == key,
        });
        Ok(bindings.iter().map(|binding| binding.queue).collect())
    }

    fn enqueue_or_return(
        &mut self,
        client: &Arc<Client>,
        publish: Publish,
        route: Route,
    ) -> rusqlite::Result<()> {
        if !route.is_empty() {
            self.store.enqueue(&publish.message, &route)?;
            for queue in route {
                self.consumers.wake(queue);
            }
        } else if publish.mandatory {
            self.after_sync(client, move |connection| {
                connection.return_message(publish.id, ReplyCode::NO_ROUTE, &publish.message);
            });
        }
        Ok(())
    }
}
