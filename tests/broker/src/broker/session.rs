//! Answers the events of a connection with the help of its virtual host.

use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use amqp_codec::{Method, MethodId, ReplyCode, basic, connection, exchange, queue, tx};

use super::faults::{ConnectFault, Fault, PublishFault};
use super::host::{Client, Got, Held, Origin, QueueId, Route, Sender, Settlement};
use super::link::{Host, Link, Remote};
use super::passwords::{Secret, Validity};
use super::refusal::Refusal;
use super::server::Shared;
use super::sync::{lock, now};
use crate::protocol::{
    ChannelEnded, ChannelId, ConsumerId, Event, Input, Login, Outcome, Publish, PublishId,
    Redelivered,
};

/// How much memory the messages may take that a connection publishes in transactions and has not committed, in bytes.
const TRANSACTIONS_MAX: usize = 256 << 20;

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
    /// Lines for the log. A subscriber is the user's code, so they wait until nothing is locked.
    news: Vec<String>,
}

/// A publish with its route.
struct Posted {
    id: PublishId,
    mandatory: bool,
    route: Route,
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
            Event::Publish(publish) => {
                let channel = publish.id.channel();
                if let Err(refusal) = self.publish(&host, &client, publish) {
                    self.refuse(channel, &refusal);
                }
            }
            Event::Settled {
                outcome,
                deliveries,
                ..
            } => {
                let how = settlement(outcome, self.link.protocol().settling_method());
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
                if let ChannelEnded::ByServer { code, text } = ended {
                    self.news.push(format!(
                        "the server closed channel {}: {} {text}",
                        channel.number(),
                        code.0
                    ));
                }
                self.channel_closed(&host, channel, consumers, &unsettled);
            }
        }
        self.broker.look_at_memory();
    }

    fn refuse(&self, channel: ChannelId, refusal: &Refusal) {
        let Refusal { code, text } = refusal;
        match text.is_empty() {
            true => self
                .link
                .tell(|protocol| protocol.fail_by_itself(channel, *code, text)),
            false => self.link.fail(channel, *code, text),
        }
    }

    fn remote(&self, id: ConsumerId) -> Remote {
        let link = Arc::clone(&self.link);
        Remote { link, id }
    }

    fn login(&mut self, login: &Login) {
        let name = login.client_properties.get_str("connection_name");
        let name = name.unwrap_or(&self.user).to_owned();
        let fault = self
            .broker
            .faults
            .connect
            .pick(|filter| filter.connection.as_ref().is_none_or(|it| *it == name));
        let _ = self.link.name.set(name);
        self.news.extend(
            fault
                .iter()
                .map(|(fault, _)| format!("a fault strikes the login: {fault:?}")),
        );
        match fault.map(|(fault, _)| fault) {
            Some(ConnectFault::Refuse(reason)) => {
                return self.link.protocol().refuse_login(&reason);
            }
            Some(ConnectFault::CutAfter(bytes)) => self.link.wire().cut_after = Some(bytes),
            Some(ConnectFault::CutAt(method)) => self.link.wire().cut_at = Some(method),
            Some(ConnectFault::Silence) => {
                let mut wire = self.link.wire();
                (wire.reads_nothing, wire.writes_nothing) = (true, true);
            }
            None => {}
        }
        if login.mechanism == "ANONYMOUS" {
            // Like RabbitMQ by default.
            "guest".clone_into(&mut self.user);
            return self.link.protocol().accept_login();
        }
        let Some((user, password)) = login.user_and_password() else {
            // RabbitMQ sends no error for malformed data either.
            return self.link.wire().cut_when_written = true;
        };
        let secret = Secret::new(&user, &password);
        let is_valid = match self.broker.validity(&secret) {
            None => self.broker.users.accepts(&user, &password),
            Some(validity) => validity == Validity::Valid,
        };
        if !is_valid {
            let reason = format!(
                "Login was refused using authentication mechanism {}. For details see the broker logfile.",
                login.mechanism
            );
            return self.link.protocol().refuse_login(&reason);
        }
        self.user = user;
        self.link.protocol().accept_login();
        self.show(secret);
    }

    fn show(&self, secret: Secret) {
        *lock(&self.link.secret) = Some(secret);
        self.broker.check_secret(&self.link);
    }

    /// Takes any secret that has not expired.
    fn update_secret(&self, password: &str) -> Result<(), Refusal> {
        let secret = Secret::new(&self.user, password);
        if self.broker.validity(&secret) == Some(Validity::Expired) {
            let text = "New secret was refused by one of the backends";
            return Err(Refusal::new(ReplyCode::NOT_ALLOWED, text));
        }
        self.show(secret);
        Ok(())
    }

    fn open(&mut self, name: &str) {
        let user = &self.user;
        let Some(host) = self.broker.hosts.get(name) else {
            return self.refuse(ChannelId::CONNECTION, &Refusal::no_host(name));
        };
        let Some(access) = self.broker.users.enter(user, name) else {
            let text = format!("access to vhost '{name}' refused for user '{user}'");
            let refusal = Refusal::new(ReplyCode::NOT_ALLOWED, text);
            return self.refuse(ChannelId::CONNECTION, &refusal);
        };
        let _ = self.link.host.set(Arc::downgrade(host));
        let connection = self.link.id;
        self.place = Some((Arc::clone(host), Client::new(connection, access)));
        self.news.push(format!(
            "the user '{user}' has opened the virtual host '{name}'"
        ));
        self.link.protocol().accept_open();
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
        let asked = (consume, self.link.protocol().prefetch(origin.channel));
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

    fn channel_closed(
        &mut self,
        host: &Host,
        channel: ChannelId,
        consumers: Vec<ConsumerId>,
        unsettled: &[Held],
    ) {
        self.end_transaction(channel);
        let mut queues: BTreeSet<QueueId> = unsettled.iter().map(|held| held.queue).collect();
        for consumer in consumers {
            queues.extend(self.consumers.remove(&consumer));
            self.remote(consumer).forget_copy();
        }
        let origin = self.origin(channel);
        host.with(|host, now| host.channel_closed(origin, queues, now));
    }

    fn origin(&self, channel: ChannelId) -> Origin {
        let connection = self.link.id;
        Origin {
            connection,
            channel,
        }
    }

    fn publish(&mut self, host: &Host, client: &Client, publish: Publish) -> Result<(), Refusal> {
        let Publish {
            id,
            message,
            mandatory,
            in_transaction,
        } = publish;
        let origin = self.origin(id.channel());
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

    /// Ends a transaction and returns its publishes.
    fn end_transaction(&mut self, channel: ChannelId) -> Vec<Posted> {
        let posted = self.transactions.remove(&channel).unwrap_or_default();
        for posted in &posted {
            self.in_transactions -= posted.route.letter.cost();
        }
        posted
    }

    fn commit(&mut self, host: &Host, channel: ChannelId) -> Result<(), Refusal> {
        self.commits += 1;
        let sender = Sender::Commit(self.origin(channel), self.commits);
        let mut complete = true;
        for posted in self.end_transaction(channel) {
            complete &= self.take(host, &posted, sender);
        }
        match complete {
            true => Ok(()),
            false => Err(Refusal::precondition("partial tx completion")),
        }
    }

    /// Puts a message into its queues, and confirms, returns or rejects it. Returns false if it was rejected.
    fn take(&mut self, host: &Host, posted: &Posted, sender: Sender) -> bool {
        let (id, letter) = (posted.id, &posted.route.letter);
        let fault = self.fault(host, &posted.route);
        self.news.extend(
            fault
                .iter()
                .map(|(fault, _)| format!("a fault strikes a publish: {fault:?}")),
        );
        let return_it = || {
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
        if !host.with(|host, now| host.put(&posted.route, sender, now)) {
            self.link.tell(|protocol| protocol.reject(id));
            return false;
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

fn settlement(outcome: Outcome, method: MethodId) -> Settlement {
    match outcome {
        Outcome::Acked => Settlement::Acked,
        Outcome::Rejected if method == MethodId::BASIC_REJECT => Settlement::Rejected,
        Outcome::Rejected => Settlement::Dropped,
        Outcome::Requeued if method == MethodId::BASIC_REJECT => Settlement::Failed,
        Outcome::Requeued => Settlement::Returned,
    }
}
