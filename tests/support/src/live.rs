//! Connections, channels and queues on a running broker.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use amqp_client::codec::{MethodId, ShortStr, basic};
use amqp_client::{
    Channel, ConfirmChannel, ConfirmOptions, ConnectOptions, Connection, Consumer, Delivery, Event,
    Events, Outcome, QueueDeclare, UnknownReason,
};
use amqp_tests::proxy::Link;
use amqp_tests::rabbitmq::Vhost;
use amqp_tests::{Proxy, RawClient};
use bytes::Bytes;
use tokio::time::timeout;

use crate::broker::Broker;
pub use crate::wait::{soon, until};

/// How long one test may take. An idle machine needs a few seconds; this only ends tests that hang.
const TEST_TIMEOUT: Duration = Duration::from_secs(300);

/// Runs a test against a broker, which stays until the program ends.
pub async fn run<F>(broker: impl Future<Output = Broker>, test: impl FnOnce(&'static Broker) -> F)
where
    F: Future<Output = ()>,
{
    let test = test(Box::leak(Box::new(broker.await)));
    if timeout(TEST_TIMEOUT, test).await.is_err() {
        panic!("not over after {TEST_TIMEOUT:?}");
    }
}

/// Waits for a call that gets no answer. The clock of the test jumps to the deadline of the call.
pub async fn at_its_deadline<F: Future>(call: F) -> F::Output {
    tokio::time::pause();
    let output = soon("a timeout", call).await;
    tokio::time::resume();
    output
}

/// Polls a future once. It is not polled again when it is woken.
pub async fn poll_once<F: Future + Unpin>(mut future: F) -> Poll<F::Output> {
    poll_fn(|cx| Poll::Ready(Pin::new(&mut future).poll(cx))).await
}

/// A text that is known to be short.
pub fn name(text: impl Into<String>) -> ShortStr<'static> {
    ShortStr::try_from(text.into()).expect("a name of at most 255 bytes")
}

/// An open connection.
pub async fn connect(uri: &str) -> Connection {
    soon("a connection", Connection::open(uri)).await.unwrap()
}

/// A new channel, in no mode.
pub async fn channel(connection: &Connection) -> Channel {
    soon("a channel", connection.open_channel()).await.unwrap()
}

/// A new channel in confirm mode.
pub async fn confirm_channel(connection: &Connection) -> ConfirmChannel {
    let channel = channel(connection).await;
    soon("confirm.select", channel.confirm_select())
        .await
        .unwrap()
}

/// The same, with these options.
pub async fn confirm_channel_with(
    connection: &Connection,
    options: ConfirmOptions,
) -> ConfirmChannel {
    let channel = channel(connection).await;
    soon("confirm.select", channel.confirm_select_with(options))
        .await
        .unwrap()
}

/// A connection through a proxy, with options made from its URI.
pub async fn connect_through(
    broker: &Broker,
    vhost: &Vhost,
    options: impl FnOnce(ConnectOptions) -> ConnectOptions,
) -> (Proxy, Link, Connection) {
    let proxy = Proxy::start(broker.address()).await;
    let uri = proxy.uri(&vhost.name);
    let options = options(ConnectOptions::try_from(uri.as_str()).unwrap());
    let connection = soon("a connection", Connection::open(options))
        .await
        .unwrap();
    let link = proxy.link(0).await;
    (proxy, link, connection)
}

/// Declares a queue without arguments.
pub async fn declare(connection: &Connection, queue: &str) {
    let channel = channel(connection).await;
    let declare = QueueDeclare::new(name(queue)).durable();
    soon("a queue", channel.queue_declare(declare))
        .await
        .unwrap();
    channel.close().await.unwrap();
}

/// Declares a queue for a single message, and publishes one to it. The queue rejects all others.
pub async fn declare_full(connection: &Connection, queue: &str) {
    let channel = confirm_channel(connection).await;
    let declare = QueueDeclare::new(name(queue))
        .durable()
        .argument(name("x-max-length"), 1)
        .argument(name("x-overflow"), "reject-publish");
    channel.queue_declare(declare).await.unwrap();
    let filler = amqp_client::Message::new("filler");
    let confirm = channel.publish("", name(queue), filler).await.unwrap();
    assert_eq!(soon("the filler's ack", confirm).await, Outcome::Acked);
    channel.close().await.unwrap();
}

/// The next delivery, which must come soon.
pub async fn next_delivery(consumer: &mut Consumer) -> Delivery {
    let next = soon("a delivery", consumer.next()).await;
    next.expect("the consumer goes on").unwrap()
}

/// The next event, which must come soon.
pub async fn next_event(events: &mut Events) -> Event {
    let next = soon("an event", events.next()).await;
    next.expect("the connection is open")
}

/// A raw client on a vhost, with channel 1 open.
pub async fn raw(address: SocketAddr, vhost: &Vhost) -> RawClient {
    let mut raw = RawClient::open(address, &vhost.name).await;
    raw.open_channel(1).await;
    raw
}

/// Takes all messages out of a queue in raw frames. It consumes them, which is faster for many messages.
pub async fn drain(raw: &mut RawClient, queue: &str) -> Vec<Bytes> {
    let count = raw.message_count(1, queue).await;
    let consume = basic::Consume {
        queue: name(queue),
        consumer_tag: name("drain"),
        no_ack: true,
        ..Default::default()
    };
    raw.call::<basic::ConsumeOk<'static>>(1, consume).await;
    let mut bodies = Vec::with_capacity(count as usize);
    while bodies.len() < count as usize {
        let delivery = raw.expect_content::<basic::Deliver<'static>>(1).await;
        bodies.push(delivery.body);
    }
    let cancel = basic::Cancel {
        consumer_tag: name("drain"),
        ..Default::default()
    };
    raw.send(1, cancel).await;
    // A queue can get messages back from a connection that has ended, after its messages were counted. They come before
    // the answer.
    loop {
        let event = raw.next_on(1).await;
        let method = event.method().expect("a method");
        if method.id() == MethodId::BASIC_CANCEL_OK {
            return bodies;
        }
        let deliver = basic::Deliver::try_from(method).expect("a delivery");
        bodies.push(raw.content_of(1, deliver).await.body);
    }
}

/// Waits until the broker has no connection on this vhost.
pub async fn no_connection_left(broker: &Broker, vhost: &Vhost) {
    until("no connection left on the broker", async || {
        !broker.has_connections(vhost).await
    })
    .await;
}

/// The name of an outcome.
pub fn word(outcome: &Outcome) -> &'static str {
    match outcome {
        Outcome::Acked => "acked",
        Outcome::Returned(_) => "returned",
        Outcome::Nacked(_) => "nacked",
        Outcome::Unknown { reason, .. } => match reason {
            UnknownReason::TimedOut => "timed out",
            UnknownReason::Refused(_) => "unknown, refused",
            UnknownReason::ChannelClosed(_) => "unknown, channel closed",
            UnknownReason::ConnectionClosed { written: true, .. } => "unknown, connection closed",
            UnknownReason::ConnectionClosed { written: false, .. } => "never written",
            other => panic!("{other:?}"),
        },
    }
}

/// Counts the names.
pub fn tally<'a>(words: impl IntoIterator<Item = &'a str>) -> BTreeMap<&'a str, usize> {
    let mut tally = BTreeMap::new();
    for word in words {
        *tally.entry(word).or_default() += 1;
    }
    tally
}
