//! Replays into a queue that may drop its oldest messages, and has no consumer.

use std::time::Duration;

use amqp_broker::{Broker, Permissions};
use amqp_client::QueueType::{Classic, Quorum};
use amqp_client::codec::{MethodId, queue};
use amqp_client::prelude::*;
use amqp_client::proto;
use amqp_tests::Version;
use amqp_tests::proxy::{Passing, Unit};

use crate::fixtures::queue::{Queue, Stage, number, sorted};
use crate::support::*;

on_each_stage!(
    a_replay_stops_at_the_first_round_that_pushes_messages_out,
    a_replay_goes_on_if_a_time_to_live_explains_the_length,
    a_replay_goes_on_when_others_use_its_queue,
);

async fn a_replay_stops_at_the_first_round_that_pushes_messages_out(stage: Stage) {
    // The rounds begin small even if the filter has passed over many messages.
    for (kind, first) in [(Classic, 0), (Quorum, 0), (Classic, 100)] {
        let target = Queue::with(stage, kind, |queue| queue.max_length(10)).await;
        let parked = Queue::new(stage, Classic).await;
        target.fill(1000..1005).await;
        parked.fill(0..first + 50).await;
        let client = parked.client().await;

        let choose = |message: &proto::Delivery| number(message.body()) >= first;
        let replayed = client.replay(&parked.name, &target.name, choose).await;
        let error = replayed.unwrap_err().to_string();
        assert!(error.contains("after 3 messages"), "{error}");
        assert_eq!(client.metrics().losses, 1);

        // The rounds have 1, 2 and 4 messages.
        let kept = (1002..1005).chain(first..first + 7);
        assert_eq!(target.rest().await, Vec::from_iter(kept));
        parked.until_ready(first + 47).await;
        let left = (0..first).chain(first + 3..first + 50);
        assert_eq!(sorted(parked.rest().await), Vec::from_iter(left));
    }
}

/// The copies expire at once.
async fn a_replay_goes_on_if_a_time_to_live_explains_the_length(stage: Stage) {
    for sign in ["topology", "expiration", "dead letter"] {
        let dead = Queue::new(stage, Classic).await;
        let expiring = |queue: QueueDeclare| {
            let queue = queue.message_ttl(Duration::ZERO).dead_letter_exchange("");
            queue.dead_letter_routing_key(&dead.name)
        };
        let target = Queue::with(stage, Classic, expiring).await;
        let message = Message::new("0");
        let (queue, message) = match sign {
            "topology" => (&dead, message),
            "expiration" => (&dead, message.expiration("3600000")),
            _ => (&target, message),
        };
        queue.publish("", &queue.name, message).await;
        dead.until_ready(1).await;

        let client = match sign {
            "topology" => target.client_that_knows().await,
            _ => target.client().await,
        };
        let replayed = client.replay(&dead.name, &target.name, |_| true).await;
        assert_eq!(replayed.unwrap(), 1, "{sign}");
        assert_eq!(client.metrics().losses, 0, "{sign}");
    }
}

async fn a_replay_goes_on_when_others_use_its_queue(stage: Stage) {
    for other in ["consumer", "publisher", "purge of a queue that rejects"] {
        let rejecting = |queue: QueueDeclare| queue.overflow(QueueOverflow::RejectPublish);
        let target = Queue::with(stage, Quorum, rejecting).await;
        let parked = Queue::new(stage, Classic).await;
        target.fill(1000..1020).await;
        parked.fill(0..100).await;
        target.proxy.round_trip(Duration::from_millis(20));
        let client = match other {
            "consumer" | "publisher" => target.client().await,
            _ => target.client_that_knows().await,
        };

        let join_in = async {
            target.until_ready_in(21..=120).await;
            match other {
                "consumer" => return target.operator.consume(target.consume()).await.ok(),
                "publisher" => target.fill(2000..2050).await,
                _ => _ = target.operator.queue_purge(&target.name).await.unwrap(),
            }
            None
        };
        let replay = client.replay(&parked.name, &target.name, |_| true);
        let (replayed, _consumer) = tokio::join!(replay, join_in);
        assert_eq!(replayed.unwrap(), 100, "{other}");
        assert_eq!(client.metrics().losses, 0, "{other}");
    }
}

/// A quorum queue that does not answer in time has the length 0.
#[tokio::test]
async fn a_replay_asks_again_before_it_believes_a_shortfall() {
    let stage = Stage::in_memory(Version::V4_3).await;
    let target = Queue::new(stage, Quorum).await;
    let parked = Queue::new(stage, Classic).await;
    parked.fill(0..10).await;
    parked.proxy.hook(|| {
        let mut has_lied = false;
        Box::new(move |passing, out| {
            if let Passing::Server(unit) = &passing
                && let Some(mut found) = unit.typed::<queue::DeclareOk<'static>>()
                && found.message_count == 3
                && !has_lied
            {
                has_lied = true;
                found.message_count = 0;
                return out.tell_client(&Unit::method(unit.channel, &found));
            }
            out.pass(passing);
        })
    });
    let client = parked.client().await;
    let replayed = client.replay(&parked.name, &target.name, |_| true).await;
    assert_eq!(replayed.unwrap(), 10);
    // One question comes before the four rounds.
    assert_eq!(parked.proxy.count(MethodId::QUEUE_DECLARE), 1 + 4 + 1);
}

#[tokio::test(start_paused = true)]
async fn a_replay_needs_no_right_on_its_queue_and_no_further_channel() {
    for (read, channel_max) in [("parked$", 100), (".*", 1)] {
        let permissions = Permissions::new("^$", "^amq.default$", read).unwrap();
        let builder = Broker::builder().version(amqp_broker::Version::V4_3);
        let builder = builder.permissions("guest", "/", permissions);
        let broker = std::sync::Arc::new(builder.start().await.unwrap());
        let (work, parked) = (broker.queue("work"), broker.queue("work.parked"));
        assert!(work.declare() && parked.declare());
        assert!((0..10).all(|_| parked.put("tea")));

        let options = quick(ConnectOptions::new().channel_max(channel_max));
        let client = connect(over_pipes(options, broker.clone())).await;
        assert_eq!(client.replay_parked("work").await.unwrap(), 10, "{read}");
        assert_eq!((work.ready(), parked.ready()), (10, 0), "{read}");
    }
}
