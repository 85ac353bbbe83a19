//! The record and the broker agree.

use std::collections::BTreeSet;

use amqp_client::client::Settled;
use amqp_client::codec::{MethodId, basic, queue};
use amqp_client::{Connection, Consume, ExchangeDelete, QueueDelete};
use amqp_tests::Version;
use futures_util::future::join_all;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::fixtures::scripted_server::{
    accept_consumer, accept_declare, connected, next_declare, next_method, ready,
};

on_each_version!(
    a_queue_comes_back_with_its_auto_delete_exchange,
    a_declaration_that_makes_an_item_anew_restores_its_bindings,
    a_returned_message_restores_its_route
);

async fn a_declaration_that_makes_an_item_anew_restores_its_bindings(version: Version) {
    let node = amqp_tests::Broker::shared(version).await;
    let client = connect(options(node.address())).await;
    let operator = Connection::open(node.uri()).await.unwrap();
    let operator = operator.open_channel().await.unwrap();
    let operator = operator.confirm_select().await.unwrap();
    for name in ["anew-exchange", "anew-queue", "anew-both"] {
        let exchange = if name == "anew-both" {
            fanout(name).auto_delete()
        } else {
            fanout(name)
        };
        let topology = durable(name)
            .exchange(exchange.clone())
            .binding(Binding::queue(name).to(name));
        client.declare(topology).await.unwrap();
        let again = if name == "anew-exchange" {
            operator
                .exchange_delete(ExchangeDelete::new(name))
                .await
                .unwrap();
            Topology::new().exchange(exchange)
        } else {
            operator.queue_delete(QueueDelete::new(name)).await.unwrap();
            durable(name)
        };
        client.declare(again).await.unwrap();
        let confirm = operator.publish(name, "", message("").mandatory()).await;
        assert!(confirm.unwrap().await.is_acked(), "{name}");
    }
}

async fn a_returned_message_restores_its_route(version: Version) {
    let node = amqp_tests::Broker::shared(version).await;
    let client = connect(options(node.address())).await;
    let operator = Connection::open(node.uri()).await.unwrap();
    let operator = operator.open_channel().await.unwrap();
    for kind in ["direct", "topic", "fanout", "headers"] {
        for part in ["queue", "binding", "exchange"] {
            let [front, name] = ["front", "route"].map(|role| format!("{role}-{kind}-{part}"));
            let binding = Binding::queue(&name).to(&name).key("tea");
            let topology = durable(&name)
                .exchange(fanout(&front))
                .exchange(ExchangeDeclare::new(&name, kind))
                .binding(Binding::exchange(&name).to(&front))
                .binding(binding.clone());
            client.declare(topology).await.unwrap();
            let deleted = match part {
                "queue" => operator
                    .queue_delete(QueueDelete::new(&name))
                    .await
                    .map(drop),
                "binding" => operator.unbind(binding).await,
                _ => operator.exchange_delete(ExchangeDelete::new(&name)).await,
            };
            deleted.unwrap();
            let arrives = async || {
                client
                    .publisher()
                    .publish(&front, "tea", message(""))
                    .await
                    .is_ok()
            };
            // No message waits for a precaution.
            if kind == "headers" {
                assert!(!arrives().await, "{name}");
                amqp_test_support::wait::until(&name, arrives).await;
            } else {
                assert!(arrives().await, "{name}");
            }
        }
    }
}

async fn a_queue_comes_back_with_its_auto_delete_exchange(version: Version) {
    let node = amqp_tests::Broker::shared(version).await;
    let client = connect(options(node.address())).await;
    let topology = durable("only")
        .exchange(fanout("fleeting").auto_delete())
        .binding(Binding::queue("only").to("fleeting"));
    client.declare(topology).await.unwrap();
    let operator = Connection::open(node.uri()).await.unwrap();
    let operator = operator.open_channel().await.unwrap();
    let delete = async || {
        operator
            .queue_delete(QueueDelete::new("only"))
            .await
            .unwrap()
    };
    let publish = async || {
        client
            .publisher()
            .publish("fleeting", "", message("tea"))
            .await
            .unwrap()
    };

    // The subscription notices the loss.
    let mut subscription = consume(&client, "only").await;
    delete().await;
    soon("the cancel", subscription.next_item()).await;
    healthy(&client).await;
    operator
        .exchange_declare(fanout("fleeting").passive())
        .await
        .unwrap();
    publish().await;
    next(&mut subscription).await.ack();
    drop(subscription);

    // The publisher notices the loss.
    delete().await;
    publish().await;
    assert_eq!(
        amqp_tests::drain(node.address(), "/", "only").await.len(),
        1
    );
}

#[tokio::test]
async fn whoever_misses_a_part_brings_it_back() {
    let (broker, client) = stage().await;
    let binding = || Binding::queue("q").to("x");
    client
        .declare(durable("q").exchange(fanout("x")).binding(binding()))
        .await
        .unwrap();
    let operator = Connection::open(broker.url()).await.unwrap();
    let operator = operator.open_channel().await.unwrap();
    let operator = operator.confirm_select().await.unwrap();
    for way in ["batch", "transaction", "plain", "queue", "binding"] {
        broker.queue("q").delete();
        if way != "queue" {
            operator
                .exchange_delete(ExchangeDelete::new("x"))
                .await
                .unwrap();
        }
        let (mut batch, mut transaction) = (client.publisher().batch(), client.transaction());
        match way {
            "batch" => {
                batch.add("x", "", message(""));
                assert!(batch.finish().await.iter().all(Result::is_ok));
            }
            "transaction" => {
                transaction.publish("x", "", message("")).await.unwrap();
                transaction.commit().await.unwrap_err();
            }
            "plain" => client
                .fire_and_forget()
                .publish("x", "", message(""))
                .await
                .unwrap(),
            "queue" => drop(
                client
                    .publisher()
                    .on_unroutable(|_| amqp_client::client::Unroutable::Fail)
                    .publish("", "q", message(""))
                    .await
                    .unwrap_err(),
            ),
            _ => client
                .declare(Topology::new().binding(binding().key("new")))
                .await
                .unwrap(),
        }
        until(way, || {
            broker.queue("q").exists() && client.health().is_ready()
        })
        .await;
        assert!(
            operator
                .publish("x", "", message(""))
                .await
                .unwrap()
                .await
                .is_acked()
        );
        // A batch sends its own message again after the repair.
        let expected = if way == "batch" { 2 } else { 1 };
        assert_eq!(broker.queue("q").ready(), expected, "{way}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn thousands_of_tasks_declare_one_server_named_queue() {
    let (broker, proxy, client) = proxied(Duration::from_millis(5)).await;
    let tasks = (0..2000).map(|task| {
        let (client, name) = (client.clone(), format!("x{}", task % 40));
        let topology = Topology::new()
            .exchange(fanout(&name))
            .server_named_queue("mine", QueueDeclare::new("").exclusive())
            .binding(Binding::queue("mine").to(&name));
        tokio::spawn(async move { client.declare(topology).await.unwrap() })
    });
    for task in soon("the calls", join_all(tasks.collect::<Vec<_>>())).await {
        task.unwrap();
    }
    for exchange in (0..40).map(|number| format!("x{number}")) {
        client
            .publisher()
            .publish(&exchange, "", message("tea"))
            .await
            .unwrap();
    }
    let name = client.queue_name("mine").unwrap();
    assert_eq!(broker.queue(&name.to_string_lossy()).ready(), 40);
    assert!(proxy.count(MethodId::QUEUE_DECLARE) < 500);
}

#[tokio::test]
async fn ten_thousand_bindings_take_few_round_trips() {
    let (broker, proxy, client) = proxied(Duration::ZERO).await;
    let direct = ExchangeDeclare::new("direct", ExchangeKind::Direct);
    let keys = || (0..10_000).map(|key| key.to_string());
    let bindings = keys().map(|key| Binding::queue("q").to("direct").key(&key));
    let topology = bindings.fold(durable("q").exchange(direct), Topology::binding);
    client.declare(topology).await.unwrap();
    let broker = start(stop(broker, &client).await).await;
    healthy(&client).await;
    assert_eq!(proxy.count(MethodId::QUEUE_BIND), 20_000);
    assert!(proxy.count(MethodId::QUEUE_BIND_OK) < 200);
    let publisher = client.publisher();
    for key in keys().step_by(7) {
        publisher
            .publish("direct", &key, message(""))
            .await
            .unwrap();
    }
    assert_eq!(broker.queue("q").ready(), 1429);
}

#[tokio::test]
async fn the_one_bad_binding_among_many_is_named() {
    let (_broker, _proxy, client) = proxied(Duration::ZERO).await;
    let topology = Topology::new().binding(Binding::queue("work").to("missing"));
    let bindings = (0..300).map(|key| Binding::queue("work").to("amq.direct").key(key.to_string()));
    let error = client
        .declare(bindings.fold(topology, Topology::binding))
        .await;
    let Err(amqp_client::client::TopologyError::Parts(parts)) = error else {
        panic!("{error:?}");
    };
    let names: Vec<_> = parts.iter().map(|part| &part.what).collect();
    assert_eq!(
        names,
        ["the binding of 'work' to 'missing' with the key ''"]
    );
    for key in (0..300).map(|key| key.to_string()) {
        client
            .publisher()
            .publish("amq.direct", &key, message(""))
            .await
            .unwrap();
    }
}

#[tokio::test]
async fn the_order_of_its_arguments_does_not_make_another_binding() {
    let (broker, _proxy, client) = proxied(Duration::ZERO).await;
    let binding = || Binding::queue("q").to("amq.headers");
    let declared = binding().argument("a", 1).argument("b", 2);
    client
        .declare(durable("q").binding(declared))
        .await
        .unwrap();
    let deleted = binding().argument("b", 2).argument("a", 1);
    client
        .delete(Topology::new().binding(deleted))
        .await
        .unwrap();
    let _broker = start(stop(broker, &client).await).await;
    healthy(&client).await;
    let matching = message("tea").header("a", 1).header("b", 2);
    client
        .publisher()
        .publish("amq.headers", "", matching)
        .await
        .unwrap_err();
}

#[tokio::test]
async fn many_bindings_that_keep_failing_do_not_keep_the_client_from_getting_ready() {
    let (broker, _proxy, client) = proxied(Duration::from_millis(20)).await;
    let bindings =
        (0..3000).map(|key| Binding::queue("work").to("amq.direct").key(key.to_string()));
    client
        .declare(bindings.fold(durable("q"), Topology::binding))
        .await
        .unwrap();
    broker.queue("work").delete();
    reconnected(&client, || cut(&broker)).await;
    assert_eq!(client.health().not_ready().len(), 3000);
    client
        .publisher()
        .publish("", "q", message("tea"))
        .await
        .unwrap();
}

const NAMES: usize = 6;

/// Makes a random call of the client.
async fn any_call(client: &Client, mut random: StdRng) {
    let queue = format!("q{}", random.random_range(0..NAMES));
    let exchange = format!("x{}", random.random_range(0..NAMES));
    let binding = Binding::queue(&queue).to(&exchange);
    let (whole, tea) = (durable(&queue).exchange(fanout(&exchange)), message("tea"));
    match random.random_range(0..14) {
        0..5 => drop(client.declare(whole.binding(binding)).await),
        5 => drop(client.declare(Topology::new().binding(binding)).await),
        6 => drop(client.delete(Topology::new().binding(binding)).await),
        7 => drop(client.delete(whole).await),
        8 => drop(client.consume(Consume::new(&queue)).await),
        9 => drop(client.get(&queue).await),
        10 => drop(client.publisher().publish(&exchange, "", tea).await),
        11 => drop(client.fire_and_forget().publish(&exchange, "", tea).await),
        12 => drop(client.requester().request("nobody", tea).await),
        _ => {
            let mut transaction = client.transaction();
            drop(transaction.publish("", &queue, tea).await);
            drop(transaction.commit().await);
        }
    }
}

/// The queues, exchanges and routes that the broker has.
async fn truth(broker: &Broker) -> BTreeSet<String> {
    let connection = Connection::open(broker.url()).await.unwrap();
    let queues = || (0..NAMES).map(|number| format!("q{number}"));
    let mut found: BTreeSet<_> = queues().filter(|it| broker.queue(it).exists()).collect();
    for exchange in (0..NAMES).map(|number| format!("x{number}")) {
        let channel = connection.open_channel().await.unwrap();
        let channel = channel.confirm_select().await.unwrap();
        let probe = amqp_client::Message::new(exchange.clone());
        if channel
            .publish(&exchange, "", probe)
            .await
            .unwrap()
            .await
            .is_acked()
        {
            let has_it = |queue: &String| {
                let messages = broker.queue(queue).messages();
                messages
                    .iter()
                    .any(|it| it.body()[..] == *exchange.as_bytes())
            };
            let bound = queues()
                .filter(|it| broker.queue(it).exists())
                .filter(has_it);
            found.extend(bound.map(|queue| format!("{exchange} to {queue}")));
            found.insert(exchange);
        }
    }
    found
}

/// A new broker gets exactly the record, so it shows whether the record and the first broker agree.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_can_be_cancelled_at_any_await_and_made_by_thousands_of_tasks() {
    for seed in 0..crate::fixtures::environment::number("AMQP_CANCEL_SEEDS", 3) {
        let (broker, proxy, client) = proxied(Duration::ZERO).await;
        let mut random = StdRng::seed_from_u64(seed);
        let mut tasks = Vec::new();
        for task in 0..2000 {
            let (client, mut polls) = (client.clone(), random.random_range(1..8));
            let random = StdRng::from_rng(&mut random);
            tasks.push(tokio::spawn(async move {
                let mut call = std::pin::pin!(any_call(&client, random));
                std::future::poll_fn(|cx| match call.as_mut().poll(cx) {
                    std::task::Poll::Pending if polls > 1 => {
                        polls -= 1;
                        std::task::Poll::Pending
                    }
                    poll => std::task::Poll::Ready(poll.is_pending()),
                })
                .await
            }));
            if task % 100 == 0 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            if task == 1000 && seed % 2 == 1 {
                cut(&broker);
            }
        }
        let calls = soon("the calls", join_all(tasks)).await.into_iter();
        let cancelled: usize = calls.map(|call| usize::from(call.unwrap())).sum();
        assert!(cancelled >= 100, "seed {seed}: {cancelled} were cancelled");
        // Cancelled calls go on, so the test waits until the client is connected and silent.
        client.declare(durable("last")).await.unwrap();
        let changes = [
            MethodId::QUEUE_DECLARE,
            MethodId::QUEUE_BIND,
            MethodId::QUEUE_UNBIND,
            MethodId::QUEUE_DELETE,
            MethodId::EXCHANGE_DECLARE,
            MethodId::EXCHANGE_DELETE,
        ];
        let mut sent = [0; 6];
        while std::mem::replace(&mut sent, changes.map(|it| proxy.count(it))) != sent {
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
        healthy(&client).await;
        let consumers = || (0..NAMES).map(|it| broker.queue(&format!("q{it}")));
        until("the consumers to end", || {
            consumers().all(|it| !it.exists() || it.consumers() + it.unacked() == 0)
        })
        .await;
        let before = truth(&broker).await;
        let broker = start(stop(broker, &client).await).await;
        healthy(&client).await;
        assert_eq!(before, truth(&broker).await, "seed {seed}");
    }
}

#[tokio::test]
async fn a_connection_lost_during_recovery_restarts_all_of_it() {
    let (broker, client) = stage().await;
    let topology = Topology::new()
        .queue(QueueDeclare::new("first").exclusive())
        .queue(QueueDeclare::new("second").exclusive());
    client.declare(topology).await.unwrap();
    let mut subscription = consume(&client, "second").await;
    for method in [MethodId::QUEUE_DECLARE, MethodId::BASIC_CONSUME] {
        let fault = broker.on_connect().cut_at(method).once();
        reconnected(&client, || cut(&broker)).await;
        assert_eq!(fault.times_applied(), 1);
        assert!(broker.queue("first").exists());
        broker.queue("second").put("tea");
        assert_eq!(next(&mut subscription).await.ack(), Settled::Sent);
    }
}

#[tokio::test]
async fn what_was_deleted_stays_deleted_and_what_vanished_comes_back() {
    let (broker, client) = stage().await;
    let deleted = Topology::new().queue(QueueDeclare::new("deleted"));
    let others = Topology::new()
        .queue(QueueDeclare::new("unused").auto_delete())
        .queue(QueueDeclare::new("used").auto_delete())
        .queue(QueueDeclare::new("vanished").exclusive());
    client.declare(deleted.clone()).await.unwrap();
    client.declare(others).await.unwrap();
    client.delete(deleted).await.unwrap();
    let _used = consume(&client, "used").await;
    drop(consume(&client, "unused").await);
    until("the end of the unused queue", || {
        !broker.queue("unused").exists()
    })
    .await;
    reconnected(&client, || cut(&broker)).await;
    let exists = |queue| broker.queue(queue).exists();
    assert_eq!(
        ["deleted", "unused", "used", "vanished"].map(exists),
        [false, false, true, true]
    );
}

#[tokio::test]
async fn deleting_a_queue_that_the_server_has_not_named_deletes_no_other_one() {
    let (broker, client) = stage().await;
    let topology = Topology::new()
        .exchange(ExchangeDeclare::new("news", ExchangeKind::Fanout))
        .binding(Binding::queue("work").to("news"));
    client.declare(topology).await.unwrap();
    let named = Topology::new()
        .server_named_queue("work", QueueDeclare::new("").exclusive())
        .binding(Binding::queue("work").to("news"));
    client.delete(named).await.unwrap();
    let publisher = client.publisher();
    publisher.publish("news", "", message("tea")).await.unwrap();
    assert_eq!(broker.queue("work").ready(), 1);
}

#[tokio::test]
async fn a_check_does_not_replace_a_declaration() {
    let (broker, client) = stage().await;
    let topology = Topology::new().queue(QueueDeclare::new("mine").exclusive());
    client.declare(topology.clone()).await.unwrap();
    client.declare(topology.passive()).await.unwrap();
    reconnected(&client, || cut(&broker)).await;
    assert!(broker.queue("mine").exists());
}

#[tokio::test]
async fn a_passive_declare_stays_passive() {
    let (broker, client) = stage().await;
    let topology = Topology::new().queue(QueueDeclare::new("work").durable());
    client.declare(topology.clone().passive()).await.unwrap();
    let missing = Topology::new()
        .queue(QueueDeclare::new("missing"))
        .passive();
    let error = client.declare(missing).await.unwrap_err();
    // The error of several parts names the causes, too.
    for part in ["the queue 'missing' cannot be declared", "NOT_FOUND"] {
        assert!(error.to_string().contains(part), "{error}");
    }
    let address = stop(broker, &client).await;
    let broker = start(address).await;
    soon(
        "the client",
        client.state().wait_for(|state| state.is_ready()),
    )
    .await
    .unwrap();
    assert!(!broker.queue("work").exists());
}

#[tokio::test(start_paused = true)]
async fn a_queue_whose_last_subscription_ends_during_the_recovery_is_forgotten() {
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
async fn a_queue_is_kept_if_the_next_subscription_starts_before_the_last_one_ends() {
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

/// The thread that cancels stands still where it wakes the reader, until the reader has declared.
#[tokio::test]
async fn a_slow_cancel_does_not_forget_a_queue_that_is_declared_again() {
    use std::sync::{Arc, Mutex, mpsc};
    use std::task::{Context, Wake, Waker};

    struct Pause(mpsc::Sender<()>, Mutex<mpsc::Receiver<()>>);
    impl Wake for Pause {
        fn wake(self: Arc<Self>) {
            if std::thread::current().name() == Some("canceller") {
                self.0.send(()).unwrap();
                let _ = self.1.lock().unwrap().recv();
            }
        }
    }

    let (broker, client) = stage().await;
    let topology = || Topology::new().queue(QueueDeclare::new("fleeting").auto_delete());
    client.declare(topology()).await.unwrap();
    let mut first = consume(&client, "fleeting").await;
    let (resume, resumed) = mpsc::channel();
    let (pause, paused) = mpsc::channel();
    let waker = Waker::from(Arc::new(Pause(pause, Mutex::new(resumed))));
    let polled =
        futures_util::StreamExt::poll_next_unpin(&mut first, &mut Context::from_waker(&waker));
    assert!(polled.is_pending());

    let canceller = first.canceller();
    let thread = std::thread::Builder::new().name("canceller".into());
    let thread = thread.spawn(move || canceller.cancel()).unwrap();
    // The runtime stands still meanwhile, because one of its tasks could use up the waker.
    paused.recv_timeout(Duration::from_secs(60)).unwrap();
    drop(first);
    client.declare(topology()).await.unwrap();
    drop(resume);
    thread.join().unwrap();

    reconnected(&client, || broker.restart()).await;
    assert!(broker.queue("fleeting").exists());
}
