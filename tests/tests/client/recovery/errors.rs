//! What follows from each kind of error.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use amqp_client::Consume;
use amqp_client::client::{NotReady, TopologyError};
use amqp_client::codec::{Method, MethodId, ReplyCode};
use amqp_tests::Version;

use super::*;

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
