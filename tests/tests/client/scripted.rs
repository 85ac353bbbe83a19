//! Rules of recovery that need a server that answers when the test says so, in virtual time.

use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use amqp_client::client::{Client, ClientOptions, FailureReason, RequestFailure, TopologyError};
use amqp_client::codec::{
    Method, MethodId, OwnedMethod, ReplyCode, ShortStr, basic, channel, confirm, connection, queue,
    short,
};
use amqp_client::error::{Error, Operation};
use amqp_client::{
    Binding, ConnectOptions, Connection, Consume, QueueDeclare, StreamOffset, Topology, table,
};
use amqp_tests::Peer;
use amqp_tests::peer::Greeting;
use amqp_tests::wire::Event;
use futures_util::future::join_all;
use tokio::io::DuplexStream;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::support::*;

const RPC_DEADLINE: Duration = Duration::from_secs(5);

/// Servers at the other ends of the client's connections.
pub(crate) struct Servers(mpsc::UnboundedReceiver<Peer<DuplexStream>>);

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

/// Accepts the next consumer. Returns its channel.
async fn accept_consumer(peer: &mut Peer<DuplexStream>) -> u16 {
    let next = next_method::<basic::Consume>(peer).await;
    let (channel, consume) = next.expect("a consumer");
    let consumer_tag = consume.consumer_tag;
    peer.send(channel, basic::ConsumeOk { consumer_tag }).await;
    channel
}

fn consume_ok(tag: &'static str) -> basic::ConsumeOk<'static> {
    basic::ConsumeOk {
        consumer_tag: tag.try_into().unwrap(),
    }
}

/// The next method of this type, with its channel. `None` if there is none for a minute. Answers what comes before it.
async fn next_method<M: OwnedMethod>(peer: &mut Peer<DuplexStream>) -> Option<(u16, M)> {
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
            Some(Method::ChannelOpen(_)) => peer.send(channel, channel::OpenOk::default()).await,
            Some(Method::ChannelClose(_)) => peer.send(channel, channel::CloseOk {}).await,
            Some(Method::BasicQos(_)) => peer.send(channel, basic::QosOk {}).await,
            Some(Method::BasicCancel(cancel)) => {
                let consumer_tag = cancel.consumer_tag;
                peer.send(channel, basic::CancelOk { consumer_tag }).await;
            }
            Some(Method::ChannelCloseOk(_)) => {}
            _ => panic!("{frame:?}"),
        }
    }
}

async fn next_declare(peer: &mut Peer<DuplexStream>) -> Option<(u16, queue::Declare<'static>)> {
    next_method(peer).await
}

/// Answers the next queue.declare. Returns the name of the queue.
async fn accept_declare(peer: &mut Peer<DuplexStream>) -> ShortStr<'static> {
    let (channel, declare) = next_declare(peer).await.expect("a declare");
    let queue = declare.queue.clone();
    let ok = queue::DeclareOk {
        queue: declare.queue,
        ..Default::default()
    };
    peer.send(channel, ok).await;
    queue
}

async fn ready(client: &Client) {
    let mut state = client.state();
    let ready = state.wait_for(|state| state.is_ready());
    soon("the client", ready).await.unwrap();
}

fn queues(names: &[&'static str]) -> Topology {
    let queues = names.iter().map(|name| QueueDeclare::new(*name));
    queues.fold(Topology::new(), Topology::queue)
}

#[tokio::test(start_paused = true)]
async fn rule_02_a_consume_ok_after_its_deadline_is_cancelled() {
    let (client, mut peer, _servers) = connected().await;
    let server = async {
        let channel = peer.open_channel().await;
        peer.reply::<basic::Qos>(channel, basic::QosOk {}).await;
        let consume: basic::Consume = peer.expect(channel).await;
        (channel, consume.consumer_tag)
    };
    let (error, (channel, tag)) = tokio::join!(client.consume(Consume::new("work")), server);
    println!("{}", error.unwrap_err());
    let consumer_tag = tag.clone();
    peer.send(channel, basic::ConsumeOk { consumer_tag }).await;
    // Closing the channel cancels its consumers too.
    let event = peer.next_on(channel).await;
    let method = event.method().expect("a method").id();
    let cancels = [MethodId::BASIC_CANCEL, MethodId::CHANNEL_CLOSE];
    assert!(cancels.contains(&method), "{method}");
}

#[tokio::test(start_paused = true)]
async fn rule_04_a_declare_without_an_answer_does_not_stop_the_others() {
    let (client, mut peer, _servers) = connected().await;
    let server = async {
        let (_, declare) = next_declare(&mut peer).await.unwrap();
        assert_eq!(declare.queue, "stuck");
        [
            accept_declare(&mut peer).await,
            accept_declare(&mut peer).await,
        ]
    };
    let topology = queues(&["stuck", "second", "third"]);
    let (error, others) = tokio::join!(client.declare(topology), server);
    assert_eq!(others, ["second", "third"]);
    let Err(TopologyError::Parts(failures)) = error else {
        panic!("{error:?}");
    };
    assert_eq!(failures.len(), 1);
    assert_eq!(failures[0].what, "the queue 'stuck'");
    let operation = failures[0].error.operation();
    assert_eq!(operation, Some(Operation::Reply(MethodId::QUEUE_DECLARE)));
}

#[tokio::test(start_paused = true)]
async fn rule_04_queues_without_an_answer_delay_the_recovery_by_one_deadline_together() {
    let (client, mut peer, mut servers) = connected().await;
    let names = ["a", "b", "c", "d", "e", "f"];
    let accept = async |peer: &mut Peer<DuplexStream>| {
        let mut declared = Vec::new();
        for _ in names {
            declared.push(accept_declare(peer).await);
        }
        declared.sort();
        assert_eq!(declared, names);
    };
    let (declared, ()) = tokio::join!(client.declare(queues(&names)), accept(&mut peer));
    declared.unwrap();
    drop(peer);
    let mut peer = servers.accept().await;
    let began = Instant::now();
    for name in names {
        let (_, declare) = next_declare(&mut peer).await.unwrap();
        assert_eq!(declare.queue, name);
    }
    ready(&client).await;
    assert!(began.elapsed() < RPC_DEADLINE, "{:?}", began.elapsed());
    // The client tries them again later.
    assert_eq!(client.health().not_ready().len(), names.len());
    accept(&mut peer).await;
    until("the repair", || client.health().is_ready()).await;
}

/// A client whose queue `work` was refused after a reconnect, because it exists with other arguments.
async fn refused() -> (Client, Peer<DuplexStream>) {
    let (client, mut peer, mut servers) = connected().await;
    let declare = client.declare(queues(&["work"]));
    tokio::join!(declare, accept_declare(&mut peer)).0.unwrap();
    drop(peer);
    let mut peer = servers.accept().await;
    let (channel, _) = next_declare(&mut peer).await.unwrap();
    peer.close_channel(channel, ReplyCode::PRECONDITION_FAILED, "other arguments")
        .await;
    ready(&client).await;
    assert!(!client.health().is_ready());
    (client, peer)
}

#[tokio::test(start_paused = true)]
async fn a_queue_that_was_declared_anew_is_not_repaired() {
    let (client, mut peer) = refused().await;
    let corrected = Topology::new().queue(QueueDeclare::new("work").durable());
    let declare = client.declare(corrected);
    tokio::join!(declare, accept_declare(&mut peer)).0.unwrap();
    assert!(client.health().is_ready());
    assert_eq!(next_declare(&mut peer).await, None);
    assert!(client.health().is_ready());
}

#[tokio::test(start_paused = true)]
async fn the_repair_goes_on_after_a_channel_could_not_be_opened() {
    let (client, mut peer) = refused().await;
    let _unanswered = next_method::<channel::Open>(&mut peer).await;
    assert_eq!(accept_declare(&mut peer).await, "work");
    until("the repair", || client.health().is_ready()).await;
}

#[tokio::test(start_paused = true)]
async fn rule_08_a_queue_whose_last_subscription_ends_during_the_recovery_is_forgotten() {
    let (client, mut peer, mut servers) = connected().await;
    let topology = Topology::new().queue(QueueDeclare::new("used").auto_delete());
    let declare = client.declare(topology);
    tokio::join!(declare, accept_declare(&mut peer)).0.unwrap();
    let (subscription, _) = tokio::join!(
        client.consume(Consume::new("used")),
        accept_consumer(&mut peer)
    );
    drop(peer);
    let mut peer = servers.accept().await;
    let (channel, declare) = next_declare(&mut peer).await.unwrap();
    drop(subscription.unwrap());
    let queue = declare.queue;
    let ok = queue::DeclareOk {
        queue,
        ..Default::default()
    };
    peer.send(channel, ok).await;
    ready(&client).await;
    drop(peer);
    assert_eq!(next_declare(&mut servers.accept().await).await, None);
}

#[tokio::test(start_paused = true)]
async fn rule_08_a_queue_is_kept_if_the_next_subscription_starts_before_the_last_one_ends() {
    let (client, mut peer, mut servers) = connected().await;
    let topology = Topology::new().queue(QueueDeclare::new("used").auto_delete());
    let declare = client.declare(topology);
    tokio::join!(declare, accept_declare(&mut peer)).0.unwrap();
    let consume = || client.consume(Consume::new("used"));
    let (first, _) = tokio::join!(consume(), accept_consumer(&mut peer));
    let server = async {
        let next = next_method::<basic::Consume>(&mut peer).await;
        let (channel, consume) = next.unwrap();
        drop(first.unwrap());
        let consumer_tag = consume.consumer_tag;
        peer.send(channel, basic::ConsumeOk { consumer_tag }).await;
    };
    let (second, ()) = tokio::join!(consume(), server);
    let _second = second.unwrap();
    drop(peer);
    let mut peer = servers.accept().await;
    assert_eq!(accept_declare(&mut peer).await, "used");
}

#[tokio::test(start_paused = true)]
async fn rule_10_an_exclusive_queue_that_is_still_held_is_tried_again() {
    let (client, mut peer, mut servers) = connected().await;
    let topology = Topology::new().queue(QueueDeclare::new("mine").exclusive());
    let accept = async |peer: &mut Peer<DuplexStream>| {
        let channel = peer.open_channel().await;
        peer.accept_queue(channel).await;
    };
    let (declared, ()) = tokio::join!(client.declare(topology), accept(&mut peer));
    declared.unwrap();
    drop(peer);
    let mut peer = servers.accept().await;
    // The broker has not noticed yet that the old connection is dead.
    for _ in 0..3 {
        let channel = peer.open_channel().await;
        let _: queue::Declare = peer.expect(channel).await;
        peer.close_channel(channel, ReplyCode::RESOURCE_LOCKED, "exclusive")
            .await;
        let _: channel::CloseOk = peer.expect(channel).await;
    }
    assert!(!client.state().borrow().is_ready());
    accept(&mut peer).await;
    let mut state = client.state();
    soon("the client", state.wait_for(|state| state.is_ready()))
        .await
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn rule_10_an_exclusive_queue_of_a_program_that_has_crashed_is_tried_again() {
    let (client, mut peer, _servers) = connected().await;
    let topology = Topology::new().queue(QueueDeclare::new("mine").exclusive());
    let server = async {
        let (channel, _) = next_declare(&mut peer).await.unwrap();
        peer.close_channel(channel, ReplyCode::RESOURCE_LOCKED, "exclusive")
            .await;
        accept_declare(&mut peer).await;
    };
    tokio::join!(client.declare(topology), server).0.unwrap();
}

#[tokio::test(start_paused = true)]
async fn rule_12_tag_arguments_and_prefetch_of_a_consumer_are_kept() {
    let (client, mut peer, mut servers) = connected().await;
    let consume = Consume::new("work").priority(7).prefetch(3).exclusive();
    let accept = async |peer: &mut Peer<DuplexStream>| {
        let channel = peer.open_channel().await;
        let qos = peer.reply::<basic::Qos>(channel, basic::QosOk {}).await;
        let consume: basic::Consume = peer.expect(channel).await;
        let consumer_tag = consume.consumer_tag.clone();
        peer.send(channel, basic::ConsumeOk { consumer_tag }).await;
        (qos, consume)
    };
    let (subscription, first) = tokio::join!(client.consume(consume), accept(&mut peer));
    let subscription = subscription.unwrap();
    assert_eq!(first.1.consumer_tag, *subscription.tag());
    assert_eq!(first.0.prefetch_count, 3);
    drop(peer);
    let mut peer = servers.accept().await;
    let second = accept(&mut peer).await;
    assert_eq!(first, second);
}

/// Each start takes messages from their queue and puts them back. Quorum queues drop a message after 20 deliveries.
#[tokio::test(start_paused = true)]
async fn rule_14_a_consumer_whose_channel_always_closes_starts_less_and_less_often() {
    let (client, mut peer, _servers) = connected().await;
    let consume = client.consume(Consume::new("work"));
    let (subscription, mut channel) = tokio::join!(consume, accept_consumer(&mut peer));
    let mut subscription = subscription.unwrap();
    let _reader = tokio::spawn(async move { subscription.next().await.is_none() });
    let began = Instant::now();
    for _ in 0..20 {
        peer.close_channel(channel, ReplyCode::INTERNAL_ERROR, "again")
            .await;
        channel = accept_consumer(&mut peer).await;
    }
    // The delays are random. Their sum is 70 seconds on average.
    let took = began.elapsed();
    assert!(took > Duration::from_secs(10), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn rule_17_no_request_is_published_before_the_reply_consumer_is_back() {
    let (client, mut peer, mut servers) = connected().await;
    let consume = client.consume(Consume::new("replies").no_ack().tag("replies"));
    let accept = async {
        let channel = peer.open_channel().await;
        peer.accept_consumer(channel, consume_ok("replies")).await;
    };
    let (subscription, ()) = tokio::join!(consume, accept);
    let _subscription = subscription.unwrap();
    drop(peer);
    let mut peer = servers.accept().await;
    let publisher = client.publisher();
    let answered = Arc::new(Mutex::new(false));
    let request = async {
        let published = publisher.publish("", "requests", message("tea")).await;
        published.unwrap();
    };
    let server = async {
        let channel = peer.open_channel().await;
        let _: basic::Consume = peer.expect(channel).await;
        // A request would come now.
        peer.expect_silence(Duration::from_secs(3)).await;
        *answered.lock().unwrap() = true;
        peer.send(channel, consume_ok("replies")).await;
        let channel = peer.open_confirm_channel().await;
        let request = peer.expect_publish().await;
        assert_eq!(request.method.routing_key, short!("requests"));
        peer.send_ack(channel, 1, false).await;
    };
    soon("the request", async { tokio::join!(request, server) }).await;
}

/// Without heartbeats nothing else would tell.
#[tokio::test(start_paused = true)]
async fn a_server_that_does_not_answer_during_recovery_is_given_up() {
    let (client, mut peer, mut servers) = connected().await;
    let topology = Topology::new().queue(QueueDeclare::new("work"));
    let accept = async |peer: &mut Peer<DuplexStream>| {
        let channel = peer.open_channel().await;
        peer.accept_queue(channel).await;
    };
    let (declared, ()) = tokio::join!(client.declare(topology), accept(&mut peer));
    declared.unwrap();
    drop(peer);
    let _silent = servers.accept().await;
    let mut peer = servers.accept().await;
    accept(&mut peer).await;
    soon(
        "the client",
        client.state().wait_for(|state| state.is_ready()),
    )
    .await
    .unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_attempt_to_connect_that_never_ends_is_given_up() {
    let (peers, servers) = mpsc::unbounded_channel();
    let attempts = AtomicUsize::new(0);
    let connect_options = ConnectOptions::new().connect_deadline(Duration::from_secs(5));
    let options = quick(connect_options).open_with(move |options| {
        let hangs = attempts.fetch_add(1, Ordering::Relaxed) == 1;
        let peers = peers.clone();
        async move {
            if hangs {
                std::future::pending::<()>().await;
            }
            let (peer, stream) = Peer::in_memory(64 * 1024);
            peers
                .send(peer)
                .map_err(|_| Error::other("the test is over"))?;
            Connection::open_over(stream, options).await
        }
    });
    let mut servers = Servers(servers);
    let (client, peer) = tokio::join!(connect(options), servers.accept());
    drop(peer);
    let _peer = servers.accept().await;
    ready(&client).await;
}

#[tokio::test(start_paused = true)]
async fn a_subscription_goes_on_after_the_broker_did_not_answer() {
    let (options, mut servers) = scripted();
    let options = options.give_up_consuming(Duration::ZERO);
    let (client, mut peer) = tokio::join!(connect(options), servers.accept());
    let consume = client.consume(Consume::new("work"));
    let (subscription, _) = tokio::join!(consume, accept_consumer(&mut peer));
    let subscription = subscription.unwrap();
    drop(peer);
    let mut peer = servers.accept().await;
    let _unanswered = next_method::<basic::Consume>(&mut peer).await.unwrap();
    let reason = short!("low on memory");
    peer.send(0, connection::Blocked { reason }).await;
    accept_consumer(&mut peer).await;
    peer.send(0, connection::Unblocked {}).await;
    until("the consumer", || client.health().is_ready()).await;
    assert!(subscription.error().is_none());
}

/// As a quorum queue without a majority does.
#[tokio::test(start_paused = true)]
async fn a_consumer_that_gets_no_answer_moves_to_the_spare_connection() {
    let (client, mut peer, mut servers) = connected().await;
    let (_subscription, _) = tokio::join!(consume(&client, "work"), accept_consumer(&mut peer));
    drop(peer);
    let mut main = servers.accept().await;
    let _unanswered = next_method::<basic::Consume>(&mut main).await.unwrap();
    let mut spare = servers.accept().await;
    accept_consumer(&mut spare).await;
    until("the consumer", || client.health().is_ready()).await;
}

/// The repair has the old arguments. The application's call must not end it, unless it succeeds.
#[tokio::test(start_paused = true)]
async fn a_queue_that_could_not_be_declared_anew_is_still_repaired() {
    let (client, mut peer) = refused().await;
    let server = async {
        let (channel, _) = next_declare(&mut peer).await.unwrap();
        peer.close_channel(channel, ReplyCode::PRECONDITION_FAILED, "other arguments")
            .await;
    };
    let (error, ()) = tokio::join!(client.declare(queues(&["work"])), server);
    error.unwrap_err();
    assert!(!client.health().is_ready());
    assert_eq!(accept_declare(&mut peer).await, "work");
    until("the repair", || client.health().is_ready()).await;
}

#[tokio::test(start_paused = true)]
async fn a_queue_is_not_deleted_while_the_repair_declares_it() {
    let (client, mut peer) = refused().await;
    let (repair, declare) = next_declare(&mut peer).await.unwrap();
    let server = async {
        // The broker could handle the two methods in any order.
        peer.expect_silence(Duration::from_secs(1)).await;
        let queue = declare.queue;
        let ok = queue::DeclareOk {
            queue,
            ..Default::default()
        };
        peer.send(repair, ok).await;
        peer.reply::<queue::Delete>(repair, queue::DeleteOk::default())
            .await;
    };
    let (deleted, ()) = tokio::join!(client.delete(queues(&["work"])), server);
    deleted.unwrap();
    assert!(client.health().is_ready());
    assert_eq!(next_declare(&mut peer).await, None);
}

/// Accepts the channel of a requester, and its consumer for the replies.
pub(crate) async fn accept_requester(peer: &mut Peer<DuplexStream>) -> u16 {
    let next = next_method::<confirm::Select>(peer).await;
    let (channel, _) = next.expect("a channel");
    peer.send(channel, confirm::SelectOk {}).await;
    assert_eq!(accept_consumer(peer).await, channel);
    channel
}

#[tokio::test(start_paused = true)]
async fn a_request_whose_channel_ends_after_the_ack_has_no_reply() {
    let (client, mut peer, _servers) = connected().await;
    let requester = client.requester();
    let mut request = pin!(requester.request("square", message("2")));
    let server = async {
        let channel = accept_requester(&mut peer).await;
        peer.expect_publish().await;
        channel
    };
    let channel = tokio::select! {
        reply = &mut request => panic!("{reply:?}"),
        channel = server => channel,
    };
    // Now nothing polls the request until all has come.
    peer.send_ack(channel, 1, false).await;
    peer.close_channel(channel, ReplyCode::INTERNAL_ERROR, "sorry")
        .await;
    let _: channel::CloseOk = peer.expect(channel).await;
    // Virtual time passes when all tasks wait.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let failure = request.await.unwrap_err();
    let RequestFailure::NoReply(Some(closed)) = &failure else {
        panic!("{failure:?}");
    };
    assert_eq!(closed.code, ReplyCode::INTERNAL_ERROR);
}

#[tokio::test(start_paused = true)]
async fn a_requester_replaces_a_channel_that_is_full_of_unconfirmed_requests() {
    let (client, mut peer, _servers) = connected().await;
    let requester = client.requester().deadline(Duration::from_secs(40));
    // The default limit of a channel.
    let requests = (0..1024).map(|_| requester.request("square", message("2")));
    let server = async {
        accept_requester(&mut peer).await;
        for _ in 0..1024 {
            peer.expect_publish().await;
        }
    };
    let (replies, ()) = tokio::join!(join_all(requests), server);
    assert!(replies.iter().all(Result::is_err));
    tokio::select! {
        reply = requester.request("square", message("2")) => panic!("{reply:?}"),
        _ = accept_requester(&mut peer) => {}
    }
}

/// The client keeps a limited number of events that it has not looked at.
#[tokio::test(start_paused = true)]
async fn the_blocked_time_ends_even_if_its_event_is_lost() {
    let (client, mut peer, _servers) = connected().await;
    let plain = client.fire_and_forget();
    let publish = plain.publish("", "nowhere", message("tea").mandatory());
    let server = async {
        peer.open_channel().await;
        peer.expect_publish().await
    };
    let (sent, publish) = tokio::join!(publish, server);
    sent.unwrap();
    let reason = short!("low on memory");
    peer.send(0, connection::Blocked { reason }).await;
    until("blocked time", || client.metrics().blocked > Duration::ZERO).await;
    peer.send(0, connection::Unblocked {}).await;
    let returns = async {
        for _ in 0..300 {
            let code = ReplyCode::NO_ROUTE;
            peer.send_return(&publish, code, "NO_ROUTE").await;
        }
    };
    // The client reads them together.
    tokio::task::unconstrained(returns).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let blocked = client.metrics().blocked;
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(client.metrics().blocked, blocked);
}

/// Some queues may have a nacked message, and `NotSent` says that no queue has it.
#[tokio::test(start_paused = true)]
async fn a_nacked_publish_that_cannot_be_repeated_is_rejected() {
    let (client, mut peer, _servers) = connected().await;
    let server = async move {
        let channel = peer.open_confirm_channel().await;
        peer.expect_publish().await;
        let reason = short!("low on memory");
        peer.send(0, connection::Blocked { reason }).await;
        let nack = basic::Nack {
            delivery_tag: 1,
            ..Default::default()
        };
        peer.send(channel, nack).await;
    };
    let publisher = client.publisher();
    let (result, ()) = tokio::join!(publisher.publish("", "work", message("tea")), server);
    let reason = result.unwrap_err().reason;
    assert!(matches!(reason, FailureReason::Rejected), "{reason}");
}

fn bound_server_named_queue() -> Topology {
    Topology::new()
        .server_named_queue("mine", QueueDeclare::new("").exclusive())
        .binding(Binding::queue("mine").to("news"))
}

async fn refuse_declare(peer: &mut Peer<DuplexStream>) {
    let (channel, _) = next_declare(peer).await.unwrap();
    peer.close_channel(channel, ReplyCode::PRECONDITION_FAILED, "too many queues")
        .await;
}

#[tokio::test(start_paused = true)]
async fn rule_07_a_server_named_queue_that_was_refused_is_not_bound() {
    let (client, mut peer, _servers) = connected().await;
    let server = async {
        refuse_declare(&mut peer).await;
        assert_eq!(next_method::<queue::Bind>(&mut peer).await, None);
    };
    let (result, ()) = tokio::join!(client.declare(bound_server_named_queue()), server);
    assert!(matches!(result, Err(TopologyError::Parts(parts)) if parts.len() == 2));
}

#[tokio::test(start_paused = true)]
async fn rule_07_bindings_and_consumers_wait_until_a_server_named_queue_is_restored() {
    let (client, mut peer, mut servers) = connected().await;
    let accept = async |peer: &mut Peer<DuplexStream>, name: ShortStr<'static>| {
        let (channel, _) = next_declare(peer).await.unwrap();
        let ok = queue::DeclareOk {
            queue: name.clone(),
            ..Default::default()
        };
        peer.send(channel, ok).await;
        let bind = peer.reply::<queue::Bind>(channel, queue::BindOk {}).await;
        assert_eq!(bind.queue, name);
    };
    let declare = client.declare(bound_server_named_queue());
    let (declared, ()) = tokio::join!(declare, accept(&mut peer, short!("amq.gen-1")));
    declared.unwrap();
    let (_subscription, _) = tokio::join!(consume(&client, "mine"), accept_consumer(&mut peer));
    drop(peer);
    let mut peer = servers.accept().await;
    // A bind or consume between these declarations fails the test.
    refuse_declare(&mut peer).await;
    refuse_declare(&mut peer).await;
    accept(&mut peer, short!("amq.gen-2")).await;
    let (_, consume) = next_method::<basic::Consume>(&mut peer).await.unwrap();
    assert_eq!(consume.queue, "amq.gen-2");
}

#[tokio::test(start_paused = true)]
async fn a_message_that_waits_for_its_reply_queue_holds_up_no_other() {
    let (client, mut peer, mut servers) = connected().await;
    let topology = Topology::new().server_named_queue("mine", QueueDeclare::new("").exclusive());
    let server = async {
        let (channel, _) = next_declare(&mut peer).await.unwrap();
        let queue = short!("amq.gen-1");
        peer.send(
            channel,
            queue::DeclareOk {
                queue,
                ..Default::default()
            },
        )
        .await;
    };
    tokio::join!(client.declare(topology), server).0.unwrap();
    drop(peer);
    let mut peer = servers.accept().await;
    refuse_declare(&mut peer).await;
    // The second attempt gets no answer, so the queue stays missing.
    next_declare(&mut peer).await.unwrap();
    let publisher = client.publisher().deadline(Duration::from_secs(1));
    let mut request = Box::pin(publisher.publish("", "work", message("").reply_to("mine")));
    assert!(futures_util::poll!(&mut request).is_pending());
    let server = async {
        let channel = peer.open_confirm_channel().await;
        assert_eq!(&peer.expect_publish().await.body[..], b"tea");
        peer.send_ack(channel, 1, false).await;
    };
    let (published, ()) = tokio::join!(publisher.publish("", "work", message("tea")), server);
    published.unwrap();
}

#[tokio::test(start_paused = true)]
async fn queues_without_an_answer_do_not_prevent_the_repair_of_a_later_queue() {
    let (client, mut peer, mut servers) = connected().await;
    let names = ["a", "b", "c", "slow"];
    let server = async {
        for _ in names {
            accept_declare(&mut peer).await;
        }
    };
    let (declared, ()) = tokio::join!(client.declare(queues(&names)), server);
    declared.unwrap();
    drop(peer);
    let mut peer = servers.accept().await;
    let mut next_slow = async || loop {
        let (channel, declare) = next_declare(&mut peer).await.unwrap();
        if declare.queue == "slow" {
            return (channel, declare);
        }
    };
    next_slow().await;
    let (channel, declare) = next_slow().await;
    tokio::time::sleep(RPC_DEADLINE / 2).await;
    let ok = queue::DeclareOk {
        queue: declare.queue,
        ..Default::default()
    };
    peer.send(channel, ok).await;
    until("the repair", || client.health().not_ready().len() == 3).await;
}

/// RabbitMQ refuses `no_ack` for a stream, but the protocol allows it.
#[tokio::test(start_paused = true)]
async fn a_stream_without_acks_resumes_after_its_last_delivery() {
    let (client, mut peer, mut servers) = connected().await;
    let consume = Consume::new("log")
        .tag("c")
        .no_ack()
        .stream_offset(StreamOffset::First);
    let send_from_7 = async |peer: &mut Peer<_>, channel| {
        peer.send(channel, consume_ok("c")).await;
        for (tag, offset) in [(1, 7), (2, 8)] {
            let properties = basic::Properties {
                headers: Some(table! { "x-stream-offset" => offset }.into()),
                ..basic::Properties::EMPTY
            };
            peer.send_deliver(channel, "c", tag, &properties, b"m")
                .await;
        }
    };
    let server = async {
        let (channel, _) = next_method::<basic::Consume>(&mut peer).await.unwrap();
        send_from_7(&mut peer, channel).await;
    };
    let (subscription, ()) = tokio::join!(client.consume(consume), server);
    let mut subscription = subscription.unwrap();
    let _delivery = soon("a delivery", subscription.next()).await.unwrap();

    drop(peer);
    let mut peer = servers.accept().await;
    let (channel, consume) = next_method::<basic::Consume>(&mut peer).await.unwrap();
    assert_eq!(consume.arguments.get_i64("x-stream-offset"), Some(7));
    // The new consumer will get offset 8, so the old consumer's copy must not be delivered.
    let next = tokio::time::timeout(Duration::from_secs(1), subscription.next());
    assert!(next.await.is_err());
    send_from_7(&mut peer, channel).await;
    let delivery = soon("a delivery", subscription.next()).await.unwrap();
    assert_eq!(
        delivery.header("x-stream-offset").unwrap().as_i64(),
        Some(8)
    );
}

#[tokio::test(start_paused = true)]
async fn a_consumer_that_makes_progress_is_restarted_without_a_growing_delay() {
    let (client, mut peer, _servers) = connected().await;
    tokio::spawn(async move {
        let mut subscription = client.consume(Consume::new("q").tag("c")).await.unwrap();
        while let Some(delivery) = subscription.next().await {
            delivery.ack();
        }
    });
    let began = tokio::time::Instant::now();
    for _ in 0..20 {
        let (channel, _) = next_method::<basic::Consume>(&mut peer).await.unwrap();
        peer.send(channel, consume_ok("c")).await;
        peer.send_deliver(channel, "c", 1, &basic::Properties::EMPTY, b"m")
            .await;
        peer.expect::<basic::Ack>(channel).await;
        peer.close_channel(channel, ReplyCode::PRECONDITION_FAILED, "timed out")
            .await;
        peer.expect::<channel::CloseOk>(channel).await;
    }
    assert!(began.elapsed() <= Duration::from_secs(2));
}
