//! A client and its broker in memory.

use std::net::SocketAddr;
use std::ops::Deref;
use std::time::Duration;

use amqp_broker::Broker;
use amqp_client::client::{Client, ClientOptions, Delivery, State, Subscription};
use amqp_client::{
    ConnectOptions, Connection, Consume, Message, QueueDeclare, QueueType, Topology,
};
use amqp_tests::address::{private_host, when_free};

use crate::wait;
pub use crate::wait::soon;

/// [`wait::until`] for a check that does not wait.
#[track_caller]
pub fn until(what: &str, mut holds: impl FnMut() -> bool) -> impl Future<Output = ()> {
    wait::until(what, async move || holds())
}

/// Options without a delay before the next connection.
pub fn options(address: SocketAddr) -> ClientOptions {
    let connect = ConnectOptions::new().address(address.ip().to_string(), address.port());
    quick(connect)
}

/// These options, with short delays between connections.
pub fn quick(connect: ConnectOptions) -> ClientOptions {
    let ms = Duration::from_millis;
    ClientOptions::new(connect).backoff(ms(10), ms(100))
}

/// These options, with a pipe to this broker for each connection. Unlike a socket, a pipe works in virtual time.
pub fn over_pipes(
    options: ClientOptions,
    broker: impl Deref<Target = Broker> + Send + Sync + 'static,
) -> ClientOptions {
    options.open_with(move |options| {
        let (near, far) = tokio::io::duplex(1 << 16);
        broker.serve(far);
        Connection::open_over(near, options)
    })
}

/// A broker with the queue `work`, and a client.
pub async fn stage() -> (Broker, Client) {
    let broker = restartable().await;
    assert!(broker.queue("work").declare());
    let client = connect(options(broker.address())).await;
    (broker, client)
}

/// A client that is connected.
pub async fn connect(options: ClientOptions) -> Client {
    soon("a client", Client::connect(options)).await.unwrap()
}

/// A client that waits for an hour when it closes, so that a test notices for what it waits.
pub async fn patient(broker: &Broker) -> Client {
    let address = broker.address();
    let connect = ConnectOptions::new()
        .address(address.ip().to_string(), address.port())
        .close_deadline(Duration::from_secs(3600));
    self::connect(quick(connect)).await
}

/// Ends all connections without a word.
pub fn cut(broker: &Broker) {
    for client in broker.clients() {
        client.cut();
    }
}

/// Stops the broker. Returns the address for another one.
pub async fn stop(broker: Broker, client: &Client) -> SocketAddr {
    let address = broker.address();
    broker.stop().await;
    soon("the end of the connection", async {
        client
            .state()
            .wait_for(|state| !state.is_ready())
            .await
            .map(drop)
    })
    .await
    .unwrap();
    address
}

/// Starts a broker on this address, as soon as it is free.
pub async fn start(address: SocketAddr) -> Broker {
    let started = when_free(|| Broker::builder().address(address).start());
    started.await.unwrap()
}

/// Starts a broker on an address that stays free while the broker is stopped.
pub async fn restartable() -> Broker {
    start((private_host(), 0).into()).await
}

/// Waits until the client has noticed the end of its connection, and is ready again.
pub async fn reconnected(client: &Client, cut: impl FnOnce()) {
    let mut state = client.state();
    state.mark_unchanged();
    cut();
    soon("the client to be ready again", async {
        state.changed().await.unwrap();
        state.wait_for(State::is_ready).await.map(drop).unwrap();
    })
    .await;
}

/// A subscription with the default options.
pub async fn consume(client: &Client, queue: &'static str) -> Subscription {
    soon("a subscription", client.consume(Consume::new(queue)))
        .await
        .unwrap()
}

/// The next delivery, which must come soon.
pub async fn next(subscription: &mut Subscription) -> Delivery {
    let next = soon("a delivery", subscription.next()).await;
    next.expect("the subscription goes on")
}

/// A message without properties.
pub fn message(body: &'static str) -> Message {
    Message::new(body)
}

/// Tells the client that a queue is classic, so that commits into it are real transactions.
pub async fn state_classic(client: &Client, queue: &str) {
    let queue = QueueDeclare::new(queue).queue_type(QueueType::Classic);
    let topology = Topology::new().queue(queue).passive();
    client.declare(topology).await.unwrap();
}
