//! What follows from each kind of error.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use amqp_client::Consume;
use amqp_client::client::{ClientEvent, NotReady, TopologyError};
use amqp_client::codec::{Method, MethodId, ReplyCode, channel, queue};
use amqp_tests::{Peer, Version};
use tokio::io::DuplexStream;

use super::*;
use crate::fixtures::scripted_server::{accept_declare, connected, next_declare};

on_each_version!(a_server_named_queue_that_is_down_is_not_replaced);

/// Closes the connection for each basic.consume on the queue `sick`, while the returned flag is set.
fn sicken(proxy: &Proxy) -> (Arc<AtomicBool>, Arc<AtomicUsize>) {
    let (is_sick, refusals) = (
        Arc::new(AtomicBool::new(true)),
        Arc::<AtomicUsize>::default(),
    );
    let returned = (is_sick.clone(), refusals.clone());
    proxy.close_if(move |method| match method {
        Method::BasicConsume(it) if it.queue == "sick" && is_sick.load(Ordering::SeqCst) => {
            refusals.fetch_add(1, Ordering::SeqCst);
            let text = "INTERNAL_ERROR - timed out consuming from quorum queue 'sick' in vhost '/'";
            Some((ReplyCode::INTERNAL_ERROR, text.into()))
        }
        _ => None,
    });
    returned
}

#[tokio::test]
async fn only_the_subscription_to_an_unavailable_queue_backs_off() {
    let (broker, proxy, client) = proxied(Duration::ZERO).await;
    broker.queue("sick").declare();
    let (mut sick, mut well) = (
        consume(&client, "sick").await,
        consume(&client, "work").await,
    );
    let (is_sick, refusals) = sicken(&proxy);
    cut(&broker);
    until("the first trial", || refusals.load(Ordering::SeqCst) >= 2).await;
    let publisher = client
        .publisher()
        .fail_while_disconnected()
        .report_unknown();
    let reconnects = client.metrics().reconnects;
    let mut state = client.state();
    soon("the client", state.wait_for(|it| it.is_ready()))
        .await
        .unwrap();
    while refusals.load(Ordering::SeqCst) < 3 {
        publisher.publish("", "work", message("tea")).await.unwrap();
        next(&mut well).await.ack();
    }
    assert!(client.metrics().reconnects <= reconnects + 1);
    let sick_name = "sick".try_into().unwrap();
    assert_eq!(client.health().not_ready(), [NotReady::Consumer(sick_name)]);
    is_sick.store(false, Ordering::SeqCst);
    broker.queue("sick").put("milk");
    assert_eq!(next(&mut sick).await.body(), b"milk");
    assert!(client.health().is_ready());
    client.close().await.unwrap();
    until("all connections to close", || broker.clients().is_empty()).await;
}

#[tokio::test]
async fn a_subscription_to_an_unavailable_queue_gives_up_in_time() {
    let (broker, proxy, _) = proxied(Duration::ZERO).await;
    broker.queue("sick").declare();
    let options = options(proxy.address()).give_up_consuming(Duration::from_millis(200));
    let client = connect(options).await;
    let mut sick = consume(&client, "sick").await;
    sicken(&proxy);
    cut(&broker);
    assert!(soon("the end", sick.next()).await.is_none());
    let code = sick.error().unwrap().closed().unwrap().code;
    assert_eq!(code, ReplyCode::INTERNAL_ERROR);
}

#[tokio::test]
async fn a_first_consumer_waits_for_its_queue_and_costs_one_connection() {
    let (broker, proxy, client) = proxied(Duration::ZERO).await;
    broker.queue("sick").declare();
    let (is_sick, refusals) = sicken(&proxy);
    let heal = async {
        until("three refusals", || refusals.load(Ordering::SeqCst) >= 3).await;
        is_sick.store(false, Ordering::SeqCst);
    };
    let (subscription, ()) = tokio::join!(client.consume(Consume::new("sick")), heal);
    subscription.unwrap();
    assert_eq!(client.metrics().reconnects, 1);
}

/// The broker's text does not say which of the bindings in flight has failed.
#[tokio::test]
async fn a_binding_that_costs_a_connection_is_found_and_retried() {
    for failures in [1, 3] {
        let (broker, proxy, client) = proxied(Duration::ZERO).await;
        client.declare(exchanges(50)).await.unwrap();
        let mut left = failures;
        proxy.close_if(move |method| match method {
            Method::QueueBind(bind) if bind.exchange == "x7" && left > 0 => {
                left -= 1;
                let text = "INTERNAL_ERROR - Could not add binding due to timeout";
                Some((ReplyCode::INTERNAL_ERROR, text.into()))
            }
            _ => None,
        });
        let broker = start(stop(broker, &client).await).await;
        broker.queue("work").declare();
        healthy(&client).await;
        let publisher = client.publisher();
        for exchange in (0..50).map(|number| format!("x{number}")) {
            publisher
                .publish(&exchange, "", message("tea"))
                .await
                .unwrap();
        }
        assert_eq!(client.metrics().reconnects, 1);
    }
}

/// No spare connection can bind an exclusive queue.
#[tokio::test]
async fn a_binding_of_an_exclusive_queue_is_retried_too() {
    let (broker, proxy, client) = proxied(Duration::ZERO).await;
    let topology = Topology::new()
        .exchange(fanout("news"))
        .server_named_queue("mine", QueueDeclare::new("").exclusive())
        .binding(Binding::queue("mine").to("news"));
    client.declare(topology).await.unwrap();
    let mut left = 2;
    proxy.close_if(move |method| {
        let fails = method.id() == MethodId::QUEUE_BIND && left > 0;
        left -= usize::from(fails);
        fails.then(|| (ReplyCode::INTERNAL_ERROR, "INTERNAL_ERROR".into()))
    });
    cut(&broker);
    until("the third attempt", || {
        proxy.count(MethodId::QUEUE_BIND_OK) == 2
    })
    .await;
    client
        .publisher()
        .publish("news", "", message("tea"))
        .await
        .unwrap();
}

#[tokio::test]
async fn a_declaration_outlasts_a_temporary_error() {
    let (broker, proxy, client) = proxied(Duration::ZERO).await;
    let mut left = 3;
    proxy.close_if(move |method| {
        let fails = method.id() == MethodId::QUEUE_DECLARE && left > 0;
        left -= usize::from(fails);
        let text =
            "INTERNAL_ERROR - Could not declare queue 'q': the metadata store operation timed out";
        fails.then(|| (ReplyCode::INTERNAL_ERROR, text.into()))
    });
    client.declare(durable("q")).await.unwrap();
    assert!(broker.queue("q").exists());
    assert_eq!(client.metrics().reconnects, 1);
}

#[tokio::test]
async fn a_refused_declaration_that_is_repeated_costs_one_connection() {
    let (_broker, proxy, client) = proxied(Duration::ZERO).await;
    proxy.close_if(|method| {
        let text = "COMMAND_INVALID - unknown exchange type 'fanout'";
        (method.id() == MethodId::EXCHANGE_DECLARE)
            .then(|| (ReplyCode::COMMAND_INVALID, text.into()))
    });
    for _ in 0..3 {
        client.declare(exchanges(1)).await.unwrap_err();
        healthy(&client).await;
    }
    assert_eq!(client.metrics().reconnects, 1);
}

async fn a_server_named_queue_that_is_down_is_not_replaced(version: Version) {
    let node = amqp_tests::Broker::shared(version).await;
    let proxy = Proxy::start(node.address()).await;
    let client = connect(options(proxy.address())).await;
    let topology = Topology::new().server_named_queue("mine", QueueDeclare::new("").durable());
    client.declare(topology).await.unwrap();
    let (name, publisher) = (client.queue_name("mine").unwrap(), client.publisher());
    for _ in 0..10 {
        publisher
            .publish("", name.clone(), message("tea"))
            .await
            .unwrap();
    }
    let set_state = |state: &str| {
        let update = format!(
            "rabbit_amqqueue:update(rabbit_misc:r(<<\"/\">>, queue, <<\"{name}\">>), \
             fun(Queue) -> amqqueue:set_state(Queue, {state}) end)"
        );
        match version {
            Version::V3_10 => format!("mnesia:transaction(fun() -> {update} end), ok"),
            _ => format!("{update}, ok"),
        }
    };
    node.eval(&set_state("crashed")).await;
    reconnected(&client, || proxy.cut_all(amqp_tests::proxy::Ending::Reset)).await;
    assert_eq!(client.queue_name("mine"), Some(name.clone()));
    assert!(matches!(
        client.health().not_ready(),
        [NotReady::Topology(_)]
    ));
    node.eval(&set_state("live")).await;
    healthy(&client).await;
    let mut subscription = consume(&client, "mine").await;
    for _ in 0..10 {
        next(&mut subscription).await.ack();
    }
}

#[tokio::test]
async fn a_transient_queue_fails_once_with_advice_on_v4_3() {
    let node = amqp_tests::Broker::shared(Version::V4_3).await;
    let proxy = Proxy::start(node.address()).await;
    let client = connect(options(proxy.address())).await;
    let topology = durable("lasting").queue(QueueDeclare::new("q"));
    let error = client.declare(topology).await.unwrap_err();
    assert_eq!(
        error
            .to_string()
            .split_once("; the broker says: ")
            .unwrap()
            .0,
        "the queue 'q' cannot be declared because the broker refuses transient queues: make it durable() or exclusive()"
    );
    assert!(matches!(error, TopologyError::Connection(_)));
    healthy(&client).await;
    client
        .publisher()
        .publish("", "lasting", message("tea"))
        .await
        .unwrap();
    assert_eq!(proxy.count(MethodId::CONNECTION_OPEN), 2);
    let another = Topology::new().queue(QueueDeclare::new("another"));
    client.declare(another).await.unwrap_err();
    healthy(&client).await;
    assert_eq!(client.metrics().reconnects, 1);
}

/// A client whose queue `changed` has another argument after the restart.
async fn restarted_with_a_changed_queue() -> (Broker, Client, Arc<amqp_client::client::NotDeclared>)
{
    let broker = restartable().await;
    let options = options(broker.address());
    let mut events = options.events();
    let client = connect(options).await;
    let topology = Topology::new()
        .queue(
            QueueDeclare::new("changed")
                .durable()
                .message_ttl(Duration::from_secs(60)),
        )
        .queue(QueueDeclare::new("same").durable())
        .exchange(ExchangeDeclare::new("news", ExchangeKind::Fanout))
        .binding(Binding::queue("changed").to("news"));
    client.declare(topology).await.unwrap();
    let address = stop(broker, &client).await;
    let broker = start(address).await;
    broker.queue("changed").declare();
    let error = soon("the event", async {
        loop {
            if let ClientEvent::NotRestored(error) = events.recv().await.unwrap() {
                return error;
            }
        }
    });
    let error = error.await;
    (broker, client, error)
}

#[tokio::test]
async fn what_cannot_be_restored_is_reported_and_the_rest_is_restored() {
    let (broker, client, error) = restarted_with_a_changed_queue().await;
    assert_eq!(error.what, "the queue 'changed'");
    client
        .publisher()
        .publish("", "same", message("tea"))
        .await
        .unwrap();
    assert_eq!(broker.queue("same").ready(), 1);
}

#[tokio::test]
async fn a_queue_that_the_application_restores_has_its_bindings() {
    let (broker, client, _) = restarted_with_a_changed_queue().await;
    let publisher = client.publisher();
    // The binding is restored, and then deleted with the conflicting queue.
    publisher.publish("news", "", message("tea")).await.unwrap();
    broker.queue("changed").delete();
    let queue = QueueDeclare::new("changed")
        .durable()
        .message_ttl(Duration::from_secs(60));
    client.declare(Topology::new().queue(queue)).await.unwrap();
    soon("the binding", async {
        while publisher.publish("news", "", message("tea")).await.is_err() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
}

#[tokio::test]
async fn a_queue_that_is_restored_late_has_its_bindings() {
    let (broker, client, _error) = restarted_with_a_changed_queue().await;
    // The bindings go with the queue that was in the way.
    assert!(broker.queue("changed").delete());
    until("the repair", || client.health().is_ready()).await;
    let publisher = client.publisher();
    publisher.publish("news", "", message("tea")).await.unwrap();
    assert_eq!(broker.queue("changed").ready(), 1);
}

#[tokio::test]
async fn a_406_says_which_queue_and_which_argument() {
    let (_broker, _client, error) = restarted_with_a_changed_queue().await;
    assert_eq!(error.what, "the queue 'changed'");
    assert_eq!(error.argument.as_deref(), Some("x-message-ttl"));
    assert_eq!(
        error
            .to_string()
            .split_once("; the broker says: ")
            .unwrap()
            .0,
        "the queue 'changed' cannot be declared because its argument 'x-message-ttl' differs"
    );
}

#[tokio::test(start_paused = true)]
async fn an_exclusive_queue_that_is_still_held_is_tried_again() {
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
async fn an_exclusive_queue_of_a_program_that_has_crashed_is_tried_again() {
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
