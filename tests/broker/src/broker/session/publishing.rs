//! Publishes, transactions, and the faults that strike them.

use std::sync::Arc;

use amqp_codec::server::{ChannelId, Message, Publish, PublishId};
use amqp_codec::{ReplyCode, queue};

use super::super::faults::{Fault, PublishFault};
use super::super::host::{Client, Route, Sender};
use super::super::link::Host;
use super::super::refusal::Refusal;
use super::{Session, settlement};

/// How much memory the messages may take that a connection publishes in transactions and has not committed, in bytes.
const TRANSACTIONS_MAX: usize = 256 << 20;

/// A publish with its route.
pub(super) struct Posted {
    id: PublishId,
    mandatory: bool,
    route: Route,
}

impl Session {
    pub(super) fn publish(
        &mut self,
        host: &Host,
        client: &Client,
        publish: Publish,
    ) -> Result<(), Refusal> {
        let Publish {
            id,
            message,
            mandatory,
            in_transaction,
            too_large,
            ..
        } = publish;
        if let Some(size) = too_large {
            let max = self.broker.config.message_max;
            let text = format!("message size {size} is larger than configured max size {max}");
            return Err(Refusal::precondition(text));
        }
        // RabbitMQ checks this limit before it looks at the exchange or the properties.
        if in_transaction {
            self.check_transaction_length(id.channel())?;
        }

        let origin = self.origin(id.channel());
        if self.broker.version.rules().creates_missing_queues && message.exchange().is_empty() {
            create_queue(host, client, &message);
        }
        let posted = Posted {
            id,
            mandatory,
            route: host.look(|host| host.route(client, origin, message))?,
        };
        if !in_transaction {
            self.take(host, &posted, Sender::Channel(origin));
            return Ok(());
        }
        self.in_transactions += posted.route.letter.cost();
        let transaction = self.transactions.entry(id.channel()).or_default();
        transaction.push(posted);
        match self.in_transactions > TRANSACTIONS_MAX {
            true => {
                let text = "the open transactions are too large";
                Err(Refusal::new(ReplyCode::RESOURCE_ERROR, text))
            }
            false => Ok(()),
        }
    }

    fn check_transaction_length(&self, channel: ChannelId) -> Result<(), Refusal> {
        let max = self.broker.transaction_messages_max;
        if self.transactions.get(&channel).map_or(0, Vec::len) < max {
            return Ok(());
        }
        let text = format!("transaction has reached the maximum of {max} uncommitted publishes");
        Err(Refusal::precondition(text))
    }

    pub(super) fn refuse_publish(&self, channel: ChannelId, refusal: Refusal) {
        let rules = self.broker.version.rules();
        let Refusal { code, text } = refusal.reworded(rules.publish_texts);
        let hides_method: bool =
            rules.hides_refused_method && code == ReplyCode::PRECONDITION_FAILED;
        self.link.tell(|protocol| match hides_method {
            true => protocol.fail_without_method(channel, code, &text),
            false => protocol.fail(channel, code, &text),
        });
    }

    /// Ends a transaction and returns its publishes.
    pub(super) fn end_transaction(&mut self, channel: ChannelId) -> Vec<Posted> {
        let posted = self.transactions.remove(&channel).unwrap_or_default();
        for posted in &posted {
            self.in_transactions -= posted.route.letter.cost();
        }
        posted
    }

    pub(super) fn commit(&mut self, host: &Host, channel: ChannelId) -> Result<(), Refusal> {
        self.commits += 1;
        let sender = Sender::Commit(self.origin(channel), self.commits);
        let mut complete = true;
        for posted in self.end_transaction(channel) {
            complete &= self.take(host, &posted, sender);
        }
        if complete {
            return Ok(());
        }
        // RabbitMQ has applied the acks by the time that it learns of a rejected message.
        let commit = self.link.tell(|protocol| protocol.take_commit(channel));
        // The channel closes first, so that its own consumers do not get what it has requeued.
        let refusal: Refusal = Refusal::precondition("partial tx completion");
        self.refuse(channel, &refusal);
        if let Some(commit) = commit {
            for settled in commit.settlements {
                let how = settlement(settled.outcome, settled.method);
                host.with(|host, now| host.settle(how, settled.deliveries, now));
            }
        }
        Err(refusal)
    }

    /// Puts a message into its queues, and confirms, returns or rejects it. Returns false if that fails a commit.
    fn take(&mut self, host: &Host, posted: &Posted, sender: Sender) -> bool {
        let (id, letter) = (posted.id, &posted.route.letter);
        let fault = self.fault(host, &posted.route);
        self.news.extend(
            fault
                .iter()
                .map(|(fault, _)| format!("a fault strikes a publish: {fault:?}")),
        );
        let rules = self.broker.version.rules();
        let return_it = || {
            if rules.acks_before_return {
                self.link.confirm(id);
            }
            self.link
                .tell(|protocol| protocol.return_message(id, ReplyCode::NO_ROUTE, &letter.message));
        };
        match &fault {
            Some((PublishFault::Nack, _)) => {
                self.link.tell(|protocol| protocol.reject(id));
                return false;
            }
            Some((PublishFault::Lose, _)) => return true,
            Some((PublishFault::Return, _)) => {
                return_it();
                self.link.confirm(id);
                return true;
            }
            Some((PublishFault::ReturnAfterAck, _)) => {
                self.link.confirm(id);
                return_it();
                return true;
            }
            Some((PublishFault::Close(code, text), _)) => {
                self.link.fail(id.channel(), *code, text);
                return true;
            }
            Some((
                PublishFault::HoldConfirm | PublishFault::DelayConfirm(_) | PublishFault::Cut,
                _,
            ))
            | None => {}
        }
        if posted.mandatory
            && posted.route.queues.is_empty()
            && host.look(|host| host.is_unroutable(&posted.route))
        {
            return_it();
        }
        let refusals: usize = host.with(|host, now| host.put(&posted.route, sender, now));
        if refusals > 0 {
            if rules.returns_refused && posted.mandatory && refusals == posted.route.queues.len() {
                return_it();
            }
            self.link.tell(|protocol| protocol.reject(id));
            return rules.returns_refused;
        }
        match fault {
            Some((PublishFault::HoldConfirm, fault)) => {
                let link = Arc::clone(&self.link);
                fault.hold(move || link.confirm(id));
            }
            Some((PublishFault::DelayConfirm(time), _)) => {
                let link = Arc::clone(&self.link);
                self.link.later(time, move || link.confirm(id));
            }
            Some((PublishFault::Cut, _)) => self.link.cut_here(),
            _ => self.link.confirm(id),
        }
        true
    }

    /// The fault that a test has chosen for this message.
    fn fault(&self, host: &Host, route: &Route) -> Option<(PublishFault, Fault)> {
        let message = &route.letter.message;
        self.broker.faults.publish.pick(|filter| {
            let reaches = |name: &String| {
                message.exchange() == name.as_str()
                    || host.look(|host| host.reaches(route, name.as_bytes()))
            };
            let has_key = |key: &String| message.routing_key() == key.as_str();
            filter.name.as_ref().is_none_or(reaches)
                && filter.routing_key.as_ref().is_none_or(has_key)
                && filter
                    .connection
                    .as_ref()
                    .is_none_or(|name| name == self.link.name())
        })
    }
}

/// Creates the queue that a message for the default exchange names, if there is none.
fn create_queue(host: &Host, client: &Client, message: &Message) {
    let declare: queue::Declare<'_> = queue::Declare {
        queue: message.routing_key(),
        durable: true,
        ..Default::default()
    };
    host.with(|host, now| {
        if !declare.queue.is_empty() && host.queue_id(declare.queue.as_bytes()).is_none() {
            // If the queue is refused, the message is unroutable.
            let _ = host.queue_declare(client, &declare, now);
        }
    });
}
