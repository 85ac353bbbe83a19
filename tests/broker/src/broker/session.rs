//! Answers the events of a connection with the help of its virtual host.

mod login;
mod publishing;

use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use amqp_codec::server::{ChannelEnded, ChannelId, ConsumerId, Event, Input, Outcome, Redelivered};
use amqp_codec::{Method, MethodId, basic, connection, exchange, queue, tx};

use super::host::{Client, Got, Held, Origin, Prefetch, QueueId, Settlement};
use super::link::{Host, Link, Remote};
use super::refusal::Refusal;
use super::server::Shared;
use super::sync::now;
use publishing::Posted;

/// How a broker refuses publishes instead of blocking them.
const LOW_ON_DISK: &str = "Server low on disk space";

/// The state of a client that the protocol layer does not keep.
pub(crate) struct Session {
    broker: Arc<Shared>,
    link: Arc<Link>,
    user: String,
    /// Set when the connection is open.
    place: Option<(Arc<Host>, Client)>,
    consumers: HashMap<ConsumerId, QueueId>,
    /// The publishes of open transactions.
    transactions: HashMap<ChannelId, Vec<Posted>>,
    /// The memory that they take, in bytes.
    in_transactions: usize,
    commits: u64,
    /// The channels that end with the connection, each with the queues that it has used.
    last_channels: Vec<(Origin, BTreeSet<QueueId>)>,
    /// Lines for the log. A subscriber is the user's code, so they wait until nothing is locked.
    news: Vec<String>,
}

impl Session {
    pub(super) fn new(broker: Arc<Shared>, link: Arc<Link>, address: SocketAddr) -> Self {
        Self {
            broker,
            link,
            user: address.to_string(),
            place: None,
            consumers: HashMap::new(),
            transactions: HashMap::new(),
            in_transactions: 0,
            commits: 0,
            last_channels: Vec::new(),
            news: Vec::new(),
        }
    }

    /// Handles received bytes, deadlines and heartbeats.
    pub(super) fn handle_events(&mut self, input: &mut Input) {
        let broker = Arc::clone(&self.broker);
        loop {
            if self.link.wire().is_ending {
                input.buffer().clear();
            }
            let alive = broker.alive();
            let Some(event) = self.link.protocol().poll(input, now()) else {
                return;
            };
            self.handle(event);
            drop(alive);
            for news in self.news.drain(..) {
                tracing::info!(connection = ?self.link.name(), ?news);
            }
        }
    }

    /// Tells the protocol layer that the transport has ended.
    pub(super) fn end(&mut self, input: &mut Input) {
        self.link.protocol().disconnected();
        self.handle_events(input);
    }

    /// Tells the virtual host and the broker that the client has gone, before the client reads connection.close-ok.
    fn leave(&mut self) {
        if let Some((host, client)) = self.place.take() {
            // RabbitMQ's channels end at the same time, so their messages come back in any order.
            let mut channels = std::mem::take(&mut self.last_channels);
            fastrand::Rng::with_seed(client.connection.0).shuffle(&mut channels);
            for (origin, queues) in channels {
                host.with(|host, now| host.channel_closed(origin, queues, now));
            }
            host.with(|host, _| host.disconnected(client.connection));
        }
        self.broker.disconnected(self.link.id);
        self.broker.look_at_memory();
    }

    fn handle(&mut self, event: Event<Held>) {
        match event {
            Event::Login(login) => return self.login(&login),
            Event::Open { virtual_host } => return self.open(&virtual_host.to_string()),
            Event::Closed(ended) => {
                self.news.push(ended.to_string());
                return self.leave();
            }
            _ => {}
        }
        let Some((host, mut client)) = self.place.clone() else {
            return;
        };
        client.has_expired = self.link.has_expired.load(Ordering::Relaxed);
        match event {
            Event::Login(_) | Event::Open { .. } | Event::Closed(_) => {}
            Event::Request { channel, method } => {
                if let Err(refusal) = self.request(&host, &client, channel, method) {
                    self.refuse(channel, &refusal);
                }
            }
            Event::Consume { consumer, consume } => {
                let channel = consumer.channel();
                if let Err(refusal) = self.consume(&host, &client, consumer, &consume) {
                    self.refuse(channel, &refusal);
                }
            }
            Event::Publish(publish) if self.is_low_on_disk() => {
                let refusal: Refusal = Refusal::precondition(LOW_ON_DISK);
                self.refuse(publish.id.channel(), &refusal);
            }
            Event::Publish(publish) => {
                let channel = publish.id.channel();
                if let Err(refusal) = self.publish(&host, &client, publish) {
                    self.refuse_publish(channel, refusal);
                }
            }
            Event::Settled {
                outcome,
                method,
                deliveries,
                ..
            } => {
                let how = settlement(outcome, method);
                host.with(|host, now| host.settle(how, deliveries, now));
            }
            Event::Room { consumer } => {
                if let Some(queue) = self.consumers.get(&consumer) {
                    let remote = self.remote(consumer);
                    self.link.tell(|protocol| remote.deliver_copy(protocol));
                    host.with(|host, now| host.room(*queue, &remote, now));
                }
            }
            Event::Cancelled { consumer } => self.cancelled(&host, consumer),
            Event::ChannelClosed {
                channel,
                consumers,
                unsettled,
                ended,
            } => {
                if let ChannelEnded::ByServer { code, text } = &ended {
                    self.news.push(format!(
                        "the server closed channel {}: {} {text}",
                        channel.number(),
                        code.0
                    ));
                }
                let origin = self.origin(channel);
                let queues = self.forget_channel(channel, consumers, &unsettled);
                match ended {
                    ChannelEnded::WithConnection => self.last_channels.push((origin, queues)),
                    _ => host.with(|host, now| host.channel_closed(origin, queues, now)),
                }
            }
        }
        self.broker.look_at_memory();
    }

    fn refuse(&self, channel: ChannelId, refusal: &Refusal) {
        let Refusal { code, text } = refusal;
        match text.is_empty() {
            true => self
                .link
                .tell(|protocol| protocol.fail_without_method(channel, *code, text)),
            false => self.link.fail(channel, *code, text),
        }
    }

    fn is_low_on_disk(&self) -> bool {
        self.broker.is_low_on_disk.load(Ordering::Relaxed)
    }

    fn remote(&self, id: ConsumerId) -> Remote {
        let link = Arc::clone(&self.link);
        Remote { link, id }
    }

    fn request(
        &mut self,
        host: &Host,
        client: &Client,
        channel: ChannelId,
        method: Method<'_>,
    ) -> Result<(), Refusal> {
        let reply = match method {
            Method::ExchangeDeclare(declare) => {
                host.with(|host, _| host.exchange_declare(client, &declare))?;
                Method::from(exchange::DeclareOk {})
            }
            Method::ExchangeDelete(delete) => {
                host.with(|host, _| host.exchange_delete(client, &delete))?;
                exchange::DeleteOk {}.into()
            }
            Method::ExchangeBind(bind) => {
                host.with(|host, _| host.exchange_bind(client, &bind, true))?;
                exchange::BindOk {}.into()
            }
            Method::ExchangeUnbind(unbind) => {
                let bind = exchange::Bind {
                    destination: unbind.destination,
                    source: unbind.source,
                    routing_key: unbind.routing_key,
                    arguments: unbind.arguments,
                    ..Default::default()
                };
                host.with(|host, _| host.exchange_bind(client, &bind, false))?;
                exchange::UnbindOk {}.into()
            }
            Method::QueueDeclare(declare)
                if self.is_low_on_disk()
                    && !declare.passive
                    && host.look(|host| host.queue_id(declare.queue.as_bytes()).is_none()) =>
            {
                let text: String = format!("{LOW_ON_DISK}, can not create queue");
                return Err(Refusal::precondition(text));
            }
            Method::QueueDeclare(declare) => host
                .with(|host, now| host.queue_declare(client, &declare, now))?
                .into(),
            Method::QueueBind(bind) => {
                host.with(|host, _| host.queue_bind(client, &bind))?;
                queue::BindOk {}.into()
            }
            Method::QueueUnbind(unbind) => {
                host.with(|host, _| host.queue_unbind(client, &unbind))?;
                queue::UnbindOk {}.into()
            }
            Method::QueuePurge(purge) => {
                let message_count =
                    host.with(|host, now| host.queue_purge(client, &purge.queue, now))?;
                queue::PurgeOk { message_count }.into()
            }
            Method::QueueDelete(delete) => {
                let message_count = host.with(|host, _| host.queue_delete(client, &delete))?;
                queue::DeleteOk { message_count }.into()
            }
            Method::BasicGet(get) => match self.get(host, client, channel, &get)? {
                None => basic::GetEmpty::default().into(),
                Some(got) => {
                    let (message, redelivered, ready) = (&got.message, got.redelivered, got.ready);
                    let replied = self.link.tell(|protocol| {
                        protocol.reply_get(
                            channel,
                            message,
                            Redelivered(redelivered),
                            ready,
                            got.held,
                        )
                    });
                    host.with(|host, now| host.sent(replied, now));
                    return Ok(());
                }
            },
            Method::TxCommit(_) => {
                self.commit(host, channel)?;
                tx::CommitOk {}.into()
            }
            Method::TxRollback(_) => {
                self.end_transaction(channel);
                tx::RollbackOk {}.into()
            }
            Method::ConnectionUpdateSecret(update) => {
                self.update_secret(&update.new_secret.to_string())?;
                connection::UpdateSecretOk {}.into()
            }
            other => {
                let text = format!("{} is not implemented", other.id());
                return Err(Refusal::not_implemented(text));
            }
        };
        self.link.tell(|protocol| protocol.reply(channel, reply));
        Ok(())
    }

    fn get(
        &self,
        host: &Host,
        client: &Client,
        channel: ChannelId,
        get: &basic::Get<'_>,
    ) -> Result<Option<Got>, Refusal> {
        let asked = (get, self.link.protocol().next_delivery_tag(channel));
        host.with(|host, now| host.get(client, self.origin(channel), asked, now))
    }

    fn consume(
        &mut self,
        host: &Host,
        client: &Client,
        consumer: ConsumerId,
        consume: &basic::Consume<'_>,
    ) -> Result<(), Refusal> {
        let (origin, remote) = (self.origin(consumer.channel()), self.remote(consumer));
        let prefetch: Prefetch = {
            let protocol = self.link.protocol();
            Prefetch {
                consumer: protocol.consumer_prefetch(origin.channel),
                channel: protocol.channel_prefetch(origin.channel),
            }
        };
        let asked = (consume, prefetch);
        let queue =
            host.with(|host, now| host.consume(client, origin, asked, remote.clone(), now))?;
        self.consumers.insert(consumer, queue);
        self.link
            .tell(|protocol| protocol.accept_consumer(consumer));
        host.with(|host, now| host.room(queue, &remote, now));
        Ok(())
    }

    fn cancelled(&mut self, host: &Host, consumer: ConsumerId) {
        if let Some(queue) = self.consumers.remove(&consumer) {
            let remote = self.remote(consumer);
            host.with(|host, now| host.cancelled(queue, &remote, now));
            remote.forget_copy();
        }
    }

    /// Returns the queues in which the channel has consumers or messages.
    fn forget_channel(
        &mut self,
        channel: ChannelId,
        consumers: Vec<ConsumerId>,
        unsettled: &[Held],
    ) -> BTreeSet<QueueId> {
        self.end_transaction(channel);
        let mut queues: BTreeSet<QueueId> = unsettled.iter().map(|held| held.queue).collect();
        for consumer in consumers {
            queues.extend(self.consumers.remove(&consumer));
            self.remote(consumer).forget_copy();
        }
        queues
    }

    fn origin(&self, channel: ChannelId) -> Origin {
        let connection = self.link.id;
        Origin {
            connection,
            channel,
        }
    }
}

fn settlement(outcome: Outcome, method: MethodId) -> Settlement {
    match outcome {
        Outcome::Acked => Settlement::Acked,
        Outcome::Rejected if method == MethodId::BASIC_REJECT => Settlement::Rejected,
        Outcome::Rejected => Settlement::Dropped,
        Outcome::Requeued if method == MethodId::BASIC_REJECT => Settlement::Failed,
        Outcome::Requeued => Settlement::Returned,
    }
}
