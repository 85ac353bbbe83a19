use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard};
use std::time::SystemTime;

use amqp_codec::server::{ChannelId, Config, Connection, Decision, Quirk};
use amqp_codec::{ReplyCode, Table, Value};
use tokio::sync::Notify;

use super::access::Users;
use super::faults::Faults;
use super::host::{ConnectionId, DeprecatedFeature, Gauge, Held, Overdue, Version, VirtualHost};
use super::link::{Host, Link, Remote};
use super::passwords::{Passwords, Secret, Validity};
use super::sync::{lock, now};

/// What the tasks of a broker share.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) config: Arc<Config>,
    pub(crate) version: Version,
    pub(crate) users: Users,
    passwords: Mutex<Passwords>,
    /// Connections read it while they handle an event, so that none is half done at a restart.
    life: RwLock<()>,
    pub(crate) hosts: HashMap<String, Arc<Host>>,
    pub(crate) faults: Arc<Faults>,
    /// `None` after the end of the broker, which takes no more connections.
    connections: Mutex<Option<BTreeMap<ConnectionId, Arc<Link>>>>,
    last_connection: AtomicU64,
    gauge: Gauge,
    memory_max: usize,
    /// How many publishes one transaction may have.
    pub(crate) transaction_messages_max: usize,
    /// A consumer timeout never cancels the consumer instead.
    pub(crate) closes_channel_at_timeout: bool,
    blocks: Mutex<Blocks>,
    /// Set by [`Broker::block`](crate::Broker::block), if this broker refuses instead of blocking.
    pub(crate) is_low_on_disk: AtomicBool,
    /// Wakes the task that waits for the next deadline of a virtual host.
    timer: Arc<Notify>,
}

/// The reasons to block publishers.
#[derive(Debug, Default)]
struct Blocks {
    /// Set by [`Broker::block`](crate::Broker::block), with its reason.
    asked: Option<String>,
    /// Too many bytes are in memory.
    memory: bool,
}

impl Blocks {
    fn reason(&self) -> Option<&str> {
        let memory = self.memory.then_some("low on memory");
        self.asked.as_deref().or(memory)
    }
}

impl Shared {
    pub(crate) fn new(
        config: Config,
        users: Users,
        hosts: &[String],
        memory_max: usize,
        version: Version,
        permitted: &[DeprecatedFeature],
    ) -> Self {
        let (gauge, topology) = (Gauge::default(), Gauge::default());
        let timer = Arc::new(Notify::new());
        let started = (now(), SystemTime::now());
        let host = |name: &String| {
            let mut host = VirtualHost::new(name, version, gauge.add(0), topology.add(0), started);
            host.permitted = permitted.to_vec();
            host.multiply_max = memory_max.saturating_mul(2);
            let host = Host::new(host, Arc::clone(&timer));
            (name.clone(), Arc::new(host))
        };
        Self {
            config: Arc::new(with_compatibility(config, version, permitted)),
            version,
            users,
            passwords: Mutex::default(),
            life: RwLock::default(),
            hosts: hosts.iter().map(host).collect(),
            faults: Arc::default(),
            connections: Mutex::new(Some(BTreeMap::new())),
            last_connection: AtomicU64::new(0),
            gauge,
            memory_max,
            transaction_messages_max: version.rules().transaction_messages_max,
            closes_channel_at_timeout: false,
            blocks: Mutex::default(),
            is_low_on_disk: AtomicBool::new(false),
            timer,
        }
    }

    /// Lets messages and queues expire until the task ends.
    pub(crate) async fn keep_time(self: Arc<Self>) {
        loop {
            let mut overdue = Vec::new();
            let next = self
                .hosts
                .values()
                .filter_map(|host| host.tick(&mut overdue))
                .min();
            overdue.into_iter().for_each(|it| self.time_out(it));
            self.look_at_memory();
            match next {
                None => self.timer.notified().await,
                Some(next) => tokio::select! {
                    biased;
                    () = tokio::time::sleep_until(next.into()) => {}
                    () = self.timer.notified() => {}
                },
            }
        }
    }

    /// Tells a client that it has not settled a delivery in time.
    fn time_out(
        &self,
        Overdue {
            origin,
            consumer,
            timeout,
        }: Overdue<Remote>,
    ) {
        let rules = self.version.rules();
        if !self.closes_channel_at_timeout
            && consumer.is_some_and(|consumer| consumer.announce_cancel(rules.cancel_ok_timeout))
        {
            return;
        }

        let value = match timeout {
            _ if !rules.names_timeout => String::new(),
            Some(timeout) => format!("Timeout value used: {} ms. ", timeout.as_millis()),
            None => "Timeout value used: -1 ms. ".to_owned(),
        };
        let text = format!(
            "delivery acknowledgement on channel {} timed out. {value}This timeout value can be \
             configured, see consumers doc guide to learn more",
            origin.channel.number(),
        );
        let link = lock(&self.connections)
            .as_ref()
            .and_then(|all| all.get(&origin.connection).cloned());
        if let Some(link) = link {
            link.tell(|protocol| {
                protocol.fail_without_method(origin.channel, ReplyCode::PRECONDITION_FAILED, &text)
            });
        }
    }

    /// Registers a connection that was just accepted. `None` if the broker has ended.
    pub(crate) fn connect(&self, protocol: Connection<Held>) -> Option<Arc<Link>> {
        let id = ConnectionId(self.last_connection.fetch_add(1, Ordering::Relaxed) + 1);
        let link = Link::new(id, &self.faults, protocol);
        lock(&self.connections)
            .as_mut()?
            .insert(id, Arc::clone(&link));
        if let Some(reason) = lock(&self.blocks).reason() {
            link.tell(|protocol| protocol.block(reason));
        }
        Some(link)
    }

    pub(crate) fn disconnected(&self, id: ConnectionId) {
        if let Some(connections) = &mut *lock(&self.connections) {
            connections.remove(&id);
        }
    }

    /// All connections, the oldest first.
    pub(crate) fn connections(&self) -> Vec<Arc<Link>> {
        let connections = lock(&self.connections);
        let links = connections.iter().flat_map(BTreeMap::values);
        links.cloned().collect()
    }

    /// Blocks publishers when messages take too much memory, and unblocks them when there is room again. Call it after each
    /// change: with the lock, the last call sees the last change.
    pub(crate) fn look_at_memory(&self) {
        let mut blocks = lock(&self.blocks);
        // The two limits differ, so that the state does not change with every message.
        let limit = match blocks.memory {
            false => self.memory_max,
            true => self.memory_max / 10 * 9,
        };
        let is_full = self.gauge.total() > limit;
        if is_full != blocks.memory {
            blocks.memory = is_full;
            self.tell(&blocks);
        }
    }

    /// Blocks all connections for this reason, or unblocks them.
    pub(crate) fn block(&self, reason: Option<String>) {
        if self.version.rules().refuses_when_blocked {
            return self
                .is_low_on_disk
                .store(reason.is_some(), Ordering::Relaxed);
        }
        let mut blocks = lock(&self.blocks);
        blocks.asked = reason;
        self.tell(&blocks);
    }

    /// Blocks or unblocks all connections.
    fn tell(&self, blocks: &Blocks) {
        for link in self.connections() {
            link.tell(|protocol| match blocks.reason() {
                Some(reason) => protocol.block(reason),
                None => protocol.unblock(),
            });
        }
    }

    /// What a test has said about this password, if anything.
    pub(crate) fn validity(&self, secret: &Secret) -> Option<Validity> {
        lock(&self.passwords).get(secret).copied()
    }

    /// Lets a password begin or end, also for the connections that use it.
    pub(crate) fn set_validity(&self, secret: Secret, validity: Validity) {
        lock(&self.passwords).insert(secret, validity);
        self.connections()
            .iter()
            .for_each(|link| self.check_secret(link));
    }

    /// Takes the rights of a connection away if its secret has expired, and gives them back otherwise.
    pub(crate) fn check_secret(&self, link: &Link) {
        let secret = lock(&link.secret);
        let has_expired =
            secret.as_ref().and_then(|it| self.validity(it)) == Some(Validity::Expired);
        link.has_expired.store(has_expired, Ordering::Relaxed);
        if has_expired && self.version.rules().closes_when_expired {
            link.fail(
                ChannelId::CONNECTION,
                ReplyCode::CONNECTION_FORCED,
                "credential expired",
            );
        }
    }

    /// Keeps a restart away.
    pub(crate) fn alive(&self) -> RwLockReadGuard<'_, ()> {
        self.life.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Closes all connections, and forgets what is not durable.
    pub(crate) fn restart(&self) {
        let between_lives = self.life.write().unwrap_or_else(PoisonError::into_inner);
        let connections = lock(&self.connections).as_mut().map(std::mem::take);
        close_all(connections.unwrap_or_default());
        for host in self.hosts.values() {
            host.with(|host, now| host.restart(now));
        }
        drop(between_lives);
        self.look_at_memory();
        tracing::info!("restarted");
    }

    /// Closes all connections, and takes no more.
    pub(crate) fn shut_down(&self) {
        let connections = lock(&self.connections).take();
        close_all(connections.unwrap_or_default());
    }
}

/// Tells clients which broker to expect, unless the test has given the broker another product name.
fn with_compatibility(
    mut config: Config,
    version: Version,
    permitted: &[DeprecatedFeature],
) -> Config {
    // The sessions keep transactions themselves, to route each publish when it arrives, and a fault
    // may leave a publish without an answer.
    (config.transaction_max, config.unanswered_max) = (None, None);
    // Some faults and versions confirm before they return.
    config.quirks.push(Quirk::ConfirmsBeforeReturn);
    config.quirks.extend(version.rules().quirks);
    config.quirks.extend([
        Quirk::ChannelPrefetchHoldsNoAck,
        Quirk::HeartbeatOnChannelIsUnexpected,
    ]);
    if version.denies(DeprecatedFeature::GlobalQos, permitted) {
        config.quirks.push(Quirk::QosIgnoresGlobal);
    }
    config.frame_min = config.frame_min.max(version.rules().frame_min);
    if config.channel_max == Config::default().channel_max {
        config.channel_max = version.rules().channel_max;
    }
    if version.rules().names_large_publish {
        config.decisions.push(Decision::TooLarge);
    }
    let properties = &mut config.server_properties;
    if version.rules().cancel_ok_timeout.is_some() {
        add_capability(properties, "accept_consumer_cancel_ok");
    }
    if properties.get_str("product") == Some(env!("CARGO_PKG_NAME")) {
        match version.rules().behaves_like {
            // The key is short enough.
            Some(name) => _ = properties.insert("behaves_like", name),
            None => (*properties, config.mechanisms) = (Table::default(), "PLAIN".to_owned()),
        }
    }
    config
}

/// Leaves properties without capabilities as they are.
fn add_capability(properties: &mut Table<'static>, name: &'static str) {
    if let Some(Value::Table(capabilities)) = properties.get("capabilities") {
        let mut capabilities = capabilities.into_owned();
        // The keys are short enough.
        _ = capabilities.insert(name, true);
        _ = properties.insert("capabilities", capabilities);
    }
}

/// Closes connections like a broker that an operator stops. Those that a test has silenced are cut.
fn close_all(connections: BTreeMap<ConnectionId, Arc<Link>>) {
    let text = "broker forced connection closure with reason 'shutdown'";
    for link in connections.into_values() {
        link.fail(ChannelId::CONNECTION, ReplyCode::CONNECTION_FORCED, text);
        link.spoil(|wire| wire.is_cut |= wire.writes_nothing);
    }
}
