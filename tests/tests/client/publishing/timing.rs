//! When a publish is sent or fails, and which tasks its outcome wakes. In virtual time.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use amqp_broker::Broker;
use amqp_client::client::{ClientOptions, FailureReason, NotSentReason};
use amqp_client::{Binding, ConnectOptions, Publication, QueueDeclare, Topology};
use amqp_test_support::scripted::{poll_once, settle};
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, SinkExt, StreamExt};
use tokio::time::{Instant, sleep};

use crate::fixtures::scripted_server::connected;
use crate::support::*;

#[tokio::test(start_paused = true)]
async fn closing_an_idle_sink_ends_the_task_that_waits_for_its_outcomes() {
    let (client, _peer, _servers) = connected().await;
    let (mut sink, outcomes) = client.publisher().sink(1).split();
    let reader = tokio::spawn(outcomes.count());
    sleep(Duration::from_secs(1)).await;
    sink.close().await.unwrap();
    assert_eq!(soon("the reader", reader).await.unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn an_outcome_wakes_both_the_sender_and_the_reader_of_a_sink() {
    let (client, mut peer, _servers) = connected().await;
    let mut sink = client.publisher().sink(1);
    let publication = Publication::new("", "work", message("tea")).unwrap();
    sink.feed(publication).await.unwrap();
    let channel = peer.open_confirm_channel().await;
    peer.expect_publish().await;
    let (_, sender) = poll_once(pin!(sink.flush()));
    let (_, reader) = poll_once(pin!(sink.next()));
    settle().await;
    assert_eq!((sender.count(), reader.count()), (0, 0));

    peer.send_ack(channel, 1, false).await;
    settle().await;
    assert_eq!((sender.count(), reader.count()), (1, 1));
}

/// Each of these publishes waits for its channel to open, and then lends its message to it.
#[tokio::test(start_paused = true)]
async fn a_publish_that_has_waited_fails_on_time_and_with_its_message() {
    for (is_ordered, is_nacked) in [(false, false), (false, true), (true, false), (true, true)] {
        let (client, mut peer, _servers) = connected().await;
        let publisher = client.publisher().deadline(Duration::from_secs(3));
        let publisher = publisher.attempts(1).when(is_ordered, |it| it.ordered());
        let began = Instant::now();
        let publish = publisher.publish("", "work", message("tea").kind("order"));
        let server = async {
            sleep(Duration::from_secs(1)).await;
            let channel = peer.open_confirm_channel().await;
            peer.expect_publish().await;
            if is_nacked {
                peer.send_nack(channel, 1, false).await;
            }
        };
        let failure = tokio::join!(publish, server).0.unwrap_err();
        assert_eq!(began.elapsed().as_secs(), if is_nacked { 1 } else { 3 });
        let message = &failure.publication.message;
        assert_eq!(message.body(), "tea");
        assert_eq!(message.properties().kind.unwrap(), "order");
    }
}

/// The timers of the callers fire together with that of the first message, or before it.
#[tokio::test(start_paused = true)]
async fn an_ordered_publish_behind_a_missing_queue_fails_with_the_true_reason() {
    for (exchange, seconds, expected) in [
        ("amq.direct", 5, "NotSent(EarlierFailed)"),
        ("", 5, "NotSent(EarlierFailed)"),
        ("amq.direct", 1, "NotSent(NotRestored)"),
    ] {
        let broker = Arc::new(Broker::start().await.unwrap());
        let options = ClientOptions::new(ConnectOptions::new());
        let client = connect(over_pipes(options, broker.clone())).await;
        assert!(broker.queue("work").declare() && broker.queue("other").declare());
        let topology = Topology::new()
            .queue(QueueDeclare::new("work").durable())
            .binding(Binding::queue("work").to("amq.direct").key("other"));
        client.declare(topology.passive()).await.unwrap();
        broker.queue("work").delete();
        let publisher = client.publisher().deadline(Duration::from_secs(5));
        let returned = publisher.publish("amq.direct", "other", message("tea"));
        returned.await.unwrap_err();

        let first = publisher.ordered();
        let second = first.clone().deadline(Duration::from_secs(seconds));
        let failures = tokio::join!(
            first.publish("amq.direct", "other", message("tea")),
            async {
                // The task of the publisher takes the first message meanwhile.
                tokio::task::yield_now().await;
                second.publish(exchange, "other", message("tea")).await
            }
        );
        let reasons = <[_; 2]>::from(failures).map(|it| format!("{:?}", it.unwrap_err().reason));
        assert_eq!(reasons, ["NotSent(NotRestored)", expected]);
    }
}

/// A program whose thread is busy would otherwise get to only two of them in each turn.
#[tokio::test(start_paused = true)]
async fn publishes_that_have_waited_handle_their_nacks_in_one_poll() {
    let (client, mut peer, _servers) = connected().await;
    let publisher = client.publisher();
    let publish = |_| publisher.publish("", "work", message("tea"));
    let mut burst: FuturesUnordered<_> = (0..50).map(publish).collect();
    assert!(futures_util::poll!(burst.next()).is_pending());
    let channel = peer.open_confirm_channel().await;
    for _ in 0..50 {
        peer.expect_publish().await;
    }
    peer.send_nack(channel, 50, true).await;
    sleep(Duration::from_secs(1)).await;
    assert!(futures_util::poll!(burst.next()).is_pending());
    assert_eq!(client.metrics().retries, 50);
}

/// The caller has a runtime of its own, and the client's stands still once the message is sent. Each
/// has its own clock, so the message can also go out after the caller's timer has fired.
#[test]
fn a_publish_that_has_waited_fails_on_time_while_the_connection_cannot_run() {
    let runtime = || {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        builder.enable_time().start_paused(true).build().unwrap()
    };
    for (sent_after, fails_after) in [(1, 599), (700, 0)] {
        let of_client = runtime();
        let of_caller = runtime();
        let (client, mut peer, _servers) = of_client.block_on(connected());
        let publisher = client.publisher().deadline(Duration::from_secs(600));
        let publish =
            of_caller.spawn(async move { publisher.publish("", "work", message("tea")).await });
        let began = of_caller.block_on(async {
            sleep(Duration::from_secs(sent_after)).await;
            Instant::now()
        });
        of_client.block_on(async {
            peer.open_confirm_channel().await;
            peer.expect_publish().await;
        });
        of_caller.block_on(async {
            let ended = tokio::time::timeout(Duration::from_secs(900), publish).await;
            assert!(ended.expect("no end").unwrap().is_err());
            assert_eq!(began.elapsed().as_secs(), fails_after);
        });
    }
}

/// The caller is on no runtime, so a timer would panic.
#[test]
fn a_publish_fails_at_once_after_the_runtime_of_the_client_has_ended() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .unwrap();
    let (client, _peer, _servers) = runtime.block_on(connected());
    drop(runtime);
    let publisher = client.publisher();
    let ended = publisher.publish("", "work", message("tea")).now_or_never();
    let reason = ended.expect("no end").unwrap_err().reason;
    assert!(
        matches!(reason, FailureReason::NotSent(NotSentReason::ClientClosed)),
        "{reason}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_burst_of_publishes_waits_only_while_its_first_is_not_polled() {
    for (confirms, then, expected_ms) in [
        (8, "await", 0),
        (8, "drop", 0),
        (8, "stall", 1),
        (7, "stall", 0),
    ] {
        let (client, mut peer, _servers) = connected().await;
        let publisher = client.publisher();
        let publish = || Box::pin(publisher.publish("", "work", message("tea")));
        let server = async {
            let channel = peer.open_confirm_channel().await;
            for _ in 0..confirms {
                peer.expect_publish().await;
            }
            peer.send_ack(channel, confirms, true).await;
        };
        tokio::join!(join_all((0..confirms).map(|_| publish())), server);
        let (began, mut burst) = (Instant::now(), [publish(), publish()]);
        for publish in burst.iter_mut().filter(|_| then != "await") {
            assert!(publish.now_or_never().is_none());
        }
        let program = async {
            match then {
                "await" => drop(join_all(&mut burst).await),
                "drop" => burst[0] = publish(),
                _ => {}
            }
            std::future::pending().await
        };
        let server = async {
            peer.expect_publish().await;
            peer.expect_publish().await;
        };
        tokio::select! {
            () = program => {}
            () = server => {}
        }
        assert_eq!(
            began.elapsed().as_millis(),
            expected_ms,
            "{confirms} {then}"
        );
    }
}
