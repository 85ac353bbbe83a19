//! The in-memory broker.

mod access;
mod builder;
mod client;
mod definitions;
mod faults;
mod hashes;
mod host;
mod link;
mod listener;
mod passwords;
mod pattern;
mod queue;
mod refusal;
mod server;
mod session;
mod shared_host;
mod sync;
mod task;
mod transport;
mod wire;

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use amqp_codec::{ShortStr, exchange};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::JoinHandle;

pub use access::Permissions;
pub use builder::Builder;
pub use client::Client;
pub use definitions::{
    DefinitionsError, Export, ExportedBinding, ExportedExchange, ExportedPermission,
    ExportedPolicy, ExportedQueue, PolicyMatches,
};
pub use faults::{Fault, Often, OnConnect, OnDeliver, OnPublish};
pub use host::{DeprecatedFeature, UnknownVersion, Version, effective_policy};
pub use pattern::PatternError;
pub use queue::{NotArrived, NotEmpty, Queue};
pub use refusal::Refusal;

use faults::Filter;
use passwords::{Secret, Validity};
use server::Shared;

/// A broker in this process, for tests. It listens on the loopback interface and keeps everything in memory.
///
/// ```
/// use amqp_broker::Broker;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> std::io::Result<()> {
/// let broker = Broker::start().await?;
/// println!("connect to {}", broker.url());
///
/// // The next message to the exchange or queue "orders" is nacked, the one after it is lost.
/// broker.on_publish("orders").nack().once();
/// broker.on_publish("orders").lose().once();
/// # Ok(())
/// # }
/// ```
///
/// Users, virtual hosts, TLS and limits are settings of the [`Builder`]. Without them there is the user `guest` with the
/// password `guest`, and the virtual host `/`.
///
/// It behaves like RabbitMQ 4.0, or like the [`Builder::version`]. The [start page](crate#differences-from-rabbitmq) lists
/// the differences.
///
/// # The end
/// When the `Broker` is dropped, it closes its connections with 320 `CONNECTION_FORCED`, and its port is free soon after.
/// [`stop`](Self::stop) waits for that. The broker's tasks run on the runtime that started it, and end with that runtime.
/// A [`Queue`] still shows its messages afterwards.
#[derive(Debug)]
pub struct Broker {
    shared: Arc<Shared>,
    address: SocketAddr,
    secure: bool,
    tasks: [JoinHandle<()>; 2],
}

impl Broker {
    /// Stops the broker like a drop, and returns when another broker can listen on its address. The broker also stops if
    /// the returned future is dropped.
    pub async fn stop(mut self) {
        self.end();
        for task in &mut self.tasks {
            // The error says that the task was aborted.
            let _ = task.await;
        }
    }

    fn end(&self) {
        self.tasks.iter().for_each(JoinHandle::abort);
        self.shared.shut_down();
    }

    /// The address that clients connect to, with the user `guest` and the virtual host `/`:
    /// `amqp://guest:guest@127.0.0.1:40123/%2f`.
    pub fn url(&self) -> String {
        let scheme = if self.secure { "amqps" } else { "amqp" };
        format!("{scheme}://guest:guest@{}/%2f", self.address)
    }

    /// The address that the broker listens on.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Serves a client over this stream, without a socket and without TLS. With a pipe such as `tokio::io::duplex`, a test
    /// can run in tokio's paused time.
    ///
    /// ```
    /// use amqp_client::{ConnectOptions, Connection};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let broker = amqp_broker::Broker::start().await?;
    /// let (near, far) = tokio::io::duplex(1 << 16);
    /// broker.serve(far);
    /// let connection = Connection::open_over(near, ConnectOptions::new()).await?;
    /// assert_eq!(broker.clients().len(), 1);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// For a `Client`, put the broker into an `Arc`, and do the same in `ClientOptions::open_with`.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub fn serve(&self, stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) {
        let client: SocketAddr = (Ipv4Addr::LOCALHOST, 0).into();
        tokio::spawn(task::serve(Arc::clone(&self.shared), stream, client));
    }

    /// Chooses a fault for messages that are published to the exchange with this name, or that reach the queue with
    /// this name; for all messages with `None`.
    ///
    /// ```
    /// # async fn example(broker: amqp_broker::Broker) {
    /// broker.on_publish("orders").key("order.created").nack().nth(3);
    /// broker.on_publish(None).connection("billing").lose().fraction(0.1);
    /// let held = broker.on_publish("orders").hold().always();
    /// assert!(held.wait_until_applied(2).await);
    /// held.release();
    /// # }
    /// ```
    pub fn on_publish<'n>(&self, name: impl Into<Option<&'n str>>) -> OnPublish<'_> {
        OnPublish {
            rules: &self.shared.faults.publish,
            filter: Filter::named(name.into()),
        }
    }

    /// Chooses a fault for deliveries from the queue with this name, or from all queues with `None`.
    pub fn on_deliver<'n>(&self, queue: impl Into<Option<&'n str>>) -> OnDeliver<'_> {
        OnDeliver {
            rules: &self.shared.faults.deliver,
            filter: Filter::named(queue.into()),
        }
    }

    /// Chooses a fault for new connections.
    pub fn on_connect(&self) -> OnConnect<'_> {
        OnConnect {
            rules: &self.shared.faults.connect,
            filter: Filter::default(),
        }
    }

    /// Blocks all publishers, like a broker that is low on memory. Clients are told at their next publish.
    ///
    /// [`Version::LavinMq`] is low on disk instead: it closes the channel of each publish and of each new queue with 406.
    pub fn block(&self, reason: &str) {
        self.shared.block(Some(reason.to_owned()));
    }

    /// Ends [`block`](Self::block).
    pub fn unblock(&self) {
        self.shared.block(None);
    }

    /// Restarts the broker, like a node that an operator stops and starts. All connections are closed with 320
    /// `CONNECTION_FORCED`, and clients can connect again at once.
    ///
    /// Durable exchanges and queues stay, with the bindings between them. Classic queues keep only persistent messages;
    /// quorum queues and streams keep all. Deliveries that were not settled are redelivered. Faults go on.
    pub fn restart(&self) {
        self.shared.restart();
    }

    /// Gives a user one more password, like a new token. The user's other passwords stay valid. A user that the
    /// builder does not know can log in with it, but has no permissions.
    pub fn add_password(&self, user: &str, password: &str) {
        self.shared
            .set_validity(Secret::new(user, password), Validity::Valid);
    }

    /// Lets a password expire like a token of OAuth 2: logins and connection.update-secret with it are refused. The
    /// password need not be known yet.
    ///
    /// On [`Version::V4_0`], a connection that has not replaced it stays open, and gets the channel error 403 for all that
    /// needs a permission. Since [`Version::V4_3`], it is closed with 320.
    pub fn expire_password(&self, user: &str, password: &str) {
        self.shared
            .set_validity(Secret::new(user, password), Validity::Expired);
    }

    /// The clients that are connected now, the oldest connection first.
    pub fn clients(&self) -> Vec<Client> {
        self.shared.connections().into_iter().map(Client).collect()
    }

    /// The client with this `connection_name`, the newest connection if there are several.
    pub fn client(&self, name: &str) -> Option<Client> {
        let named = |client: &Client| client.name() == name;
        self.clients().into_iter().rfind(named)
    }

    /// Deletes an exchange of the virtual host `/` with its bindings, like an operator. It is no error if there is none.
    ///
    /// # Errors
    /// The name is too long, or is that of the default exchange, or begins with `amq.`.
    pub fn delete_exchange(&self, name: &str) -> Result<(), Refusal> {
        let exchange = ShortStr::try_from(name);
        let delete = exchange::Delete {
            exchange: exchange.map_err(|error| Refusal::precondition(error.to_string()))?,
            ..Default::default()
        };
        let host = self.shared.hosts.get("/");
        let host = host.ok_or_else(|| Refusal::no_host("/"))?;
        host.with(|host, _| host.exchange_delete(&queue::test(), &delete))
    }

    /// A queue of the virtual host `/`. The queue need not exist yet.
    pub fn queue(&self, name: &str) -> Queue {
        self.queue_in("/", name)
    }

    /// A queue of another virtual host.
    pub fn queue_in(&self, virtual_host: &str, name: &str) -> Queue {
        Queue::new(Arc::clone(&self.shared), virtual_host, name)
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        self.end();
    }
}
