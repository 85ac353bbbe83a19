//! The broker of a case, its clients, and its names.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use amqp_client::{
    BrokerKind, Client, ConnectOptions, Connection, ExchangeDelete, Message, QueueDeclare,
    QueueDelete, QueueOverflow, QueueType, Topology, error::Error,
};
use amqp_test_support::client::{connect, quick, reconnected, soon};
use amqp_tests::rabbitmq::Builder;
use amqp_tests::{Proxy, proxy::Ending};
use futures_util::future::join_all;
use tokio::net::{TcpStream, lookup_host};
use tokio::sync::RwLock;
use tokio::time::timeout;

/// For a retry that a full queue has refused, which RabbitMQ offers again after three minutes.
pub(crate) const LONGEST_WAIT: Duration = Duration::from_secs(240);

/// The broker cannot give what the case is about. The client has said so, or the broker shows it without the client.
pub(crate) struct Lacks(pub(crate) &'static str);

/// `Ok` if the promise holds. A broken promise panics.
pub(crate) type Verdict = Result<(), Lacks>;

#[derive(Clone)]
pub(crate) enum Target {
    /// The broker in memory, and what the client is told that it is.
    Memory(amqp_broker::Version, Option<BrokerKind>),
    /// A node of the harness.
    RabbitMq(Box<Builder>),
    Url(Box<ConnectOptions>),
}

/// The way to the broker.
#[derive(Clone)]
enum Way {
    Pipes(Arc<amqp_broker::Broker>),
    Proxy(Arc<Proxy>),
    Tls,
}

impl Way {
    async fn open(self, options: ConnectOptions) -> Result<Connection, Error> {
        match self {
            Way::Pipes(broker) => {
                let (near, far) = tokio::io::duplex(1 << 16);
                broker.serve(far);
                Connection::open_over(near, options).await
            }
            Way::Proxy(proxy) => {
                let socket = TcpStream::connect(proxy.address()).await.unwrap();
                socket.set_nodelay(true).unwrap();
                Connection::open_over(socket, options).await
            }
            Way::Tls => Connection::open(options).await,
        }
    }
}

pub(crate) struct Stage {
    way: Way,
    pub(crate) options: ConnectOptions,
    /// After this time, a probe concludes that the broker will not do something.
    pub(crate) patience: Duration,
    prefix: String,
    names: RefCell<Vec<String>>,
    clients: RefCell<Vec<Client>>,
    /// No client connects while this is locked for writing.
    outage: Arc<RwLock<()>>,
    _node: Option<amqp_tests::Broker>,
}

impl Stage {
    pub(crate) async fn new(target: Target) -> Stage {
        let is_known = !matches!(target, Target::Url(_));
        let (mut node, mut options) = (None, ConnectOptions::new());
        let way = match target {
            Target::Memory(version, kind) => {
                options = kind.into_iter().fold(options, ConnectOptions::broker);
                let broker = amqp_broker::Broker::builder().version(version).start();
                Way::Pipes(Arc::new(broker.await.unwrap()))
            }
            Target::RabbitMq(builder) => {
                let node = node.insert(builder.shared("default").await);
                options = node.vhost("contract").await.uri.try_into().unwrap();
                way_to(&options).await
            }
            Target::Url(given) => {
                options = *given;
                way_to(&options).await
            }
        };
        Stage {
            way,
            options,
            patience: Duration::from_secs(if is_known { 60 } else { 10 }),
            prefix: format!("contract-{:016x}", rand::random::<u64>()),
            names: RefCell::default(),
            clients: RefCell::default(),
            outage: Arc::default(),
            _node: node,
        }
    }

    /// A name for a queue or an exchange that no other run has.
    pub(crate) fn name(&self, role: &str) -> String {
        let name = format!("{}-{role}", self.prefix);
        self.names.borrow_mut().push(name.clone());
        name
    }

    /// A connection that has nothing to do with the client under test.
    pub(crate) async fn connection(&self) -> Connection {
        let options = self.options.clone().lenient_body_frames();
        let open = self.way.clone().open(options);
        soon("a connection", open).await.unwrap()
    }

    pub(crate) async fn client(&self) -> Client {
        self.client_with(self.options.clone()).await
    }

    pub(crate) async fn client_with(&self, options: ConnectOptions) -> Client {
        let way = self.way.clone();
        let outage = self.outage.clone();
        let open = move |options| {
            let way = way.clone();
            let outage = outage.clone();
            async move {
                drop(outage.read().await);
                way.open(options).await
            }
        };
        let client = connect(quick(options).open_with(open)).await;
        self.clients.borrow_mut().push(client.clone());
        client
    }

    /// A client, and the name of a queue in its topology.
    pub(crate) async fn with(&self, queue: fn(&str) -> QueueDeclare) -> (Client, String) {
        let (client, name) = (self.client().await, self.name("work"));
        let topology = Topology::new().queue(queue(&name));
        client.declare(topology).await.unwrap();
        (client, name)
    }

    /// Ends all connections of this case without a word.
    pub(crate) fn cut(&self) {
        match &self.way {
            Way::Pipes(broker) => amqp_test_support::client::cut(broker),
            Way::Proxy(proxy) => proxy.cut_all(Ending::Reset),
            Way::Tls => unreachable!("the case asks `can_cut` first"),
        }
    }

    pub(crate) fn can_cut(&self) -> Verdict {
        match self.way {
            Way::Tls => Err(Lacks("not tried: a cut needs amqp://, not amqps://")),
            _ => Ok(()),
        }
    }

    pub(crate) async fn interrupt(&self, client: &Client) {
        reconnected(client, || self.cut()).await;
    }

    /// Keeps from the broker whatever the present connections send from now on.
    pub(crate) fn hold_back(&self) {
        match &self.way {
            Way::Pipes(broker) => {
                for client in broker.clients() {
                    client.stop_reading();
                }
            }
            Way::Proxy(proxy) => {
                for link in proxy.links() {
                    link.to_server().hold();
                }
            }
            Way::Tls => unreachable!("the case asks `can_cut` first"),
        }
    }

    /// Cuts the connections, and keeps the clients away until `act` has ended.
    pub(crate) async fn while_disconnected(&self, act: impl Future<Output = ()>) {
        let _outage = self.outage.write().await;
        self.cut();
        act.await;
    }

    /// Deletes all that the case may have made.
    pub(crate) async fn clean_up(&self) {
        if matches!(self.way, Way::Pipes(_)) {
            return;
        }
        let clients = self.clients.take();
        join_all(clients.iter().map(Client::close)).await;
        let delete = async |name: String| {
            let connection = self.connection().await;
            for suffix in ["", ".parked", ".retry.101", ".retry.102", ".retry.121"] {
                // Some brokers close the channel if the queue does not exist.
                let channel = connection.open_channel().await?;
                let delete = QueueDelete::new(format!("{name}{suffix}"));
                drop(channel.queue_delete(delete).await);
            }
            for number in [100, 101, 102, 121] {
                let channel = connection.open_channel().await?;
                let delete = ExchangeDelete::new(format!("{name}.retry.{number}"));
                drop(channel.exchange_delete(delete).await);
            }
            if name.ends_with("-exchange") {
                let channel = connection.open_channel().await?;
                channel.exchange_delete(ExchangeDelete::new(name)).await?;
            }
            connection.close().await
        };
        let all = join_all(self.names.take().into_iter().map(delete));
        drop(timeout(self.patience, all).await);
    }
}

async fn way_to(options: &ConnectOptions) -> Way {
    if options.uses_tls() {
        return Way::Tls;
    }
    for address in options.addresses_or_default() {
        for address in lookup_host(address).await.into_iter().flatten() {
            if TcpStream::connect(address).await.is_ok() {
                return Way::Proxy(Arc::new(Proxy::start(address).await));
            }
        }
    }
    panic!("no broker at {:?}", options.addresses_or_default());
}

pub(crate) fn classic(name: &str) -> QueueDeclare {
    let queue = QueueDeclare::new(name).durable();
    queue.queue_type(QueueType::Classic)
}

/// A queue that takes one message, and rejects further ones.
pub(crate) fn short(name: &str) -> QueueDeclare {
    let queue = classic(name).max_length(1);
    queue.overflow(QueueOverflow::RejectPublish)
}

pub(crate) fn stream(name: &str) -> QueueDeclare {
    let queue = QueueDeclare::new(name).durable();
    queue.queue_type(QueueType::Stream)
}

pub(crate) const NO_LIMIT: Lacks = Lacks("the broker ignores x-max-length");
pub(crate) const MAKES_QUEUES: Lacks = Lacks("the broker stores a message for a missing queue");

/// Bodies whose order as texts is that of their numbers.
pub(crate) fn numbers(range: std::ops::Range<usize>) -> Vec<String> {
    range.map(|number| format!("{number:03}")).collect()
}

/// For messages whose order is open, because they were requeued or sent again.
pub(crate) fn sorted(mut bodies: Vec<String>) -> Vec<String> {
    bodies.sort_unstable();
    bodies
}

pub(crate) fn message(body: &str) -> Message {
    Message::new(body.to_owned())
}

pub(crate) fn text(body: &[u8]) -> String {
    String::from_utf8_lossy(body).into_owned()
}

/// Publishes the bodies in their order.
pub(crate) async fn put(client: &Client, queue: &str, bodies: &[impl AsRef<str>]) {
    let publisher = client.publisher();
    for body in bodies {
        let message = message(body.as_ref());
        publisher.publish("", queue, message).await.unwrap();
    }
}
