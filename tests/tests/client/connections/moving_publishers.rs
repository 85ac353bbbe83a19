//! The publishes of a client with consumers take its second connection. In virtual time.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use amqp_broker::Broker;
use amqp_client::Connection;
use amqp_client::codec::table;
use amqp_client::prelude::*;
use amqp_test_support::account::Account;
use futures_util::{StreamExt, stream};
use tokio::time::{Instant, sleep, timeout};

use crate::fixtures::queue::number;
use crate::support::*;

const SECOND: Duration = Duration::from_secs(1);
const MS: Duration = Duration::from_millis(1);

async fn unlimited() -> Account {
    Account::with_channels(usize::MAX).await
}

/// The roles of the broker's connections.
fn roles(broker: &Broker) -> Vec<String> {
    let role = |name: &str| name.split(['(', ')']).nth(1).unwrap().to_owned();
    Vec::from_iter(broker.clients().iter().map(|client| role(client.name())))
}

#[derive(Debug, Clone, Copy)]
enum Way {
    Publisher,
    Ordered,
    Batch,
    Transaction,
    Reply,
    FireAndForget,
    Request,
    ConsumeTx,
}

/// Publishes to `empty` for ever, with the same handle.
async fn keep_publishing(client: Client, way: Way) {
    let tea = || message("tea");
    match way {
        Way::Publisher | Way::Ordered => {
            let publisher = match way {
                Way::Ordered => client.publisher().ordered(),
                _ => client.publisher(),
            };
            // Some publishes are always in flight.
            let publishes = stream::iter(0..).then(async |_| sleep(MS).await);
            let publishes = publishes.map(|()| publisher.publish("", "empty", tea()));
            publishes.buffer_unordered(100).for_each(async |_| ()).await;
        }
        Way::Batch => loop {
            let mut batch = client.publisher().batch();
            batch.add("", "empty", tea());
            let _ = batch.finish().await;
        },
        Way::Transaction => {
            let mut transaction = client.transaction();
            loop {
                for _ in 0..2 {
                    let _ = transaction.publish("", "empty", tea()).await;
                }
                let _ = transaction.commit().await;
                sleep(MS).await;
            }
        }
        Way::Reply => {
            let answer = async |_| Ok::<_, String>(message("tea"));
            client.server("asks").run(answer, pending()).await.unwrap();
        }
        Way::FireAndForget => loop {
            let _ = client.fire_and_forget().publish("", "empty", tea()).await;
            sleep(10 * MS).await;
        },
        Way::Request => loop {
            let requester = client.requester().deadline(10 * MS);
            requester.request("empty", tea()).await.unwrap_err();
        },
        Way::ConsumeTx => {
            let mut asks = client.consume_tx(Consume::new("asks")).await.unwrap();
            while let Some(mut ask) = asks.next().await {
                ask.publish("", "empty", tea()).unwrap();
                let _ = ask.commit(Verdict::Ack).await;
                sleep(10 * MS).await;
            }
        }
    }
}

/// How many of 1,000 messages a consumer handles in an alarm, beside a program that publishes.
async fn handled_in_alarm(way: Way, options: fn(ClientOptions) -> ClientOptions) -> usize {
    let account = unlimited().await;
    let broker = &account.broker;
    let other = connect(account.options()).await;
    let asks = Topology::new().work_queue("asks");
    other.declare(asks).await.unwrap();
    for _ in 0..1000 {
        broker.queue("work").put("tea");
        let ask = message("tea").reply_to("empty");
        other.publisher().publish("", "asks", ask).await.unwrap();
    }

    let _slow = broker.on_publish("empty").delay(20 * MS).always();
    let client = connect(options(account.options())).await;
    // These ways stay even when others have moved.
    let stays = matches!(way, Way::FireAndForget | Way::Request | Way::ConsumeTx);
    let _publisher = stays.then(|| client.publisher());
    let publishing = tokio::spawn(keep_publishing(client.clone(), way));
    sleep(100 * MS).await;
    let mut work = consume(&client, "work").await;
    sleep(200 * MS).await;
    let published = broker.queue("empty").ready();
    assert!(published > 0, "{way:?}");
    broker.block("low on memory");
    sleep(SECOND).await;
    assert!(!client.health().is_ready(), "{way:?}");

    let mut handled = 0;
    while let Ok(Some(delivery)) = timeout(SECOND, work.next()).await {
        delivery.ack();
        handled += 1;
    }
    publishing.abort();
    handled
}

#[tokio::test(start_paused = true)]
async fn consumers_go_on_in_an_alarm_beside_the_publishes_that_move() {
    use Way::*;
    for way in [Publisher, Ordered, Batch, Transaction, Reply] {
        assert_eq!(handled_in_alarm(way, |same| same).await, 1000, "{way:?}");
        let forbidden = handled_in_alarm(way, ClientOptions::publish_beside_consumers);
        assert_eq!(forbidden.await, 100, "{way:?}");
    }

    for way in [FireAndForget, Request, ConsumeTx] {
        assert_eq!(handled_in_alarm(way, |same| same).await, 100, "{way:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_client_with_a_consumer_and_a_publisher_has_two_connections() {
    for (consumes, publishes, expected) in [
        (true, false, &["main"][..]),
        (false, true, &["main"]),
        (true, true, &["main", "publishing"]),
    ] {
        let account = unlimited().await;
        let client = connect(account.options()).await;
        let _work = match consumes {
            true => Some(consume(&client, "work").await),
            false => None,
        };
        let _publisher = publishes.then(|| client.publisher());
        let requester = client.requester().deadline(SECOND);
        requester.request("empty", message("?")).await.unwrap_err();
        assert_eq!(roles(&account.broker), expected);

        reconnected(&client, || cut(&account.broker)).await;
        sleep(SECOND).await;
        assert_eq!(roles(&account.broker), expected);
        client.close().await.unwrap();
        sleep(SECOND).await;
        assert_eq!(roles(&account.broker), [""; 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_publish_that_the_broker_has_not_read_is_not_overtaken() {
    for (is_ordered, silence) in [(false, 500 * MS), (false, 5 * SECOND), (true, 5 * SECOND)] {
        let account = unlimited().await;
        let broker = &account.broker;
        let client = connect(account.options()).await;
        let publisher = match is_ordered {
            true => client.publisher().ordered(),
            false => client.publisher(),
        };
        publisher.publish("", "empty", message("0")).await.unwrap();

        let main = broker.clients().remove(0);
        main.stop_reading();
        let numbers = stream::iter(1..100).then(async |number: u32| {
            sleep(100 * MS).await;
            Message::new(number.to_string())
        });
        let publishes = numbers.map(|message| publisher.publish("", "empty", message));
        let publishes = publishes.buffer_unordered(100);
        let resume = async {
            sleep(silence).await;
            main.resume();
        };
        let subscribe = async {
            sleep(350 * MS).await;
            consume(&client, "work").await
        };
        let succeed = publishes.for_each(async |outcome| drop(outcome.unwrap()));
        let _work = tokio::join!(succeed, resume, subscribe);

        let stored = broker.queue("empty").messages();
        let stored = stored.iter().map(|message| number(message.body()));
        assert_eq!(Vec::from_iter(stored), Vec::from_iter(0..100));

        sleep(30 * SECOND).await;
        main.stop_reading();
        let moved = timeout(SECOND, publisher.publish("", "empty", message("100")));
        moved.await.unwrap().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn no_publish_waits_over_a_second_for_a_connection_that_is_refused_or_slow() {
    for is_refused in [true, false] {
        let account = unlimited().await;
        let (is_faulty, relay) = (Arc::new(AtomicBool::new(false)), account.clone());
        let fault = is_faulty.clone();
        let options = ClientOptions::new(ConnectOptions::new()).open_with(move |options| {
            let (is_faulty, relay) = (fault.load(Ordering::SeqCst), relay.clone());
            async move {
                match (is_faulty, is_refused) {
                    (true, true) => Err(Error::other("too many connections")),
                    (true, false) => pending().await,
                    (false, _) => Connection::open_over(relay.accept()?, options).await,
                }
            }
        });
        let mut events = options.events();
        let client = connect(options).await;
        is_faulty.store(true, Ordering::SeqCst);
        let _work = consume(&client, "work").await;

        let mut waited = Duration::ZERO;
        for _ in 0..600 {
            let (publisher, began) = (client.publisher(), Instant::now());
            publisher
                .publish("", "empty", message("tea"))
                .await
                .unwrap();
            waited += began.elapsed();
            sleep(SECOND).await;
        }
        assert!(waited < if is_refused { 100 * MS } else { 1100 * MS });
        assert!(client.health().is_ready());
        let events = std::iter::from_fn(|| events.try_recv().ok());
        assert!(events.count() < 25);

        is_faulty.store(false, Ordering::SeqCst);
        // The longest pause can follow a slow attempt that has just begun.
        sleep(400 * SECOND).await;
        account.broker.clients()[0].stop_reading();
        let publisher = client.publisher().deadline(SECOND);
        publisher
            .publish("", "empty", message("tea"))
            .await
            .unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_publish_with_a_short_deadline_gives_the_move_up_until_the_connection_is_open() {
    let account = unlimited().await;
    let relay = account.clone();
    let options = ClientOptions::new(ConnectOptions::new()).open_with(move |options| {
        let stream = relay.accept();
        async move {
            sleep(800 * MS).await;
            Connection::open_over(stream?, options).await
        }
    });
    let client = connect(options).await;
    let _work = consume(&client, "work").await;
    let publisher = client.publisher().deadline(200 * MS);
    publisher
        .publish("", "empty", message("tea"))
        .await
        .unwrap();

    sleep(SECOND).await;
    account.broker.clients()[0].stop_reading();
    publisher
        .publish("", "empty", message("tea"))
        .await
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_relay_that_cannot_publish_in_an_alarm_keeps_its_backlog() {
    for (rejects, most_dead) in [(false, 0), (true, 110)] {
        let account = unlimited().await;
        let broker = &account.broker;
        let client = connect(account.options()).await;
        let topology = Topology::new().work_queue("orders");
        client.declare(topology).await.unwrap();
        (0..300).for_each(|_| assert!(broker.queue("orders").put("tea")));
        let orders = consume(&client, "orders").await;
        let publisher = &client.publisher().deadline(SECOND);

        broker.block("low on memory");
        let relay = orders.for_each_concurrent(None, async |order| {
            match publisher.publish("", "empty", message("tea")).await {
                Ok(_) => order.ack(),
                Err(_) if rejects => order.reject(),
                Err(_) => order.requeue_as_failed(),
            };
        });
        let alarm = async {
            sleep(600 * SECOND).await;
            broker.unblock();
            sleep(10 * SECOND).await;
        };
        tokio::select! {
            () = relay => unreachable!(),
            () = alarm => {}
        }

        let dead = broker.queue("orders.dead").ready();
        assert!(dead <= most_dead, "{dead}");
        assert!(broker.queue("empty").ready() >= 300 - dead);
        assert_eq!(broker.queue("orders").ready(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_relay_that_filters_or_gets_rejects_only_one_message_in_an_alarm() {
    for gets in [false, true] {
        let account = unlimited().await;
        let broker = &account.broker;
        (0..300).for_each(|number| assert!(broker.queue("work").put(number.to_string())));
        let client = connect(account.options()).await;
        let queue = if gets { "empty" } else { "work" };
        let mut subscription = consume(&client, queue).await;
        let publisher = client.publisher().deadline(50 * MS);
        client
            .declare(Topology::new().work_queue("out"))
            .await
            .unwrap();
        sleep(SECOND).await;

        broker.block("low on memory");
        let relay = async {
            loop {
                let order = match gets {
                    true => client.get("work").await.ok().flatten(),
                    false => subscription.next().await,
                };
                let Some(order) = order else {
                    sleep(SECOND).await;
                    continue;
                };
                let is_done = number(order.body()).is_multiple_of(2)
                    || publisher.publish("", "out", message("tea")).await.is_ok();
                let _ = if is_done { order.ack() } else { order.reject() };
            }
        };
        let alarm = async {
            sleep(100 * SECOND).await;
            broker.unblock();
            sleep(10 * SECOND).await;
        };
        tokio::select! {
            () = relay => unreachable!(),
            () = alarm => {}
        }
        assert_eq!(client.metrics().rejected, 1, "{gets}");
        assert_eq!(client.metrics().delivered, 300, "{gets}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_ordered_publisher_with_a_short_deadline_is_not_stopped_by_the_move() {
    let account = unlimited().await;
    let client = connect(account.options()).await;
    let _slow = account.broker.on_publish("empty").delay(100 * MS).always();
    let publisher = client.publisher().deadline(150 * MS).ordered();
    let ticks = stream::iter(0..100).then(async |_| sleep(10 * MS).await);
    let publishes = ticks.map(|()| publisher.publish("", "empty", message("tea")));
    let publishes = publishes.buffer_unordered(100);
    let succeed = publishes.for_each(async |outcome| drop(outcome.unwrap()));
    let subscribe = async {
        sleep(305 * MS).await;
        consume(&client, "work").await
    };
    let _work = tokio::join!(succeed, subscribe);
}

#[tokio::test(start_paused = true)]
async fn a_consumer_goes_on_in_an_alarm_until_its_tenth_reject_beside_a_publisher() {
    // Whether the publisher is used, the distance between bad messages, and how many are handled.
    for (publishes, bad, expected) in [(true, 101, 1000), (true, 2, 20), (false, 1, 1000)] {
        let account = unlimited().await;
        let broker = &account.broker;
        (0..1000).for_each(|_| assert!(broker.queue("work").put("tea")));
        let client = connect(account.options()).await;
        let mut work = consume(&client, "work").await;
        let publisher = client.publisher().deadline(SECOND);
        let topology = Topology::new().work_queue("jobs");
        client.declare(topology).await.unwrap();
        let worker = client
            .worker("jobs")
            .run(async |_| Err::<(), _>("no"), pending());
        let _worker = tokio::spawn(worker);
        sleep(SECOND).await;

        // The copy for a retry blocks the second connection too.
        broker.block("low on memory");
        broker.queue("jobs").put("tea");
        if publishes {
            let publish = publisher.publish("", "empty", message("tea"));
            publish.await.unwrap_err();
        }
        sleep(SECOND).await;
        assert!(!client.health().is_ready());

        let mut handled = 0;
        while let Ok(Some(delivery)) = timeout(SECOND, work.next()).await {
            handled += 1;
            match handled % bad {
                0 => delivery.reject(),
                _ => delivery.ack(),
            };
        }
        assert_eq!(handled, expected, "{publishes} {bad}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_lost_second_connection_costs_no_publish_and_interrupts_no_consumer() {
    let account = unlimited().await;
    let broker = &account.broker;
    let client = connect(account.options()).await;
    let _work = consume(&client, "work").await;
    let publisher = client.publisher();
    let _held = broker.on_publish("empty").hold().once();
    let cut_second = async {
        sleep(SECOND).await;
        broker.clients()[1].cut();
    };
    let publish = publisher.publish("", "empty", message("tea"));
    tokio::join!(publish, cut_second).0.unwrap();

    assert_eq!(roles(broker), ["main", "publishing"]);
    assert_eq!(
        (client.metrics().retries, client.metrics().reconnects),
        (1, 0)
    );
}

#[tokio::test(start_paused = true)]
async fn a_connection_has_the_name_of_the_program_unless_the_program_sets_one() {
    let file = std::env::current_exe().unwrap();
    let default = format!("{} (main)", file.file_name().unwrap().display());
    let property = table! { "connection_name" => "tea" };
    for (options, expected) in [
        (ConnectOptions::new(), default.as_str()),
        (ConnectOptions::new().connection_name("milk"), "milk"),
        (ConnectOptions::new().client_properties(property), "tea"),
    ] {
        let broker = unlimited().await.broker;
        let _client = connect(over_pipes(quick(options), broker.clone())).await;
        assert_eq!(broker.clients()[0].name(), expected);
    }
}
