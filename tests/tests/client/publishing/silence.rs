//! When health reports a connection that confirms nothing. In virtual time.

use std::sync::Arc;
use std::time::Duration;

use amqp_broker::Broker;
use amqp_client::Publication;
use amqp_client::prelude::*;
use futures_util::future::join_all;
use futures_util::{SinkExt, StreamExt};
use tokio::time::sleep;

use crate::support::*;

const SECOND: Duration = Duration::from_secs(1);
const QUEUES: [&str; 2] = ["first", "second"];

#[derive(Debug, Clone, Copy, PartialEq)]
enum Way {
    Calls,
    /// The second message waits for room in its channel.
    OneInFlight,
    /// The second message waits for the confirm of the first.
    Ordered,
    /// The second message waits for room in any of several channels.
    Spread,
    Batch,
    Sink,
    Requests,
    Commit,
}

async fn with_queues() -> (Arc<Broker>, Client) {
    let broker = Arc::new(Broker::start().await.unwrap());
    let options = ClientOptions::new(ConnectOptions::new());
    let client = connect(over_pipes(options, broker.clone())).await;
    let topology = QUEUES
        .into_iter()
        .fold(Topology::new(), Topology::work_queue);
    client.declare(topology).await.unwrap();
    (broker, client)
}

/// Sends a message to each queue at once, and waits for the outcomes.
async fn send(client: &Client, way: Way, deadline: Duration, queues: [&str; 2]) {
    let publisher = client.publisher().deadline(deadline);
    let call_each = async |publisher: Publisher| {
        join_all(queues.map(|queue| publisher.publish("", queue, message("tea")))).await;
    };
    match way {
        Way::Calls => call_each(publisher).await,
        Way::OneInFlight => call_each(publisher.in_flight(1, 1000)).await,
        Way::Ordered => call_each(publisher.in_flight(1, 1000).ordered()).await,
        Way::Spread => call_each(publisher.in_flight(1, 1000).channels(4)).await,
        Way::Batch => {
            let mut batch = publisher.batch();
            for queue in queues {
                batch.add("", queue, message("tea"));
            }
            drop(batch.finish().await);
        }
        Way::Sink => {
            let mut sink = publisher.sink(2);
            for queue in queues {
                let publication = Publication::new("", queue, message("tea"));
                sink.feed(publication.unwrap()).await.unwrap();
            }
            sink.take(2).count().await;
        }
        Way::Requests => {
            let requester = client.requester().deadline(deadline);
            join_all(queues.map(|queue| requester.request(queue, message("tea")))).await;
        }
        Way::Commit => {
            let mut transaction = client.transaction();
            for queue in queues {
                let published = transaction.publish("", queue, message("tea")).await;
                published.unwrap();
            }
            drop(transaction.commit().await);
        }
    }
}

/// Runs `check` while the program repeats its messages.
async fn while_sending(send: impl AsyncFn(), check: impl Future<Output = ()>) {
    let repeat = async {
        loop {
            send().await;
            sleep(SECOND / 10).await;
        }
    };
    tokio::select! {
        biased;
        () = repeat => {}
        () = check => {}
    }
}

#[tokio::test(start_paused = true)]
async fn health_names_the_oldest_publish_of_a_silent_connection() {
    use Way::*;
    for way in [
        Calls,
        OneInFlight,
        Ordered,
        Spread,
        Batch,
        Sink,
        Requests,
        Commit,
    ] {
        for (deadline, broker_reads) in [(30, true), (30, false), (2, true), (2, false)] {
            // A commit publishes nothing before the broker has answered its checks.
            if way == Commit && !broker_reads {
                continue;
            }
            let case = format!("{way:?}, deadline {deadline}, reads: {broker_reads}");
            let (broker, client) = with_queues().await;
            sleep(100 * SECOND).await;
            let held = QUEUES.map(|queue| broker.on_publish(queue).hold().always());
            if !broker_reads {
                broker.clients()[0].stop_reading();
            }

            let check = async {
                sleep(14 * SECOND).await;
                assert_eq!(client.health().to_string(), "ready", "{case}");
                sleep(3 * SECOND).await;
                let health = client.health().to_string();
                let is_named =
                    health.contains("confirmed nothing for 17.0s") && health.contains("'first'");
                assert!(is_named, "{case}: {health}");

                broker.clients()[0].resume();
                sleep(SECOND / 10).await;
                held.iter().for_each(|held| held.release());
                sleep(SECOND / 10).await;
                assert_eq!(client.health().to_string(), "ready", "{case}");
            };
            let send = async || send(&client, way, deadline * SECOND, QUEUES).await;
            while_sending(send, check).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn silent_queues_that_hold_up_no_other_leave_health_ready() {
    for (silent, other) in [(["first"; 2], None), (QUEUES, Some("first.dead"))] {
        let (broker, client) = with_queues().await;
        let _held = QUEUES.map(|queue| broker.on_publish(queue).hold().always());
        let check = async {
            for _ in 0..20 {
                sleep(7 * SECOND).await;
                assert_eq!(client.health().to_string(), "ready", "{silent:?}");
                if let Some(other) = other {
                    send(&client, Way::Calls, SECOND, [other; 2]).await;
                }
            }
        };
        let send = async || send(&client, Way::Calls, 30 * SECOND, silent).await;
        while_sending(send, check).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_silence_ends_when_no_publish_waits() {
    let (broker, client) = with_queues().await;
    let _held = QUEUES.map(|queue| broker.on_publish(queue).hold().always());
    for _ in 0..2 {
        let check = async {
            sleep(14 * SECOND).await;
            assert!(client.health().is_ready(), "{}", client.health());
            sleep(2 * SECOND).await;
            assert!(!client.health().is_ready());
        };
        tokio::join!(send(&client, Way::Calls, 20 * SECOND, QUEUES), check);
        assert!(client.health().is_ready(), "{}", client.health());
        sleep(11 * SECOND).await;
    }
}

/// The broker owes no answer while the batch waits for its next attempt.
#[tokio::test(start_paused = true)]
async fn the_delay_after_a_nack_is_no_silence() {
    let (broker, client) = with_queues().await;
    let nacks = broker.on_publish("amq.fanout").nack().always();
    let bindings = QUEUES.map(|queue| Binding::queue(queue).to("amq.fanout"));
    let topology = bindings
        .into_iter()
        .fold(Topology::new(), Topology::binding);
    client.declare(topology).await.unwrap();
    let publisher = client.publisher().deadline(290 * SECOND);
    let mut batch = publisher.in_flight(1, 1000).ordered().batch();
    for key in QUEUES {
        batch.add("amq.fanout", key, message("tea"));
    }
    let check = async {
        for _ in 0..280 {
            sleep(SECOND).await;
            assert!(client.health().is_ready(), "{}", client.health());
        }
    };
    tokio::join!(batch.finish(), check);
    assert!(nacks.times_applied() > 4);
}

#[tokio::test(start_paused = true)]
async fn publishes_that_fail_at_once_begin_no_silence() {
    let (broker, client) = with_queues().await;
    let stopped = client.publisher().ordered();
    for _ in 0..5 {
        let failed = stopped.publish("", "nowhere", message("tea")).await;
        failed.unwrap_err();
        sleep(5 * SECOND).await;
    }

    let _late = broker.on_publish(None).delay(SECOND).always();
    let check = async {
        sleep(SECOND / 2).await;
        assert!(client.health().is_ready(), "{}", client.health());
    };
    tokio::join!(send(&client, Way::Calls, 30 * SECOND, QUEUES), check);
}
