//! A `Client` whose servers answer when the test says so, in virtual time.

use std::time::Duration;

use amqp_client::client::{Client, ClientOptions};
use amqp_client::codec::{Method, OwnedMethod, ShortStr, basic, confirm, queue, table};
use amqp_client::error::Error;
use amqp_client::{ConnectOptions, Connection};
use amqp_tests::Peer;
use amqp_tests::peer::Greeting;
use amqp_tests::server::Server;
use amqp_tests::wire::Event;
use tokio::io::DuplexStream;
use tokio::sync::mpsc;

use crate::support::*;

pub(crate) const RPC_DEADLINE: Duration = Duration::from_secs(5);

/// Servers at the other ends of the client's connections.
pub(crate) struct Servers(pub(crate) mpsc::UnboundedReceiver<Peer<DuplexStream>>);

impl Servers {
    /// The next connection, after its handshake.
    pub(crate) async fn accept(&mut self) -> Peer<DuplexStream> {
        self.accept_as(Greeting::default()).await
    }

    pub(crate) async fn accept_as(&mut self, greeting: Greeting) -> Peer<DuplexStream> {
        let mut peer = soon("a connection", self.0.recv()).await.unwrap();
        peer.handshake(greeting).await;
        peer
    }

    /// Hangs up on the next connection.
    pub(crate) async fn refuse(&mut self) {
        soon("a connection", self.0.recv()).await.unwrap();
    }
}

pub(crate) fn scripted() -> (ClientOptions, Servers) {
    let (peers, servers) = mpsc::unbounded_channel();
    let connect = ConnectOptions::new()
        .rpc_deadline(RPC_DEADLINE)
        .close_deadline(Duration::from_secs(5));
    let options = quick(connect).open_with(move |options| {
        let (peer, stream) = Peer::in_memory(64 * 1024);
        let sent = peers.send(peer);
        async move {
            sent.map_err(|_| Error::other("the test is over"))?;
            Connection::open_over(stream, options).await
        }
    });
    (options, Servers(servers))
}

pub(crate) async fn connected() -> (Client, Peer<DuplexStream>, Servers) {
    let (options, mut servers) = scripted();
    let (client, peer) = tokio::join!(connect(options), servers.accept());
    (client, peer, servers)
}

pub(crate) fn greeting_of_rabbitmq(version: &'static str) -> Greeting {
    Greeting {
        server_properties: table! { "product" => "RabbitMQ", "version" => version },
        ..Greeting::default()
    }
}

/// A client whose server calls itself this version of RabbitMQ.
pub(crate) async fn rabbitmq(version: &'static str) -> (Client, Server) {
    let greeting = greeting_of_rabbitmq(version);
    let (options, mut servers) = scripted();
    let (client, peer) = tokio::join!(connect(options), servers.accept_as(greeting));
    (client, Server::new(peer))
}

/// Accepts the next consumer. Returns its channel.
pub(crate) async fn accept_consumer(peer: &mut Peer<DuplexStream>) -> u16 {
    let next = next_method::<basic::Consume>(peer).await;
    let (channel, consume) = next.expect("a consumer");
    let consumer_tag = consume.consumer_tag;
    peer.send(channel, basic::ConsumeOk { consumer_tag }).await;
    channel
}

pub(crate) fn consume_ok(tag: &'static str) -> basic::ConsumeOk<'static> {
    basic::ConsumeOk {
        consumer_tag: tag.try_into().unwrap(),
    }
}

/// The next method of this type, with its channel. `None` if there is none for a minute. Answers what comes before it.
pub(crate) async fn next_method<M: OwnedMethod>(peer: &mut Peer<DuplexStream>) -> Option<(u16, M)> {
    loop {
        let frame = match peer.next().await {
            Event::Frame(frame) => frame,
            Event::Silence(_) => return None,
            event => panic!("{event}"),
        };
        let channel = frame.channel;
        if let Some(method) = frame.method().and_then(|method| M::try_from(method).ok()) {
            return Some((channel, method));
        }
        match frame.method() {
            Some(
                method @ (Method::ChannelOpen(_)
                | Method::ChannelClose(_)
                | Method::ChannelCloseOk(_)
                | Method::BasicQos(_)
                | Method::BasicCancel(_)),
            ) => _ = peer.answer(channel, &method).await,
            _ => panic!("{frame:?}"),
        }
    }
}

pub(crate) async fn next_declare(
    peer: &mut Peer<DuplexStream>,
) -> Option<(u16, queue::Declare<'static>)> {
    next_method(peer).await
}

/// Answers the next queue.declare. Returns the name of the queue.
pub(crate) async fn accept_declare(peer: &mut Peer<DuplexStream>) -> ShortStr<'static> {
    let (channel, declare) = next_declare(peer).await.expect("a declare");
    let queue = declare.queue.clone();
    let ok = queue::DeclareOk {
        queue: declare.queue,
        ..Default::default()
    };
    peer.send(channel, ok).await;
    queue
}

pub(crate) async fn ready(client: &Client) {
    let mut state = client.state();
    let ready = state.wait_for(|state| state.is_ready());
    soon("the client", ready).await.unwrap();
}

/// Accepts the channel of a requester, and its consumer for the replies.
pub(crate) async fn accept_requester(peer: &mut Peer<DuplexStream>) -> u16 {
    let next = next_method::<confirm::Select>(peer).await;
    let (channel, _) = next.expect("a channel");
    peer.send(channel, confirm::SelectOk {}).await;
    assert_eq!(accept_consumer(peer).await, channel);
    channel
}
