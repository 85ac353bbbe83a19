//! How a subscription resumes after it has lost its consumer, its channel or its connection.

use amqp_client::client::{Item, Settled, Verdict};
use amqp_client::codec::{Method, MethodId, ReplyCode, basic, channel, connection, short};
use amqp_client::{Consume, QueueType, StreamOffset, table};
use amqp_tests::Peer;
use amqp_tests::peer::Greeting;
use amqp_tests::wire::Event;
use tokio::io::DuplexStream;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use super::*;
use crate::fixtures::scripted_server::{
    RPC_DEADLINE, Servers, accept_consumer, accept_declare, connected, consume_ok,
    greeting_of_rabbitmq, next_method, scripted,
};

#[tokio::test]
async fn a_consumer_resumes_or_its_stream_ends_with_an_error() {
    let broker = restartable().await;
    broker.queue("work").declare();
    let options = options(broker.address()).give_up_consuming(Duration::ZERO);
    let client = connect(options).await;
    let mut subscription = consume(&client, "work").await;
    for _ in 0..3 {
        cut(&broker);
        broker.queue("work").put("tea");
        assert_eq!(next(&mut subscription).await.ack(), Settled::Sent);
    }
    // The next broker does not have the queue.
    let address = stop(broker, &client).await;
    let _broker = start(address).await;
    assert!(soon("the end", subscription.next()).await.is_none());
    let error = subscription.error().expect("a reason");
    assert_eq!(error.closed().unwrap().code, ReplyCode::NOT_FOUND);
}

#[tokio::test]
async fn the_prefetch_limit_holds_from_the_first_delivery_on() {
    let (broker, client) = stage().await;
    let consume = client.consume(Consume::new("work").prefetch(2));
    let mut subscription = consume.await.unwrap();
    for _ in 0..10 {
        broker.queue("work").put("tea");
    }
    reconnected(&client, || cut(&broker)).await;
    let (_one, _two) = (next(&mut subscription).await, next(&mut subscription).await);
    assert_eq!(broker.queue("work").unacked(), 2);
}

#[tokio::test]
async fn acks_of_the_old_connection_are_not_sent_on_the_new_one() {
    let (broker, client) = stage().await;
    broker.queue("work").put("tea");
    let mut subscription = consume(&client, "work").await;
    let old = next(&mut subscription).await;
    cut(&broker);
    let new = next(&mut subscription).await;
    // Both deliveries have the tag 1.
    assert_eq!(old.tag().number(), new.tag().number());
    assert_eq!(old.ack(), Settled::ComesAgain);
    client
        .publisher()
        .publish("", "work", message("coffee"))
        .await
        .unwrap();
    assert_eq!(broker.queue("work").unacked(), 2);
}

#[tokio::test]
async fn a_consumer_cancelled_by_the_server_starts_again_when_its_queue_is_back() {
    let (broker, client) = stage().await;
    let topology = || Topology::new().queue(QueueDeclare::new("moved").durable());
    client.declare(topology()).await.unwrap();
    let mut subscription = consume(&client, "moved").await;
    client.delete(topology()).await.unwrap();
    client.declare(topology()).await.unwrap();
    broker.queue("moved").put("tea");
    assert_eq!(next(&mut subscription).await.ack(), Settled::Sent);
}

#[tokio::test]
async fn a_queue_that_its_consumer_misses_is_declared_again() {
    let (broker, client) = stage().await;
    let topology = Topology::new()
        .exchange(ExchangeDeclare::new("news", ExchangeKind::Fanout))
        .queue(QueueDeclare::new("mine").auto_delete())
        .binding(Binding::queue("mine").to("news"));
    client.declare(topology).await.unwrap();
    let mut subscription = consume(&client, "mine").await;
    for _ in 0..2 {
        assert!(broker.queue("mine").delete());
        let item = soon("the cancel", subscription.next_item()).await;
        assert!(matches!(item, Some(Item::Interrupted(_))), "{item:?}");
        until("the consumer", || broker.queue("mine").consumers() == 1).await;
        until("the binding", || client.health().is_ready()).await;
        let publisher = client.publisher();
        publisher.publish("news", "", message("tea")).await.unwrap();
        assert_eq!(next(&mut subscription).await.ack(), Settled::Sent);
    }
}

#[tokio::test(start_paused = true)]
async fn a_consume_ok_after_its_deadline_is_cancelled() {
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
async fn tag_arguments_and_prefetch_of_a_consumer_are_kept() {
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
async fn a_consumer_whose_channel_always_closes_starts_less_and_less_often() {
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

/// A client whose next consumer of `work` starts on the spare connection. The main one is returned.
async fn with_silent_queue(declare: QueueDeclare) -> (Client, Peer<DuplexStream>, Servers) {
    let (client, mut main, servers) = connected().await;
    let declaring = client.declare(Topology::new().queue(declare));
    tokio::join!(declaring, accept_declare(&mut main))
        .0
        .unwrap();
    let unanswered = next_method::<basic::Consume>(&mut main);
    let (consumed, _) = tokio::join!(client.consume(Consume::new("work")), unanswered);
    consumed.unwrap_err();
    (client, main, servers)
}

#[tokio::test(start_paused = true)]
async fn a_consumer_of_an_exclusive_queue_returns_to_the_main_connection_at_once() {
    let declare = QueueDeclare::new("work").exclusive();
    let (client, mut main, mut servers) = with_silent_queue(declare).await;
    let server = async {
        let mut spare = servers.accept().await;
        let (channel, _) = next_method::<basic::Consume>(&mut spare).await.unwrap();
        let refused_at = Instant::now();
        spare
            .close_channel(channel, ReplyCode::RESOURCE_LOCKED, "exclusive")
            .await;
        accept_consumer(&mut main).await;
        assert_eq!(refused_at.elapsed(), Duration::ZERO);
    };
    tokio::join!(consume(&client, "work"), server);
}

/// Only a quorum queue needs a pause between many acks and the close of their channel.
#[tokio::test(start_paused = true)]
async fn the_spare_connection_knows_the_type_of_a_queue_that_the_main_one_has_declared() {
    let declare = QueueDeclare::new("work").queue_type(QueueType::Classic);
    let (client, _main, mut servers) = with_silent_queue(declare.durable()).await;
    let server = async {
        let mut spare = servers.accept_as(greeting_of_rabbitmq("4.3.0")).await;
        (accept_consumer(&mut spare).await, spare)
    };
    let subscribing = client.consume(Consume::new("work").tag("reader"));
    let (subscription, (channel, mut spare)) = tokio::join!(subscribing, server);
    let mut subscription = subscription.unwrap();
    let mut held = Vec::new();
    for tag in 1..=20 {
        spare
            .send_deliver(channel, "reader", tag, &basic::Properties::EMPTY, b"tea")
            .await;
        held.push(next(&mut subscription).await);
    }
    drop(subscription);
    let consumer_tag = spare.expect::<basic::Cancel>(channel).await.consumer_tag;
    spare.send(channel, basic::CancelOk { consumer_tag }).await;

    let acked_at = Instant::now();
    for delivery in held {
        delivery.ack();
        spare.expect::<basic::Ack>(channel).await;
    }
    spare.accept_channel_close(channel).await;
    assert_eq!(acked_at.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_dropped_consume_brings_its_missing_queue_back_unless_that_is_auto_delete() {
    let queue = QueueDeclare::new("work").durable();
    for (queue, comes_back) in [(queue.clone(), true), (queue.auto_delete(), false)] {
        let (options, mut servers) = scripted();
        let greeting = greeting_of_rabbitmq("4.3.0");
        let (client, mut peer) = tokio::join!(connect(options), servers.accept_as(greeting));
        let declaring = client.declare(Topology::new().queue(queue));
        tokio::join!(declaring, accept_declare(&mut peer))
            .0
            .unwrap();
        let (channel, _) = tokio::select! {
            biased;
            _ = client.consume(Consume::new("work")) => panic!("the broker has not answered"),
            asked = next_method::<basic::Consume>(&mut peer) => asked.unwrap(),
        };
        sleep(Duration::from_millis(10)).await;

        let text = "NOT_FOUND - no queue 'work' in vhost '/'";
        peer.close_channel(channel, ReplyCode::NOT_FOUND, text)
            .await;
        let declared = timeout(Duration::from_secs(5), accept_declare(&mut peer)).await;
        assert_eq!(declared.is_ok(), comes_back);
    }
}

/// Each commit would fail without a wait, so on one thread the close would never reach its deadline.
#[tokio::test(start_paused = true)]
async fn a_delivery_whose_commit_fails_on_a_closing_connection_is_not_handed_out_again() {
    let (client, mut peer, _servers) = connected().await;
    let server = async {
        peer.open_tx_channel().await;
        accept_consumer(&mut peer).await
    };
    let subscribing = client.consume_tx(Consume::new("work").tag("relay"));
    let (subscription, channel) = tokio::join!(subscribing, server);
    let mut subscription = subscription.unwrap();
    peer.send_deliver(channel, "relay", 1, &basic::Properties::EMPTY, b"tea")
        .await;
    let mut delivery = soon("a delivery", subscription.next()).await.unwrap();
    delivery.publish("", "results", message("tea")).unwrap();

    // The client closes a connection whose token has expired. The broker does not answer that.
    let server = async {
        let (channel, _) = next_method::<basic::Get>(&mut peer).await.unwrap();
        let text = "ACCESS_REFUSED - access to queue 'work' in vhost '/' refused for user 'guest', \
                    backend rabbit_auth_backend_oauth2 returned an error: Provided JWT token has \
                    expired at timestamp 1 (validated at 2)";
        peer.close_channel(channel, ReplyCode::ACCESS_REFUSED, text)
            .await;
        next_method::<connection::Close>(&mut peer).await.unwrap();
    };
    tokio::select! {
        biased;
        () = server => {}
        _ = client.get("work") => panic!("the get ends before the close begins"),
    }

    delivery.commit(Verdict::Ack).await.unwrap_err();
    let again = timeout(Duration::from_secs(1), subscription.next()).await;
    assert!(again.is_err(), "{again:?}");
}

/// The close of a connection would count against the delivery limit of its unread messages.
#[tokio::test(start_paused = true)]
async fn a_consumer_on_the_spare_connection_ends_before_that_follows_the_main_one() {
    let (client, mut peer, mut servers) = connected().await;
    let subscribing = client.consume(Consume::new("work").tag("reader"));
    let (_subscription, _) = tokio::join!(subscribing, accept_consumer(&mut peer));
    drop(peer);
    let mut main = servers.accept().await;
    let _unanswered = next_method::<basic::Consume>(&mut main).await.unwrap();
    let mut spare = servers.accept().await;
    let channel = accept_consumer(&mut spare).await;
    let properties = basic::Properties::default();
    spare
        .send_deliver(channel, "reader", 1, &properties, b"tea")
        .await;
    until("the consumer", || client.health().is_ready()).await;

    drop(main);
    let (_, cancel) = next_method::<basic::Cancel>(&mut spare).await.unwrap();
    let consumer_tag = cancel.consumer_tag;
    spare.send(channel, basic::CancelOk { consumer_tag }).await;
    let (_, nack) = next_method::<basic::Nack>(&mut spare).await.unwrap();
    assert!(nack.requeue);
    spare
        .reply::<channel::Flow>(
            channel,
            channel::FlowOk {
                active: true,
                undefined_bits: 0,
            },
        )
        .await;
    next_method::<connection::Close>(&mut spare).await.unwrap();
}

/// As a classic queue on a killed node does. No broker forces these pauses. They are a known fault,
/// and this test expects the present result.
#[tokio::test(start_paused = true)]
async fn a_consumer_that_never_gets_an_answer_pauses_for_up_to_40_seconds() {
    let (options, mut servers) = scripted();
    let options = options.give_up_consuming(Duration::MAX);
    let (client, mut peer) = tokio::join!(connect(options), servers.accept());
    let (_subscription, _) = tokio::join!(consume(&client, "work"), accept_consumer(&mut peer));
    drop(peer);

    let (sender, mut attempts) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        while let Some(peer) = servers.0.recv().await {
            tokio::spawn(ignore_consumers(peer, sender.clone()));
        }
    });
    let mut last = soon("an attempt", attempts.recv()).await.unwrap();
    let mut longest = Duration::ZERO;
    for _ in 0..300 {
        let attempt = soon("an attempt", attempts.recv()).await.unwrap();
        longest = longest.max(attempt - last - RPC_DEADLINE);
        last = attempt;
    }
    // The pauses are random, and about one in six is longer than 30 seconds.
    assert!((30..=40).contains(&longest.as_secs()), "{longest:?}");
}

/// Answers everything but basic.consume, and reports the time of each.
async fn ignore_consumers(mut peer: Peer<DuplexStream>, attempts: mpsc::UnboundedSender<Instant>) {
    peer.handshake(Greeting::default()).await;
    loop {
        let frame = match peer.next().await {
            Event::Frame(frame) => frame,
            Event::Silence(_) => continue,
            _ => return,
        };
        match frame.method() {
            Some(Method::BasicConsume(_)) => attempts.send(Instant::now()).unwrap(),
            Some(method) => _ = peer.answer(frame.channel, &method).await,
            None => {}
        }
    }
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
