//! What a seed chooses before the services start.

use std::time::Duration;

use amqp_broker::Version;
use amqp_client::{
    Binding, ExchangeDeclare, ExchangeKind, QueueDeclare, QueueOverflow, QueueType, Topology,
};

use super::names;
use crate::network::Roads;
use crate::races::Races;
use crate::random::Random;

/// The queue that gets all dead letters.
pub(super) const DEAD: &str = "dead";
/// The queue that gets the results of the relays.
pub(super) const RESULTS: &str = "results";
/// The queue of the servers.
pub(super) const REQUESTS: &str = "requests";
/// The largest body that the broker takes.
pub(super) const MESSAGE_MAX: usize = 20_000;
/// The largest body that a client reads.
pub(super) const READ_MAX: usize = 15_000;
/// Of the queues that have one.
pub(super) const CONSUMER_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Plan {
    pub(super) version: Version,
    /// The broker has another product name, so that clients do not recognize it.
    pub(super) hides_its_name: bool,
    /// A durable queue that is declared without a type is a stream. So are then the queues of parked messages.
    pub(super) defaults_to_stream: bool,
    pub(super) races: Option<Races>,
    pub(super) roads: Roads,
    pub(super) channel_max: u16,
    pub(super) frame_max: u32,
    pub(super) heartbeat: u16,
    /// The deadline of calls, of publishes and of closing.
    pub(super) deadline: Duration,
    /// How many milliseconds the users are busy.
    pub(super) busy: u64,
    pub(super) faults: u64,
    /// How often in a thousand calls the user drops the future, or does not poll it for a while.
    pub(super) impatience: u32,
    /// Whether each publish that gets a confirm or a commit is mandatory.
    pub(super) is_strict: bool,
    pub(super) results: Results,
    pub(super) queues: Vec<Queue>,
    /// The first one outlives the faults. The others come and go.
    pub(super) services: Vec<Vec<Role>>,
}

#[derive(Debug)]
pub(super) struct Queue {
    pub(super) name: String,
    /// The start of the names of its exchanges.
    exchange: String,
    /// The routing key that reaches it through its exchanges.
    pub(super) key: String,
    pub(super) kind: Kind,
    pub(super) names_its_type: bool,
    pub(super) route: Route,
    /// An operator has declared it, so it is in no topology.
    pub(super) is_foreign: bool,
    /// Its messages have the header `x-stream-offset`, as if a shovel had brought them from streams.
    pub(super) is_shovelled: bool,
    /// Nobody reads it, so it shows the order of its messages.
    pub(super) is_log: bool,
    pub(super) max_length: Option<u64>,
    /// Of a quorum queue. `None` leaves it at 20.
    pub(super) delivery_limit: Option<u32>,
    pub(super) single_active: bool,
    pub(super) consumer_timeout: bool,
    /// How many of a thousand messages are transient.
    pub(super) transient: u32,
    /// The delays of its workers. `None` if they dead-letter their failures.
    pub(super) retries: Option<Vec<Duration>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Classic,
    Quorum,
    Stream,
    /// Exclusive to the first service.
    ServerNamed,
}

/// The queue for the results of the relays.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Results {
    StatedQuorum,
    /// A quorum queue that is in no topology.
    Unstated,
    StatedClassic,
}

/// The exchanges that lead to a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Route {
    Default,
    Durable(usize),
    Transient,
    AutoDelete,
}

/// A task of a service. The number is that of its queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Publisher(usize),
    Transaction(usize),
    Getter(usize),
    Subscriber(usize, Stay),
    Worker(usize, Stay),
    Relay(usize, Stay),
    /// Fills the queue of the relays.
    Feeder(usize),
    /// Fills a queue of its own, and works it off.
    Backlog(usize, Backlog),
    Server(Stay),
    Requester,
    Declarer,
    /// Of a queue that expires.
    Expiring(Stay),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stay {
    /// As long as its service.
    Lasting,
    /// It ends and begins again while the users are busy.
    Passing,
}

/// How a program reads a backlog.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Backlog {
    /// Without a prefetch limit, and with a small budget.
    Slow,
    SlowWithoutAcks,
    /// Some messages exceed [`READ_MAX`].
    TooLarge,
    /// It holds all that it gets for a while, and keeps changing the prefetch limit.
    LongJobs,
    /// It gets more messages than there are channels before the first ack.
    Gets,
}

impl Backlog {
    pub(super) fn name(self) -> &'static str {
        match self {
            Backlog::Slow => "backlog read slowly",
            Backlog::SlowWithoutAcks => "backlog read without acks",
            Backlog::TooLarge => "backlog with large messages",
            Backlog::LongJobs => "backlog of long jobs",
            Backlog::Gets => "backlog taken by gets",
        }
    }
}

impl Role {
    pub(super) fn queue(self) -> Option<usize> {
        match self {
            Role::Publisher(queue)
            | Role::Transaction(queue)
            | Role::Getter(queue)
            | Role::Subscriber(queue, _)
            | Role::Worker(queue, _)
            | Role::Relay(queue, _)
            | Role::Feeder(queue)
            | Role::Backlog(queue, _) => Some(queue),
            Role::Server(_) | Role::Requester | Role::Declarer | Role::Expiring(_) => None,
        }
    }
}

impl Plan {
    pub(super) fn of(seed: u64) -> Plan {
        let random = &mut Random::of(seed, "services", 0);
        let version = random.pick(&[Version::V4_0, Version::V4_3]);
        let queues = (0..random.between(1, 3)).map(|number| Queue::draw(number, version, random));
        let mut queues: Vec<Queue> = queues.collect();
        let defaults_to_stream =
            queues.iter().any(|it| it.kind == Kind::Stream) && random.chance(350);
        let default = if defaults_to_stream {
            Kind::Stream
        } else {
            Kind::Classic
        };
        for queue in &mut queues {
            queue.names_its_type = queue.kind != default;
        }
        let services =
            (0..random.pick(&[1, 1, 2, 2, 3])).map(|number| roles(number, &queues, random));
        let mut services: Vec<Vec<Role>> = services.collect();
        if defaults_to_stream {
            // These declare queues without a type, and need them to be classic.
            for roles in &mut services {
                roles
                    .retain(|it| !matches!(it, Role::Server(_) | Role::Requester | Role::Declarer));
            }
        }
        let mut plan: Plan = Plan {
            version,
            hides_its_name: false,
            defaults_to_stream,
            races: None,
            roads: Roads {
                latency: random.pick(&[0, 1, 5, 30]),
                window: 1 << 20,
                chop: random.pick(&[0, 0, 0, 50]),
                stall: 0,
                cut: None,
            },
            channel_max: random.pick(&[2047, 2047, 32]),
            frame_max: random.pick(&[131_072, 8192]),
            heartbeat: random.pick(&[60, 60, 6]),
            deadline: Duration::from_secs(random.pick(&[30, 30, 6])),
            busy: random.pick(&[500, 3000, 12_000]),
            faults: random.pick(&[0, 0, 1, 1, 2, 3, 5]),
            impatience: random.pick(&[0, 50, 250]),
            is_strict: random.chance(500),
            results: Results::Unstated,
            queues,
            services,
        };
        plan.add_relays(&mut Random::of(seed, "relays", 0));
        plan.add_log(&mut Random::of(seed, "log", 0));
        plan.add_backlog(&mut Random::of(seed, "backlog", 0));
        let random = &mut Random::of(seed, "delivery limits", 0);
        for queue in &mut plan.queues {
            queue.delivery_limit = random.pick(&[Some(1), Some(2), Some(5), None]);
        }
        match seed % 10 {
            7 => plan.hides_its_name = true,
            8 => plan.version = Version::LavinMq,
            9 => plan.version = Version::RobustMq,
            _ => {}
        }
        if plan.hides_its_name || plan.version != version {
            plan.fit_to_broker();
        }
        let random = &mut Random::of(seed, "races", 0);
        if matches!(plan.version, Version::V4_0 | Version::V4_3) && random.chance(750) {
            plan.races = Some(Races::draw(version, plan.hides_its_name, random));
        }
        plan
    }

    /// Sometimes adds a queue that only relays read.
    fn add_relays(&mut self, random: &mut Random) {
        let number = self.queues.len();
        let queue = Queue::draw(number as u64, self.version, random);
        if matches!(queue.kind, Kind::Classic | Kind::Quorum) && random.chance(600) {
            self.queues.push(queue);
            self.services[0].push(Role::Feeder(number));
            for roles in &mut self.services {
                let stay = random.pick(&[Stay::Lasting, Stay::Passing]);
                roles.push(Role::Relay(number, stay));
            }
            self.results = match (random.chance(500), random.chance(700)) {
                (true, _) => Results::StatedQuorum,
                (false, true) => Results::StatedClassic,
                (false, false) => Results::Unstated,
            };
        }
    }

    /// Usually adds a queue that nobody reads, and publishers that care about order.
    fn add_log(&mut self, random: &mut Random) {
        let number: usize = self.queues.len();
        let mut queue: Queue = Queue::draw(number as u64, self.version, random);
        // A restart would drop a transient first copy.
        (queue.is_log, queue.transient, queue.max_length) = (true, 0, None);
        if queue.kind != Kind::ServerNamed && random.chance(700) {
            self.queues.push(queue);
            (self.services.iter_mut()).for_each(|roles| roles.push(Role::Publisher(number)));
        }
    }

    /// Sometimes adds a queue with a backlog, which only the first service reads.
    fn add_backlog(&mut self, random: &mut Random) {
        use Backlog::{Gets, LongJobs, Slow, SlowWithoutAcks, TooLarge};
        let number: usize = self.queues.len();
        let mut queue: Queue = Queue::draw(number as u64, self.version, random);
        if !matches!(queue.kind, Kind::Classic | Kind::Quorum) || random.chance(500) {
            return;
        }
        queue.single_active = false;
        queue.route = Route::Default;
        queue.key = queue.name.clone();
        let habit: Backlog = random.pick(&[Slow, SlowWithoutAcks, TooLarge, LongJobs, Gets]);
        // The backlog fills 90 % of it, and commits then ask for the rest.
        queue.max_length = random.chance(400).then_some(40);
        self.queues.push(queue);
        self.services[0].push(Role::Backlog(number, habit));
        if habit == Gets {
            self.channel_max = 32;
        }
    }

    /// Leaves out what the broker does not have, and dead-lettering on a broker that the client does not know.
    fn fit_to_broker(&mut self) {
        let is_robustmq: bool = self.version == Version::RobustMq;
        for queue in &mut self.queues {
            if self.version != Version::LavinMq {
                queue.retries.get_or_insert_default();
            }
            if !self.hides_its_name && queue.kind == Kind::Quorum
                || is_robustmq && queue.kind == Kind::Stream
            {
                (queue.kind, queue.names_its_type) = (Kind::Classic, true);
            }
            if !self.hides_its_name {
                // Without a quorum queue for them, a restart would drop transient dead letters.
                queue.transient = 0;
            }
            if is_robustmq {
                (
                    queue.max_length,
                    queue.single_active,
                    queue.consumer_timeout,
                ) = (None, false, false);
            }
        }
        if is_robustmq {
            self.defaults_to_stream = false;
            for roles in &mut self.services {
                roles.retain(|it| !matches!(it, Role::Expiring(_)));
                // It sends each body in one frame, which a client cannot skip.
                roles.retain(|role| !matches!(role, Role::Backlog(_, Backlog::TooLarge)));
            }
        }
    }

    /// Whether the client has no entry for this broker in its table.
    pub(super) fn is_unrecognized(&self) -> bool {
        self.hides_its_name || self.version == Version::RobustMq
    }

    /// Whether the results of the relays get confirms, in place of a transaction with their acks.
    pub(super) fn confirms_results(&self) -> bool {
        self.results != Results::StatedClassic
    }

    /// For how many queues a transaction may wait until the broker has told their types. A client
    /// asks about one at a time.
    pub(super) fn type_questions(&self) -> u64 {
        let is_asked = |queue: &&Queue| match queue.is_foreign {
            true => queue.route == Route::Default,
            false => !queue.names_its_type,
        };
        self.queues.iter().filter(is_asked).count() as u64
    }

    pub(super) fn has_transactions(&self) -> bool {
        self.services.iter().flatten().any(|role| match *role {
            Role::Transaction(_) | Role::Relay(..) => true,
            Role::Backlog(queue, _) => self.queues[queue].max_length.is_some(),
            _ => false,
        })
    }

    /// Whether neither the topology nor the broker can tell a client the type of this queue.
    pub(super) fn hides_type_of(&self, queue: &Queue) -> bool {
        let cannot_ask: bool =
            self.hides_its_name || matches!(self.version, Version::LavinMq | Version::RobustMq);
        cannot_ask && (queue.is_foreign || !queue.names_its_type)
    }

    /// Whether a rejected message of this queue goes to [`DEAD`].
    pub(super) fn dead_letters(&self, queue: usize) -> bool {
        self.version != Version::RobustMq && self.queues[queue].kind != Kind::Stream
    }

    /// Whether a quorum queue counts basic.nack with requeue as a failed delivery.
    pub(super) fn counts_requeues(&self) -> bool {
        self.version == Version::V4_0
    }

    /// Whether a client can know that the broker's basic.cancel takes the deliveries back.
    pub(super) fn cancel_takes_back(&self) -> bool {
        self.version == Version::V4_3 && !self.hides_its_name
    }

    /// Whether a client can know that a requeue costs the messages of this queue nothing.
    pub(super) fn requeues_freely(&self, queue: usize) -> bool {
        self.version == Version::V4_3 && !self.hides_its_name
            || self.queues[queue].is_declared_classic()
    }

    /// How many readers the queue has when the faults have stopped.
    pub(super) fn lasting_readers(&self, queue: usize) -> usize {
        let readers =
            [Role::Subscriber, Role::Worker, Role::Relay].map(|role| role(queue, Stay::Lasting));
        let roles = self.services[0].iter();
        roles.filter(|role| readers.contains(role)).count()
    }

    /// The queue to which an exchange leads.
    pub(super) fn queue_behind(&self, exchange: &str) -> Option<usize> {
        self.queues
            .iter()
            .position(|queue| exchange.starts_with(&queue.exchange))
    }

    /// The queue that the text of a 404 names, or whose exchange it names. The text may be cut.
    pub(super) fn queue_in_error(&self, text: &str) -> Option<usize> {
        let (_, name) = text.split_once('\'')?;
        let number: usize = name.strip_prefix(['q', 'x'])?.get(..1)?.parse().ok()?;
        (number < self.queues.len()).then_some(number)
    }

    /// What a service declares.
    pub(super) fn topology(&self, service: usize) -> Topology {
        let queues = self.queues.iter().filter(|it| it.is_for(service));
        // An empty declaration would not wait for the connection.
        let known = ExchangeDeclare::new("amq.direct", ExchangeKind::Direct).passive();
        let mut start = match self.queues.iter().any(|it| it.is_foreign) {
            true => Topology::new().exchange(known),
            false => Topology::new(),
        };
        if self.results != Results::Unstated {
            start = start.queue(self.results.declaration());
        }
        queues.fold(start, |topology, queue| queue.add_to(topology))
    }
}

fn roles(service: usize, queues: &[Queue], random: &mut Random) -> Vec<Role> {
    let mut roles = Vec::new();
    let stay = |random: &mut Random| random.pick(&[Stay::Lasting, Stay::Passing]);
    for (number, queue) in queues.iter().enumerate().filter(|it| it.1.is_for(service)) {
        let is_named = queue.kind != Kind::ServerNamed;
        let can_get = queue.kind != Kind::Stream && !queue.single_active;
        for (role, chance) in [
            (
                Role::Publisher(number),
                if service == 0 { 900 } else { 300 },
            ),
            (Role::Transaction(number), 150),
            (Role::Getter(number), if can_get { 150 } else { 0 }),
            (
                Role::Subscriber(number, Stay::Lasting),
                if is_named { 0 } else { 1000 },
            ),
            (Role::Subscriber(number, stay(random)), 500),
            (
                Role::Worker(number, stay(random)),
                if is_named { 450 } else { 0 },
            ),
        ] {
            roles.extend(random.chance(chance).then_some(role));
        }
    }
    let has_requests = random.chance(250);
    for (role, chance) in [
        (
            Role::Server(stay(random)),
            if has_requests { 900 } else { 50 },
        ),
        (Role::Requester, if has_requests { 1000 } else { 0 }),
        (Role::Declarer, 250),
        (Role::Expiring(Stay::Passing), 150),
        (
            Role::Expiring(Stay::Lasting),
            if service == 0 { 100 } else { 0 },
        ),
    ] {
        roles.extend(random.chance(chance).then_some(role));
    }
    roles
}

impl Results {
    fn declaration(self) -> QueueDeclare {
        QueueDeclare::new(RESULTS).durable().queue_type(match self {
            Results::StatedQuorum | Results::Unstated => QueueType::Quorum,
            Results::StatedClassic => QueueType::Classic,
        })
    }
}

impl Queue {
    fn draw(number: u64, version: Version, random: &mut Random) -> Queue {
        use Kind::{Classic, Quorum, ServerNamed, Stream};
        let kind = random.pick(&[
            Classic,
            Classic,
            Quorum,
            Quorum,
            Quorum,
            Stream,
            Stream,
            ServerNamed,
        ]);
        let is_plain = matches!(kind, Classic | Quorum);
        let route = match random.index(20) {
            0..6 if kind != ServerNamed => Route::Default,
            6..10 => Route::Transient,
            10..14 => Route::AutoDelete,
            14 => Route::Durable(40),
            _ => Route::Durable(1),
        };
        let can_time_out = kind == Quorum || kind == Classic && version == Version::V4_0;
        let delays =
            (0..random.between(0, 2)).map(|_| Duration::from_millis(random.pick(&[100, 1500])));
        let delays = delays.collect();
        let [name, exchange, key] =
            ["q", "x", "k"].map(|it| names::draw(&format!("{it}{number}"), random));
        let is_foreign = kind != ServerNamed && random.chance(200);
        Queue {
            key: if route == Route::Default {
                name.clone()
            } else {
                key
            },
            name,
            exchange,
            kind,
            names_its_type: true,
            route,
            is_foreign,
            is_shovelled: is_plain && random.chance(if is_foreign { 700 } else { 100 }),
            is_log: false,
            delivery_limit: None,
            max_length: (is_plain && random.chance(100)).then(|| random.between(2, 10)),
            single_active: is_plain && random.chance(150),
            consumer_timeout: can_time_out && random.chance(200),
            transient: random.pick(&[0, 0, 800]),
            retries: (!is_plain || random.chance(850)).then_some(delays),
        }
    }

    pub(super) fn is_declared_classic(&self) -> bool {
        self.kind == Kind::Classic && self.names_its_type && !self.is_foreign
    }

    fn is_for(&self, service: usize) -> bool {
        service == 0 || self.kind != Kind::ServerNamed
    }

    /// The exchanges through which the queue's key reaches it.
    pub(super) fn exchanges(&self) -> Vec<String> {
        let count = match self.route {
            Route::Default => return vec![String::new()],
            Route::Durable(count) => count,
            Route::Transient | Route::AutoDelete => 1,
        };
        (0..count)
            .map(|it| format!("{}-{it}", self.exchange))
            .collect()
    }

    pub(super) fn declaration(&self) -> QueueDeclare {
        let mut queue = QueueDeclare::new(&self.name);
        if self.kind != Kind::Stream {
            queue = queue.dead_letter_exchange("").dead_letter_routing_key(DEAD);
        }
        if let Some(length) = self.max_length {
            queue = queue
                .max_length(length)
                .overflow(QueueOverflow::RejectPublish);
        }
        if let (Kind::Quorum, Some(limit)) = (self.kind, self.delivery_limit) {
            queue = queue.delivery_limit(limit);
        }
        if self.single_active {
            queue = queue.single_active_consumer();
        }
        if self.consumer_timeout {
            queue = queue.consumer_timeout(CONSUMER_TIMEOUT);
        }
        match self.kind {
            Kind::ServerNamed => queue.exclusive(),
            _ if !self.names_its_type => queue.durable(),
            Kind::Classic => queue.durable().queue_type(QueueType::Classic),
            Kind::Quorum => queue.durable().queue_type(QueueType::Quorum),
            Kind::Stream => queue.durable().queue_type(QueueType::Stream),
        }
    }

    pub(super) fn add_to(&self, topology: Topology) -> Topology {
        let name = self.name.as_str();
        let mut topology = match self.kind {
            _ if self.is_foreign => topology,
            Kind::ServerNamed => topology.server_named_queue(name, self.declaration()),
            _ => topology.queue(self.declaration()),
        };
        for exchange in self.exchanges().iter().filter(|it| !it.is_empty()) {
            let declare = ExchangeDeclare::new(exchange, ExchangeKind::Direct);
            topology = topology.exchange(match self.route {
                Route::Default | Route::Durable(_) => declare.durable(),
                Route::Transient => declare,
                Route::AutoDelete => declare.durable().auto_delete(),
            });
            topology = topology.binding(Binding::queue(name).to(exchange).key(&self.key));
        }
        topology
    }
}
