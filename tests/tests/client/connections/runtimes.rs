//! A client that is shared between runtimes, as the tests of a program do with a client in a `static`, and a
//! program that keeps the only thread of its runtime busy.

use std::future::pending;
use std::mem::ManuallyDrop;
use std::sync::Arc;
use std::time::Duration;

use amqp_broker::Broker;
use amqp_client::client::{Client, FailureReason, NotSentReason, RequestFailure, Subscription};
use amqp_client::{ConnectOptions, Consume, QueueDeclare, Topology};
use amqp_test_support::busy_thread::{MESSAGES, assert_runtime_runs, work};
use futures_util::{FutureExt, SinkExt, StreamExt};
use tokio::runtime::{Builder, Runtime};

use crate::support::*;

/// A runtime that rests outside of `block_on`.
fn resting() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

fn running() -> Runtime {
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(1).enable_all().build().unwrap()
}

async fn request(client: &Client) {
    let reply = client.requester().request("echo", message("tea")).await;
    assert_eq!(reply.unwrap().body(), b"tea");
}

/// Starts each kind of task, and drops the calls that would wait for a channel.
async fn start_tasks(client: &Client) -> Subscription {
    request(client).await;
    let subscription = consume(client, "work").await;
    let (publisher, unconfirmed) = (client.publisher(), client.fire_and_forget());
    // With the only thread of this runtime busy, a task that is spawned on it cannot even begin.
    drop((publisher.publish("", "other", message("tea"))).now_or_never());
    drop((unconfirmed.publish("", "other", message("tea"))).now_or_never());
    subscription
}

async fn use_all(broker: &Broker, client: &Client, subscription: &mut Subscription) {
    let (publisher, unconfirmed) = (client.publisher(), client.fire_and_forget());
    for _ in 0..2 {
        request(client).await;
        let (first, second) = (message("first"), message("second"));
        publisher.publish("", "work", first).await.unwrap();
        unconfirmed.publish("", "work", second).await.unwrap();
        next(subscription).await.ack();
        next(subscription).await.ack();
        reconnected(client, || cut(broker)).await;
    }
}

#[test]
fn a_caller_whose_runtime_rests_or_ends_harms_no_other() {
    for ends in [true, false] {
        let (own, other) = (running(), resting());
        let (broker, client) = own.block_on(stage());
        assert!(broker.queue("echo").declare() && broker.queue("other").declare());
        let echo = |_| async { Ok::<_, !>(message("tea")) };
        own.spawn(client.server("echo").run(echo, pending()));
        let mut subscription = other.block_on(start_tasks(&client));
        let _resting = (!ends).then_some(other);
        own.block_on(use_all(&broker, &client, &mut subscription));
    }
}

#[test]
fn a_sink_needs_no_runtime_of_its_caller() {
    let own = running();
    let (_broker, client) = own.block_on(stage());
    let mut sink = client.publisher().sink(2);
    sink.start_send_unpin(publication()).unwrap();
    resting().block_on(sink.feed(publication())).unwrap();
    own.block_on(async {
        soon("the end", sink.close()).await.unwrap();
        let outcomes: Vec<_> = sink.collect().await;
        assert!(matches!(outcomes[..], [Ok(_), Ok(_)]), "{outcomes:?}");
    });
}

#[test]
fn ordered_publishes_expire_in_their_lane_while_the_runtime_of_the_client_rests() {
    let (own, other) = (resting(), running());
    let broker = other.block_on(restartable());
    assert!(broker.queue("work").declare());
    let held = broker.on_publish("work").hold().always();
    let client = own.block_on(connect(options(broker.address())));
    let publisher = client.publisher().ordered().in_flight(1, 100);
    let publisher = publisher.deadline(Duration::from_secs(3));
    let calls = (0..4).map(|_| Box::pin(publisher.publish_again(publication())));
    let mut calls = Vec::from_iter(calls);
    other.block_on(async {
        for call in &mut calls {
            assert!(futures_util::poll!(call).is_pending());
        }
    });
    assert!(own.block_on(held.wait_until_applied(1)));

    // The task of the lane has the first two.
    let last = other.block_on(soon("the deadline", calls.pop().unwrap()));
    assert!(last.is_err());
}

fn publication() -> amqp_client::Publication {
    amqp_client::Publication::new("", "work", message("tea")).unwrap()
}

#[test]
fn all_parts_tell_that_the_runtime_of_the_client_has_ended() {
    let (own, other) = (running(), resting());
    let brokers = running();
    let broker = brokers.block_on(restartable());
    assert!(broker.queue("work").declare() && broker.queue("idle").declare());
    let client = own.block_on(connect(options(broker.address())));
    other.block_on(async {
        let mut subscription = consume(&client, "idle").await;
        let handle = |_| async { Ok::<_, !>(()) };
        let worker = tokio::spawn(client.worker("idle").run(handle, pending()));
        let requester = client.requester().deadline(Duration::from_secs(3600));
        let request = tokio::spawn(async move { requester.request("work", message("tea")).await });
        until("the worker and the request", || {
            broker.queue("idle").consumers() == 2 && broker.queue("work").ready() == 1
        })
        .await;
        let held = broker.on_publish("work").hold().always();
        let mut sink = client.publisher().sink(2);
        sink.feed(publication()).await.unwrap();
        // Of each kind, one is in flight and one waits behind it.
        let one_by_one = client.publisher().in_flight(1, 100);
        let publishers = [one_by_one.clone(), one_by_one.ordered()];
        let calls =
            (publishers.iter().flat_map(|it| [it, it])).map(|it| it.publish_again(publication()));
        let mut calls = futures_util::future::join_all(calls);
        assert!(futures_util::poll!(&mut calls).is_pending());
        assert!(held.wait_until_applied(3).await);

        own.shutdown_background();

        let mut errors = Vec::new();
        assert!(soon("the end", subscription.next()).await.is_none());
        errors.push(format!("{:#}", subscription.error().unwrap()));
        let worked = soon("the worker", worker).await.unwrap();
        errors.push(format!("{:#}", worked.unwrap_err()));
        let reply = soon("the request", request).await.unwrap();
        assert!(matches!(reply, Err(RequestFailure::NoReply(_))));
        let topology = Topology::new().queue(QueueDeclare::new("new").durable());
        errors.push(format!("{:#}", client.declare(topology).await.unwrap_err()));
        let consumed = client.consume(Consume::new("idle")).await;
        errors.push(format!("{:#}", consumed.unwrap_err()));
        errors.push(format!("{:#}", client.get("idle").await.unwrap_err()));
        errors.push(format!("{:#}", client.close().await.unwrap_err()));
        errors.push(client.health().to_string());
        let (publisher, requester) = (client.publisher(), client.requester());
        let published = publisher.publish("", "work", message("tea")).await;
        let published = published.unwrap_err();
        let requested = requester.request("work", message("tea")).await.unwrap_err();
        errors.extend([published.to_string(), requested.to_string()]);
        assert!(
            errors.iter().all(|it| it.contains("runtime")),
            "{errors:#?}"
        );

        let unconfirmed = client.fire_and_forget();
        let sent = unconfirmed.publish("", "work", message("tea")).await;
        let closed = |it: &_| matches!(it, FailureReason::NotSent(NotSentReason::ClientClosed));
        assert!(closed(&sent.unwrap_err().reason));
        assert!(closed(&published.reason));
        assert!(matches!(requested, RequestFailure::NotPublished(reason) if closed(&reason)));
        let calls = soon("the calls", calls).await.into_iter();
        let is_unsent = calls.map(Result::unwrap_err).map(|failure| {
            assert_eq!(failure.publication.message.body(), "tea");
            closed(&failure.reason)
        });
        assert_eq!(is_unsent.collect::<Vec<_>>(), [false, true, false, true]);
        sink.feed(publication()).await.unwrap();
        soon("the sink", sink.close()).await.unwrap();
        let failures: Vec<_> = sink.map(Result::unwrap_err).collect().await;
        assert_eq!(failures.len(), 2);
        assert!(failures.iter().any(|it| closed(&it.reason)));
        let has_id = |it: &amqp_client::Message| it.properties().message_id.is_some();
        assert!(failures.iter().all(|it| has_id(&it.publication.message)));
    });
}

#[test]
fn a_batch_gets_each_message_back_when_the_runtime_of_the_client_ends() {
    let own = running();
    let other = resting();
    let brokers = running();
    let broker = brokers.block_on(restartable());
    assert!(broker.queue("work").declare());
    let client = own.block_on(connect(options(broker.address())));
    other.block_on(async {
        let held = broker.on_publish("work").hold().always();
        let mut batch = client.publisher().in_flight(10, 1 << 20).batch();
        (0..300).for_each(|_| batch.add("", "work", message("tea")));
        let mut finish = Box::pin(batch.finish());
        assert!(futures_util::poll!(&mut finish).is_pending());
        assert!(held.wait_until_applied(10).await);

        own.shutdown_background();

        let outcomes = soon("the batch", finish).await.into_iter();
        let is_unknown = outcomes.map(Result::unwrap_err).map(|failure| {
            assert_eq!(failure.publication.message.body(), "tea");
            matches!(failure.reason, FailureReason::Unknown(_))
        });
        assert!(is_unknown.eq((0..300).map(|number| number < 10)));
    });
}

#[test]
fn what_is_flushed_survives_the_end_of_the_runtime() {
    let brokers = running();
    let broker = brokers.block_on(restartable());
    let work = broker.queue("work");
    assert!(work.declare());
    let start = || connect(options(broker.address()).separate_connections());
    resting().block_on(async {
        let client = start().await;
        for _ in 0..30 {
            client
                .fire_and_forget()
                .publish("", "work", message("tea"))
                .await
                .unwrap();
        }
        client.flush().await.unwrap();
    });
    assert_eq!(work.ready(), 30);
    let client = resting().block_on(async {
        let client = start().await;
        let mut subscription = consume(&client, "work").await;
        for _ in 0..30 {
            next(&mut subscription).await.ack();
        }
        client.flush().await.unwrap();
        client
    });
    assert_eq!((work.unacked(), work.ready()), (0, 0));
    assert!(brokers.block_on(client.flush()).is_err());
}

#[tokio::test]
async fn a_thread_without_a_runtime_cancels_a_subscription() {
    let (broker, client) = stage().await;
    let work = broker.queue("work");
    client
        .publisher()
        .publish_again(publication())
        .await
        .unwrap();
    let mut subscription = consume(&client, "work").await;
    let (held, canceller) = (next(&mut subscription).await, subscription.canceller());
    let cancel = async { std::thread::spawn(move || canceller.cancel()) };
    let (end, _) = tokio::join!(soon("the end", subscription.next()), cancel);
    assert!(end.is_none() && subscription.error().is_none());
    held.ack();
    until("the cancel", || work.consumers() + work.unacked() == 0).await;
    assert_eq!(work.ready(), 0);
    assert!(client.health().is_ready());
}

/// A client with a heartbeat of 2 s, and a queue `work` with [`MESSAGES`] messages.
async fn with_backlog() -> (Arc<Broker>, Client) {
    let broker = Arc::new(Broker::start().await.unwrap());
    assert!(broker.queue("work").declare());
    let options = over_pipes(quick(ConnectOptions::new().heartbeat(2)), broker.clone());
    let client = connect(options).await;
    for _ in 0..MESSAGES {
        let publisher = client.publisher();
        publisher.publish_again(publication()).await.unwrap();
    }
    (broker, client)
}

#[tokio::test(start_paused = true)]
async fn subscriptions_let_the_runtime_run_between_slow_messages() {
    let (broker, client) = with_backlog().await;
    let mut subscription = client.consume_tx(Consume::new("work")).await.unwrap();
    let mut held = Vec::new();
    assert_runtime_runs(async || held.push(subscription.next().await.unwrap())).await;
    drop((subscription, held));
    let mut subscription = consume(&client, "work").await;
    assert_runtime_runs(async || _ = subscription.next().await.unwrap().ack()).await;
    assert!(broker.queue("work").unacked() < MESSAGES / 4);
}

#[tokio::test(start_paused = true)]
async fn publishers_let_the_runtime_run_between_slow_messages() {
    let (_broker, client) = with_backlog().await;
    let (unconfirmed, mut transaction) = (client.fire_and_forget(), client.transaction());
    let tea = || message("tea");
    assert_runtime_runs(async || unconfirmed.publish("", "work", tea()).await.unwrap()).await;
    assert_runtime_runs(async || transaction.publish("", "work", tea()).await.unwrap()).await;
    let mut sink = client.publisher().sink(MESSAGES);
    assert_runtime_runs(async || sink.feed(publication()).await.unwrap()).await;
    sink.close().await.unwrap();
    assert_runtime_runs(async || _ = sink.next().await.unwrap().unwrap()).await;
}

#[tokio::test(start_paused = true)]
async fn a_worker_sends_its_acks_between_handlers_that_block() {
    let (broker, client) = with_backlog().await;
    let (report, mut reports) = tokio::sync::mpsc::unbounded_channel();
    let handle = move |_| {
        work();
        report.send(broker.queue("work").unacked()).unwrap();
        async { Ok::<_, !>(()) }
    };
    let mut unacked = Vec::new();
    let stop = async {
        while unacked.len() < MESSAGES {
            unacked.push(reports.recv().await.unwrap());
        }
    };
    let worker = client.worker("work").concurrency(100);
    worker.run(handle, stop).await.unwrap();
    assert!(unacked[MESSAGES / 2] <= MESSAGES * 4 / 5, "{unacked:?}");
}

#[test]
fn a_thread_that_borrows_the_state_can_call_the_client_while_the_connection_is_lost() {
    // A runtime with a deadlock cannot be dropped.
    let runtime = ManuallyDrop::new(running());
    let (broker, client) = runtime.block_on(stage());
    let (report, health) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let state = client.state();
        let _borrowed = state.borrow();
        cut(&broker);
        // Nothing shows when the client begins to wait for the borrow.
        while client.health().is_ready() {
            std::thread::yield_now();
        }
        std::thread::sleep(Duration::from_millis(200));
        report.send(client.health()).unwrap();
    });
    let health = health.recv_timeout(Duration::from_secs(60));
    assert!(!health.expect("no deadlock").is_ready());
    drop(ManuallyDrop::into_inner(runtime));
}

#[test]
fn the_broker_ends_a_connection_whose_serving_runtime_has_ended() {
    let brokers = running();
    let broker = Arc::new(brokers.block_on(Broker::start()).unwrap());
    let work = broker.queue("work");
    assert!(work.declare() && work.put("tea"));
    let brief = resting();
    let _held = brief.block_on(async {
        let client = connect(over_pipes(quick(ConnectOptions::new()), broker.clone())).await;
        let mut subscription = consume(&client, "work").await;
        (next(&mut subscription).await, subscription)
    });

    drop(brief);
    assert!(broker.clients().is_empty());
    assert_eq!((work.consumers(), work.ready()), (0, 1));
}
