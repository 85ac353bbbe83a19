//! One test for each rule of recovery. Rules 2, 10, 12 and 17 need a server that answers at a chosen moment: see
//! [`scripted`](crate::scripted).

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use amqp_broker::{Broker, Permissions};
use amqp_client::client::{
    Client, ClientEvent, FailureReason, Item, NotSentReason, Settled, Topology, TopologyError,
};
use amqp_client::codec::{MethodId, ReplyCode};
use amqp_client::error::{Error, ErrorKind};
use amqp_client::{
    Binding, ConnectOptions, Connection, Consume, ExchangeDeclare, ExchangeKind, Message,
    QueueDeclare,
};
use tokio::time::Instant;

use crate::support::*;

#[tokio::test]
async fn rule_01_a_consumer_resumes_or_its_stream_ends_with_an_error() {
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
async fn rule_03_a_connection_lost_during_recovery_restarts_all_of_it() {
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
async fn rule_04_what_cannot_be_restored_is_reported_and_the_rest_is_restored() {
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
async fn rule_04_a_queue_that_the_application_restores_has_its_bindings() {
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
async fn rule_04_a_queue_that_is_restored_late_has_its_bindings() {
    let (broker, client, _error) = restarted_with_a_changed_queue().await;
    // The bindings go with the queue that was in the way.
    assert!(broker.queue("changed").delete());
    until("the repair", || client.health().is_ready()).await;
    let publisher = client.publisher();
    publisher.publish("news", "", message("tea")).await.unwrap();
    assert_eq!(broker.queue("changed").ready(), 1);
}

#[tokio::test]
async fn rule_05_the_prefetch_limit_holds_from_the_first_delivery_on() {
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
async fn rule_06_publishes_are_confirmed_after_a_reconnect_too() {
    let (broker, client) = stage().await;
    let publisher = client.publisher().deadline(Duration::from_secs(3));
    publisher.publish("", "work", message("tea")).await.unwrap();
    reconnected(&client, || cut(&broker)).await;
    // In confirm mode a nack is reported. Outside of it the publish would seem to succeed.
    broker.on_publish("work").nack().always();
    let failure = publisher
        .publish("", "work", message("tea"))
        .await
        .unwrap_err();
    assert!(
        matches!(failure.reason, FailureReason::Rejected),
        "{failure}"
    );
}

#[tokio::test]
async fn rule_07_a_server_named_queue_has_its_new_name_everywhere() {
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

#[tokio::test]
async fn rule_07_a_server_named_queue_that_outlives_its_connection_keeps_its_name() {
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
async fn rule_08_what_was_deleted_stays_deleted_and_what_vanished_comes_back() {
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
async fn rule_08_deleting_a_queue_that_the_server_has_not_named_deletes_no_other_one() {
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
async fn rule_09_a_check_does_not_replace_a_declaration() {
    let (broker, client) = stage().await;
    let topology = Topology::new().queue(QueueDeclare::new("mine").exclusive());
    client.declare(topology.clone()).await.unwrap();
    client.declare(topology.passive()).await.unwrap();
    reconnected(&client, || cut(&broker)).await;
    assert!(broker.queue("mine").exists());
}

#[tokio::test]
async fn rule_09_a_passive_declare_stays_passive() {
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

#[tokio::test]
async fn rule_11_acks_of_the_old_connection_are_not_sent_on_the_new_one() {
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
async fn rule_13_a_consumer_cancelled_by_the_server_starts_again_when_its_queue_is_back() {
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
async fn rule_13_a_queue_that_its_consumer_misses_is_declared_again() {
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

#[tokio::test]
async fn rule_14_a_channel_closed_by_the_broker_recovers_by_itself() {
    let (broker, client) = stage().await;
    let mut subscription = consume(&client, "work").await;
    let publisher = client.publisher();
    publisher.publish("", "work", message("tea")).await.unwrap();
    // The subscription was the first to wait.
    let code = ReplyCode::PRECONDITION_FAILED;
    broker.clients()[0].close_channel(1, code, "delivery acknowledgement timed out");
    publisher.publish("", "work", message("tea")).await.unwrap();
    // Deliveries from before the close of the channel are returned too, and are delivered again.
    let mut acks = 0;
    while acks < 2 {
        acks += usize::from(next(&mut subscription).await.ack() == Settled::Sent);
    }
}

#[tokio::test]
async fn rule_15_publishes_that_were_open_settle_when_the_connection_goes() {
    let (broker, client) = stage().await;
    let hour = Duration::from_secs(3600);
    let publisher = client.publisher().report_unknown().deadline(hour);
    publisher.publish("", "work", message("tea")).await.unwrap();
    let held = broker.on_publish("work").hold().always();
    let publishes = (0..100).map(|_| publisher.publish("", "work", message("tea")));
    let cut = async {
        assert!(held.wait_until_applied(100).await);
        cut(&broker);
    };
    let all = async { tokio::join!(futures_util::future::join_all(publishes), cut).0 };
    for result in soon("the outcomes", all).await {
        let failure = result.unwrap_err();
        assert!(
            matches!(failure.reason, FailureReason::Unknown(_)),
            "{failure}"
        );
    }
}

#[tokio::test]
async fn rule_16_publishing_during_recovery_waits_or_fails_as_chosen() {
    let (broker, client) = stage().await;
    let hour = Duration::from_secs(3600);
    let failing = client.publisher().fail_while_disconnected().deadline(hour);
    let short = client.publisher().deadline(Duration::from_millis(100));
    let waiting = client.publisher();
    let address = stop(broker, &client).await;
    for publisher in [failing, short] {
        let publish = publisher.publish("", "work", message("tea"));
        let failure = soon("the failure", publish).await.unwrap_err();
        let FailureReason::NotSent(NotSentReason::Disconnected) = failure.reason else {
            panic!("{failure}");
        };
    }
    let publish = waiting.publish("", "work", message("tea"));
    let broker = async {
        let broker = start(address).await;
        broker.queue("work").declare();
        broker
    };
    let (published, broker) = tokio::join!(publish, broker);
    published.unwrap();
    assert_eq!(broker.queue("work").ready(), 1);
}

/// Options whose attempts all fail, and the times of the attempts.
fn failing() -> (
    amqp_client::ClientOptions,
    Arc<std::sync::Mutex<Vec<Instant>>>,
) {
    let attempts = Arc::new(std::sync::Mutex::new(Vec::new()));
    let seen = attempts.clone();
    let options = amqp_client::ClientOptions::new(ConnectOptions::new()).open_with(move |_| {
        seen.lock().unwrap().push(Instant::now());
        async { Err(Error::other("no broker")) }
    });
    (options, attempts)
}

#[tokio::test(start_paused = true)]
async fn rule_18_backoff_is_exponential_with_full_jitter() {
    let mut first_delays = HashSet::new();
    for _ in 0..20 {
        let (options, attempts) = failing();
        let ms = Duration::from_millis;
        let client = Client::start(options.backoff(ms(1000), ms(8000))).unwrap();
        tokio::time::sleep(Duration::from_secs(60)).await;
        drop(client);
        let attempts = attempts.lock().unwrap().clone();
        let delays: Vec<_> = attempts.windows(2).map(|pair| pair[1] - pair[0]).collect();
        // Timers have a resolution of a millisecond.
        let spans = [1000, 2000, 4000, 8000, 8000].map(|span| ms(span + 2));
        assert!(
            delays.iter().zip(spans).all(|(delay, span)| *delay <= span),
            "{delays:?}"
        );
        assert!(
            attempts.len() < 40,
            "{} attempts in a minute",
            attempts.len()
        );
        first_delays.insert(delays[0]);
    }
    assert!(
        first_delays.len() > 10,
        "clients come back in step: {first_delays:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn rule_19_the_first_connect_is_tried_again_within_its_budget() {
    let (options, attempts) = failing();
    let budget = Duration::from_secs(20);
    let began = Instant::now();
    let error = Client::connect(options.first_connect(budget))
        .await
        .unwrap_err();
    assert_eq!(error.to_string(), "no broker");
    assert!(began.elapsed() <= budget);
    assert!(attempts.lock().unwrap().len() > 2);
}

#[tokio::test]
async fn rule_19_the_first_connect_succeeds_when_the_broker_is_there() {
    let broker = Broker::start().await.unwrap();
    let refused = broker.on_connect().cut_after(0).times(3);
    connect(options(broker.address())).await;
    assert_eq!(refused.times_applied(), 3);
}

#[tokio::test]
async fn rule_19_the_budget_and_the_delays_may_be_as_long_as_a_duration() {
    let broker = Broker::start().await.unwrap();
    broker.on_connect().cut_after(0).once();
    let options = options(broker.address())
        .first_connect(Duration::MAX)
        .backoff(Duration::from_millis(10), Duration::MAX)
        .give_up_consuming(Duration::MAX);
    connect(options).await;
}

#[tokio::test]
async fn rule_20_events_are_seen_from_the_first_attempt_on() {
    let broker = Broker::start().await.unwrap();
    broker.on_connect().cut_after(0).once();
    let options = options(broker.address());
    let mut events = options.events();
    let client = connect(options).await;
    reconnected(&client, || cut(&broker)).await;
    client.close().await.unwrap();
    let mut seen = Vec::new();
    while !matches!(seen.last(), Some(ClientEvent::Closed)) {
        seen.push(soon("an event", events.recv()).await.unwrap());
    }
    let names = seen.iter().map(|event| match event {
        ClientEvent::AttemptFailed { .. } => "failed",
        ClientEvent::Connected => "connected",
        ClientEvent::Ready => "ready",
        ClientEvent::Disconnected(_) => "disconnected",
        ClientEvent::Closed => "closed",
        other => panic!("{other:?}"),
    });
    let names = names.collect::<Vec<_>>();
    let expected = [
        "failed",
        "connected",
        "ready",
        "disconnected",
        "connected",
        "ready",
        "closed",
    ];
    assert_eq!(names, expected);
}

#[tokio::test(start_paused = true)]
async fn rule_21_all_addresses_are_tried_in_shuffled_order() {
    let orders = |in_order: bool| async move {
        let orders = Arc::new(std::sync::Mutex::new(HashSet::new()));
        let seen = orders.clone();
        let connect = ConnectOptions::new()
            .address("a", 1)
            .address("b", 1)
            .address("c", 1);
        let options = amqp_client::ClientOptions::new(connect).open_with(move |options| {
            let hosts = options
                .addresses_or_default()
                .into_iter()
                .map(|(host, _)| host);
            seen.lock().unwrap().insert(hosts.collect::<String>());
            async { Err(Error::other("no broker")) }
        });
        let options = if in_order {
            options.addresses_in_order()
        } else {
            options
        };
        let client = Client::start(options).unwrap();
        tokio::time::sleep(Duration::from_secs(3600)).await;
        drop(client);
        let mut orders: Vec<_> = orders.lock().unwrap().drain().collect();
        orders.sort();
        orders
    };
    assert_eq!(
        orders(false).await,
        ["abc", "acb", "bac", "bca", "cab", "cba"]
    );
    assert_eq!(orders(true).await, ["abc"]);
}

#[tokio::test]
async fn rule_22_each_attempt_asks_for_fresh_credentials() {
    let broker = Broker::builder()
        .user("service", "token-2")
        .permissions("service", "/", Permissions::all())
        .start()
        .await
        .unwrap();
    let connect = ConnectOptions::new().address("127.0.0.1", broker.address().port());
    let asked = Arc::new(AtomicUsize::new(0));
    let count = asked.clone();
    let options = quick(connect).open_with(move |options| {
        let token = format!("token-{}", count.fetch_add(1, Ordering::SeqCst));
        async move {
            // The first two have expired.
            Connection::open(options.credentials("service", token)).await
        }
    });
    // Refused credentials end `connect`, not `start`.
    let client = Client::start(options).unwrap();
    soon(
        "the client",
        client.state().wait_for(|state| state.is_ready()),
    )
    .await
    .unwrap();
    assert_eq!(asked.load(Ordering::SeqCst), 3);
}

#[tokio::test]
async fn a_panic_of_the_function_that_connects_is_a_failed_attempt() {
    let (broker, _) = stage().await;
    let attempts = AtomicUsize::new(0);
    let options = options(broker.address()).open_with(move |options| {
        let attempt = attempts.fetch_add(1, Ordering::SeqCst);
        async move {
            assert_ne!(attempt, 1, "there is no token");
            Connection::open(options).await
        }
    });
    let client = connect(options).await;
    reconnected(&client, || cut(&broker)).await;
}

#[tokio::test]
async fn rule_23_closing_ends_a_recovery_that_is_under_way() {
    let (broker, client) = stage().await;
    let mut subscription = consume(&client, "work").await;
    let publisher = client.publisher().deadline(Duration::from_secs(3600));
    stop(broker, &client).await;
    let publish = publisher.publish("", "work", message("tea"));
    let all = async { tokio::join!(publish, subscription.next(), client.close()) };
    let (published, delivery, closed) = soon("the end", all).await;
    let failure = published.unwrap_err();
    let FailureReason::NotSent(NotSentReason::ClientClosed) = failure.reason else {
        panic!("{failure}");
    };
    assert!(delivery.is_none());
    closed.unwrap();
}

#[tokio::test]
async fn rule_24_a_406_says_which_queue_and_which_argument() {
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

#[tokio::test]
async fn rule_07_a_named_queue_replaces_a_server_named_queue() {
    let (broker, client) = stage().await;
    let first = Topology::new().server_named_queue("mine", QueueDeclare::new("").exclusive());
    client.declare(first).await.unwrap();
    let second = Topology::new().queue(QueueDeclare::new("mine"));
    client.declare(second).await.unwrap();
    let _subscription = consume(&client, "mine").await;
    assert_eq!(broker.queue("mine").consumers(), 1);
}
