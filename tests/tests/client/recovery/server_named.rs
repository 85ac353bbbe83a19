//! Queues that the server names. The program knows them by a local name.

use amqp_client::Message;
use amqp_client::client::{Settled, TopologyError};
use amqp_client::codec::{ReplyCode, ShortStr, basic, queue, short};
use amqp_client::error::ErrorKind;
use amqp_tests::Peer;
use tokio::io::DuplexStream;

use super::*;
use crate::fixtures::scripted_server::{accept_consumer, connected, next_declare, next_method};

#[tokio::test]
async fn a_server_named_queue_has_its_new_name_everywhere() {
    let (broker, client) = stage().await;
    let topology = Topology::new()
        .exchange(ExchangeDeclare::new("news", ExchangeKind::Fanout))
        .server_named_queue("mine", QueueDeclare::new("").exclusive())
        .binding(Binding::queue("mine").to("news"));
    client.declare(topology).await.unwrap();
    let mut subscription = consume(&client, "mine").await;
    let old = client.queue_name("mine").unwrap();
    reconnected(&client, || cut(&broker)).await;
    let new = client.queue_name("mine").unwrap();
    assert_ne!(old, new);
    let request = Message::new("tea").reply_to("mine");
    client
        .publisher()
        .publish("news", "", request)
        .await
        .unwrap();
    let delivery = next(&mut subscription).await;
    assert_eq!(delivery.properties().reply_to, Some(new));
}

/// The caller's `mine` is another queue than the local name of the worker's client.
#[tokio::test]
async fn a_failed_message_keeps_its_reply_address_through_retry_and_replay() {
    let (broker, client) = stage().await;
    let own = Topology::new().server_named_queue("mine", QueueDeclare::new("").exclusive());
    client.declare(own).await.unwrap();
    let caller = connect(options(broker.address())).await.publisher();
    let request = Message::new("tea").reply_to("mine");
    caller.publish("", "work", request).await.unwrap();

    let worker = client.worker("work").retries(1, Duration::from_millis(1));
    let stop = async { drop(broker.queue("work.parked").wait_for(1).await.unwrap()) };
    worker.run(async |_| Err("down"), stop).await.unwrap();
    assert_eq!(client.replay_parked("work").await.unwrap(), 1);

    let replayed = client.get("work").await.unwrap().unwrap();
    assert_eq!(replayed.properties().reply_to, Some(short!("mine")));
}

#[tokio::test]
async fn a_server_named_queue_that_outlives_its_connection_keeps_its_name() {
    let (broker, client) = stage().await;
    // The name in the declaration is ignored.
    let topology = Topology::new().server_named_queue("mine", QueueDeclare::new("other"));
    client.declare(topology).await.unwrap();
    let name = client.queue_name("mine").unwrap();
    assert_ne!(name, "other");
    let mut subscription = consume(&client, "mine").await;
    reconnected(&client, || cut(&broker)).await;
    assert_eq!(client.queue_name("mine"), Some(name.clone()));
    broker.queue(&name.to_string_lossy()).put("tea");
    assert_eq!(next(&mut subscription).await.ack(), Settled::Sent);
    // The next broker does not have the queue.
    let address = stop(broker, &client).await;
    let broker = start(address).await;
    let ready = "the client to be ready";
    soon(ready, client.state().wait_for(|state| state.is_ready()))
        .await
        .unwrap();
    let new = client.queue_name("mine").unwrap();
    assert_ne!(new, name);
    broker.queue(&new.to_string_lossy()).put("tea");
    assert_eq!(next(&mut subscription).await.ack(), Settled::Sent);
}

#[tokio::test]
async fn a_local_name_that_is_too_long_is_an_error() {
    let (_broker, client) = stage().await;
    let queue = QueueDeclare::new("").exclusive();
    let topology = Topology::new().server_named_queue("x".repeat(256), queue);
    let Err(TopologyError::Parts(failures)) = client.declare(topology).await else {
        panic!("declared");
    };
    assert_eq!(failures[0].error.kind(), ErrorKind::Usage);
}

#[tokio::test]
async fn a_named_queue_replaces_a_server_named_queue() {
    let (broker, client) = stage().await;
    let first = Topology::new().server_named_queue("mine", QueueDeclare::new("").exclusive());
    client.declare(first).await.unwrap();
    let second = Topology::new().queue(QueueDeclare::new("mine"));
    client.declare(second).await.unwrap();
    let _subscription = consume(&client, "mine").await;
    assert_eq!(broker.queue("mine").consumers(), 1);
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
async fn a_server_named_queue_that_was_refused_is_not_bound() {
    let (client, mut peer, _servers) = connected().await;
    let server = async {
        refuse_declare(&mut peer).await;
        assert_eq!(next_method::<queue::Bind>(&mut peer).await, None);
    };
    let (result, ()) = tokio::join!(client.declare(bound_server_named_queue()), server);
    assert!(matches!(result, Err(TopologyError::Parts(parts)) if parts.len() == 2));
}

#[tokio::test(start_paused = true)]
async fn bindings_and_consumers_wait_until_a_server_named_queue_is_restored() {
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

/// RabbitMQ 4.3 takes a minute to say that the node of a queue was killed.
#[tokio::test(start_paused = true)]
async fn a_silent_auto_delete_queue_is_replaced_after_a_reconnect() {
    let (client, mut peer, mut servers) = connected().await;
    let accept = async |peer: &mut Peer<DuplexStream>, queue: ShortStr<'static>| {
        let (channel, declare) = next_declare(peer).await.unwrap();
        assert_eq!(declare.queue, "");
        let ok = queue::DeclareOk {
            queue,
            ..Default::default()
        };
        peer.send(channel, ok).await;
    };
    let topology = Topology::new().server_named_queue("mine", QueueDeclare::new("").auto_delete());
    let (declared, ()) = tokio::join!(
        client.declare(topology),
        accept(&mut peer, short!("amq.gen-1"))
    );
    declared.unwrap();
    let (_subscription, _) = tokio::join!(consume(&client, "mine"), accept_consumer(&mut peer));
    drop(peer);
    let mut peer = servers.accept().await;
    assert_eq!(next_declare(&mut peer).await.unwrap().1.queue, "amq.gen-1");
    accept(&mut peer, short!("amq.gen-2")).await;
    let (_, consume) = next_method::<basic::Consume>(&mut peer).await.unwrap();
    assert_eq!(consume.queue, "amq.gen-2");
}
