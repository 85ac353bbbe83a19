//! A `Client` with default options and every kind of user meets a server that misbehaves for minutes of virtual time.
//! It must keep to its backoff and its deadlines, must not grow, must say that it is not ready, and must close.

pub(crate) mod headers;
mod panics;
pub(crate) mod rows;
mod server;

use std::cell::Cell;
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use amqp_client::client::{Client, ClientOptions};
use amqp_client::{
    Binding, ConnectOptions, Connection, Consume, ExchangeDeclare, ExchangeKind, Message,
    QueueDeclare, StreamOffset, Topology,
};
use futures_util::future::join_all;
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};

use crate::{memory, open};
use rows::Row;
use server::World;

/// The time between two calls of a user.
const PAUSE: Duration = Duration::from_secs(10);
/// The time between two looks at the client.
const LOOK: Duration = Duration::from_secs(3);
/// The default deadline of a call, and of each step of a call that has several.
const DEADLINE: Duration = Duration::from_millis(30_100);

/// In a minute. Delays of up to 10 seconds make 12, and twice as many if some connections last. A crowd also uses up
/// the 30 of the spare connection.
const CONNECTIONS: (u64, u64) = (50, 70);
/// In a minute, and for each queue of a crowd. A call makes about 20 attempts in its 30 seconds, and a consumer 12 in a
/// minute. The topology makes 80 for a locked queue, and a worker adds exchanges and bindings to it.
const CHANNELS: (u64, u64) = (650, 20);
/// For each connection, channel and delivery, and for the calls of a minute.
const METHODS: (u64, u64) = (5, 300);
/// How often the runtime may wake in a minute. A caller that waits for a free channel looks ten times a second.
const WAKES: u64 = 6000;
/// How much the number of tasks may grow from the early stretch to the late one.
const MORE_TASKS: usize = 4;

pub(crate) async fn run(row: Row) {
    // The client then has the same delays in each run.
    fastrand::seed(1);
    let panics = panics::count();
    let world = Arc::new(World {
        row,
        is_hostile: false.into(),
        hang_up: Default::default(),
        connections: 0.into(),
        channels: 0.into(),
        methods: 0.into(),
        deliveries: 0.into(),
        misdeeds: 0.into(),
        has_spun: false.into(),
    });
    let (row, server) = (&world.row, world.clone());
    // Only there does a worker use retry queues.
    let rabbitmq = amqp_client::BrokerKind::RabbitMq { major: 4, minor: 0 };
    let options = ClientOptions::new(ConnectOptions::new().broker(rabbitmq))
        .open_with(move |options| Connection::open_over(server::accept(server.clone()), options));
    let service = Service {
        client: Client::connect(options).await.unwrap(),
        failures: Cell::new(0),
    };
    let watch = async {
        sleep(LOOK).await;
        assert!(service.client.health().is_ready() && service.failures.get() == 0);
        world.is_hostile.store(true, Relaxed);
        world.hang_up.notify_waiters();
        // The delays grow to their longest.
        sleep(DEADLINE).await;
        let early = Stretch::watch(&service.client, &world).await;
        let late = Stretch::watch(&service.client, &world).await;
        late.check(&early, row);
        if row.name == "client/behaves" {
            assert_eq!((service.failures.get(), late.ready_percent), (0, 100));
        }
        if let Err(error) = timeout(2 * DEADLINE, service.client.close())
            .await
            .expect("close ends")
        {
            check_text(error);
        }
    };
    let users = async {
        tokio::select! {
            () = service.work(row.crowd) => {}
            () = async {
                let _ = service.client.state().wait_for(|state| state.is_closed()).await;
                sleep(2 * DEADLINE).await;
            } => panic!("a user has not ended with the client"),
        }
    };
    tokio::join!(watch, users);
    let misdeeds = world.misdeeds.load(Relaxed);
    assert!(
        misdeeds > 0 || row.on.is_empty(),
        "the server never misbehaved"
    );
    drop(service);
    // A connection that is closed in the background has its deadline too.
    sleep(2 * DEADLINE).await;
    open::no_task_left(row.name).await;
    assert_eq!(panics::count(), panics, "a task has panicked");
}

fn check_text(text: impl Display) {
    let text = format!("{text:#}");
    assert!(!text.contains(char::is_control), "{text:?}");
}

/// What happened in some minutes. Heap and tasks are the least and the most seen.
#[derive(Debug)]
struct Stretch {
    /// Connections, channels, deliveries, methods and wakes, each in a minute.
    rates: [u64; 5],
    heap: [usize; 2],
    tasks: [usize; 2],
    ready_percent: u64,
}

impl Stretch {
    /// Lasts until the server has played half of its cases.
    async fn watch(client: &Client, world: &World) -> Stretch {
        let runtime = Handle::current().metrics();
        let counts = || {
            let counts = [
                &world.connections,
                &world.channels,
                &world.deliveries,
                &world.methods,
            ];
            let [a, b, c, d] = counts.map(|count| count.load(Relaxed));
            [a, b, c, d, runtime.worker_park_count(0)]
        };
        let (before, all_played) = (
            counts(),
            world.misdeeds.load(Relaxed) + world.row.cases.len().div_ceil(2) as u64,
        );
        let (mut heap, mut tasks, mut ready, mut looks) = ([usize::MAX, 0], [usize::MAX, 0], 0, 0);
        let widen = |[least, most]: [usize; 2], seen| [least.min(seen), most.max(seen)];
        while looks * LOOK.as_secs() < world.row.seconds
            || world.misdeeds.load(Relaxed) < all_played
        {
            assert!(
                looks < 10_000,
                "the client does not come to the scene of a case"
            );
            sleep(LOOK).await;
            assert!(!world.has_spun.load(Relaxed), "it spins");
            (heap, tasks) = (
                widen(heap, memory::in_use()),
                widen(tasks, runtime.num_alive_tasks()),
            );
            let health = client.health();
            check_text(&health);
            (ready, looks) = (ready + u64::from(health.is_ready()), looks + 1);
        }
        let after = counts();
        Stretch {
            rates: std::array::from_fn(|at| {
                (after[at] - before[at]) * 60 / (looks * LOOK.as_secs())
            }),
            heap,
            tasks,
            ready_percent: ready * 100 / looks,
        }
    }

    fn check(&self, early: &Stretch, row: &Row) {
        for stretch in [early, self] {
            let [connections, channels, deliveries, methods, wakes] = stretch.rates;
            let allowed = if row.crowd == 0 {
                CONNECTIONS.0
            } else {
                CONNECTIONS.1
            };
            assert!(connections <= allowed, "too many connections: {stretch:?}");
            assert!(
                channels <= CHANNELS.0 + CHANNELS.1 * row.crowd,
                "too many channels: {stretch:?}"
            );
            let allowed = METHODS.0 * (connections + channels + deliveries) + METHODS.1;
            assert!(methods <= allowed, "too many methods: {stretch:?}");
            assert!(wakes <= WAKES, "it is busy: {stretch:?}");
        }
        // Later, a client whose users have given up their subscriptions lacks nothing.
        assert!(
            !row.is_down || early.ready_percent <= 10,
            "it is ready: {early:?}"
        );
        // A leak raises both the least and the most. Work in progress, or a buffer that grows once, raises one of them.
        let growth = |early: [usize; 2], late: [usize; 2]| {
            late[0]
                .saturating_sub(early[0])
                .min(late[1].saturating_sub(early[1]))
        };
        assert!(
            growth(early.heap, self.heap) <= row.growth,
            "the heap grows: {early:?}, {self:?}"
        );
        assert!(
            growth(early.tasks, self.tasks) <= MORE_TASKS,
            "tasks pile up: {early:?}, {self:?}"
        );
    }
}

struct Service {
    client: Client,
    failures: Cell<u64>,
}

impl Service {
    /// Runs the users until the client is closed. Each begins again after a failure.
    #[rustfmt::skip]
    async fn work(&self, crowd: u64) {
        let client = &self.client;
        let topology = Topology::new()
            .exchange(ExchangeDeclare::new("x", ExchangeKind::Topic))
            .queue(QueueDeclare::new("work").durable())
            .server_named_queue("own", QueueDeclare::new("").exclusive())
            .binding(Binding::queue("own").to("x"));
        let crowd = || (0..crowd).map(|number| format!("crowd{number}"));
        let topology = crowd().fold(topology, |all, name| all.queue(QueueDeclare::new(name).durable()));
        client.declare(topology).await.unwrap();
        let (message, never) = (|| Message::new(""), std::future::pending::<()>);
        let subscribe = async |consume: Consume| {
            if let Some(mut subscription) = self.call("consume", 4, client.consume(consume.prefetch(5))).await {
                while let Some(delivery) = subscription.next().await {
                    delivery.ack();
                }
                subscription.error().inspect(|error| check_text(error));
            }
        };
        let answer = async |_| Ok::<_, &str>(Message::new(""));
        let mut transaction = client.transaction();
        tokio::join!(
            join_all(crowd().map(|name| subscribe(Consume::new(name)))),
            self.repeat(async || self.call("publish", 1, client.publisher().publish("x", "k", message())).await),
            self.repeat(async || self.call("request", 1, client.requester().request("rpc", message())).await),
            self.repeat(async || self.call("get", 3, client.get("work")).await),
            self.repeat(async || {
                let topology = Topology::new().queue(QueueDeclare::new("more").durable());
                self.call("declare", 3, client.declare(topology)).await
            }),
            self.repeat(async || {
                for _ in 0..2 {
                    self.call("publish in a transaction", 3, transaction.publish("x", "k", message())).await;
                }
                self.call("commit", 1, transaction.commit()).await
            }),
            self.repeat(async || subscribe(Consume::new("own").tag("c")).await),
            self.repeat(async || subscribe(Consume::new("log").stream_offset(StreamOffset::First)).await),
            self.repeat(async || self.note(client.worker("work").run(async |_| Err("it fails"), never()).await)),
            self.repeat(async || self.note(client.server("rpc").run(answer, never()).await)),
        );
    }

    async fn repeat<T>(&self, mut user: impl AsyncFnMut() -> T) {
        while !self.client.state().borrow().is_closed() {
            user().await;
            sleep(PAUSE).await;
        }
    }

    /// Awaits a call that has this many deadlines, one after the other.
    async fn call<T, E: Display>(
        &self,
        name: &str,
        steps: u32,
        call: impl Future<Output = Result<T, E>>,
    ) -> Option<T> {
        let result = timeout(steps * DEADLINE, call).await;
        self.note(result.unwrap_or_else(|_| panic!("{name} has passed its deadline")))
    }

    fn note<T>(&self, result: Result<T, impl Display>) -> Option<T> {
        self.failures
            .set(self.failures.get() + u64::from(result.is_err()));
        result.map_err(check_text).ok()
    }
}
