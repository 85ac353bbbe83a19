//! Commits into a queue with `reject-publish` that has room for them, or only seems to.

use amqp_client::QueueType::{Classic, Quorum};
use amqp_client::client::Verdict::Ack;
use amqp_client::client::{TxDelivery, TxSubscription};
use amqp_client::codec::MethodId;
use amqp_client::{
    Client, ConnectOptions, DeadLetterStrategy, Message, QueueDeclare, QueueOverflow, QueueType,
    Topology,
};
use amqp_tests::Version;
use futures_util::future::join_all;

use super::consume_tx::{fits, forward, with_room};
use crate::fixtures::queue::*;
use crate::support::*;

on_each_stage!(
    jobs_put_their_next_steps_into_their_own_queue,
    a_lone_publisher_fills_a_queue_to_its_limit,
    commits_stop_at_80_percent_if_the_length_leaves_messages_out,
    an_unseen_overflow_holds_back_an_old_subscription_but_no_new_one,
    an_overflow_that_a_consumer_hides_loses_no_result,
    transactions_that_race_for_the_last_room_lose_nothing,
    our_own_messages_count_with_their_sizes,
    a_large_message_counts_while_smaller_ones_overtake_it,
    a_refusal_by_estimate_names_the_option_that_lifts_it,
    the_questions_of_a_commit_go_out_together,
    the_questions_share_a_channel_if_channels_are_scarce,
);

async fn declare(client: Client, queues: impl IntoIterator<Item = &Queue>) -> Client {
    for queue in queues {
        let topology = Topology::new().queue(queue.declare.clone());
        client.declare(topology).await.unwrap();
    }
    client
}

/// Subscribes to a new queue with so many messages.
async fn jobs(stage: Stage, client: &Client, count: u32) -> TxSubscription {
    let queue = Queue::new(stage, Classic).await;
    queue.fill(0..count).await;
    client.consume_tx(queue.consume()).await.unwrap()
}

async fn with_bytes(stage: Stage, kind: QueueType, limit: u64) -> Queue {
    Queue::with(stage, kind, |queue| {
        queue
            .max_length_bytes(limit)
            .overflow(QueueOverflow::RejectPublish)
    })
    .await
}

async fn result_of_size(jobs: &mut TxSubscription, out: &Queue, size: usize) -> TxDelivery {
    let mut job = soon("a job", jobs.next()).await.unwrap();
    job.publish("", &out.name, Message::new(vec![0; size]))
        .unwrap();
    job
}

async fn jobs_put_their_next_steps_into_their_own_queue(stage: Stage) {
    for workers in [1, 3] {
        let queue = Queue::with(stage, Quorum, |queue| with_room(queue, 200)).await;
        queue.fill(0..180).await;
        let client = declare(queue.client().await, [&queue]).await;
        let steps = Seen::default();
        let work = async || {
            let mut jobs = client
                .consume_tx(queue.consume().prefetch(1))
                .await
                .unwrap();
            while let Some(mut job) = jobs.next().await {
                let step = number(job.body());
                if step < 180 {
                    let next = Message::new((step + 180).to_string());
                    job.publish("", &queue.name, next).unwrap();
                }
                assert!(fits([job]).await, "step {step} with {workers} workers");
                steps.push(step);
            }
        };
        tokio::select! {
            _ = join_all((0..workers).map(|_| work())) => panic!("the subscriptions have ended"),
            steps = steps.at_least(360) => assert_eq!(sorted(steps), Vec::from_iter(0..360)),
        }
    }
}

async fn a_lone_publisher_fills_a_queue_to_its_limit(stage: Stage) {
    for has_acks in [true, false] {
        let by_length = Queue::with(stage, Quorum, |queue| with_room(queue, 20)).await;
        for out in [by_length, with_bytes(stage, Quorum, 1_030_000).await] {
            let client = declare(out.client().await, [&out]).await;
            let (mut jobs, mut transaction) =
                (jobs(stage, &client, 22).await, client.transaction());
            for count in 1..=22 {
                let is_committed = if has_acks {
                    fits([result_of_size(&mut jobs, &out, 50_000).await]).await
                } else {
                    let message = Message::new(vec![0; 50_000]);
                    transaction.publish("", &out.name, message).await.unwrap();
                    transaction.commit().await.is_ok()
                };
                assert_eq!(is_committed, count <= 20, "{count}, acks: {has_acks}");
            }
            out.until_ready(20).await;
        }
    }
}

async fn commits_stop_at_80_percent_if_the_length_leaves_messages_out(stage: Stage) {
    type Change = fn(QueueDeclare) -> QueueDeclare;
    let at_most_once: Change = |queue| queue.dead_letter_exchange("").dead_letter_routing_key("-");
    let at_least_once: Change = |queue| queue.dead_letter_strategy(DeadLetterStrategy::AtLeastOnce);
    let delayed: Change = |queue| {
        (queue.argument("x-delayed-retry-type", "all")).argument("x-delayed-retry-min", 600_000)
    };
    for (change, is_requeued, length) in [
        ((|queue| queue) as Change, false, 50),
        (at_least_once, false, 41),
        (delayed, true, 41),
    ] {
        let declare_out = |queue| change(at_most_once(with_room(queue, 50)));
        let out = Queue::with(stage, Quorum, declare_out).await;
        out.fill(0..43).await;
        let client = declare(out.client().await, [&out]).await;
        for _ in 0..5 {
            let delivery = client.get(&out.name).await.unwrap().unwrap();
            match is_requeued {
                true => delivery.requeue(),
                false => delivery.reject(),
            };
        }
        let mut jobs = jobs(stage, &client, 20).await;
        let mut committed = 0;
        while fits([forward(&mut jobs, "", &out.name).await]).await {
            committed += 1;
        }
        // Older brokers know no delayed retries, and have the requeued messages in the length.
        if is_requeued && stage.version != Version::V4_3 {
            assert_eq!(committed, 0);
        } else {
            assert_eq!(38 + committed, length);
            out.until_ready(length).await;
        }
    }
}

async fn an_unseen_overflow_holds_back_an_old_subscription_but_no_new_one(stage: Stage) {
    for is_own_queue in [false, true] {
        let out = Queue::with(stage, Quorum, |queue| with_room(queue, 50)).await;
        out.fill(0..30 + 2 * u32::from(is_own_queue)).await;
        let client = declare(out.client().await, [&out]).await;
        let mut old = match is_own_queue {
            true => client.consume_tx(out.consume().prefetch(1)).await.unwrap(),
            false => jobs(stage, &client, 3).await,
        };
        let unchecked = out.client().await;
        state_classic(&unchecked, &out.name).await;
        let (mut checked, mut unchecked) = (client.transaction(), unchecked.transaction());
        assert!(fits([forward(&mut old, "", &out.name).await]).await);
        for transaction in [&mut checked, &mut unchecked] {
            transaction
                .publish("", &out.name, message("0"))
                .await
                .unwrap();
            drop(transaction.commit().await.unwrap());
        }
        out.until_ready(33).await;
        out.fill(33..51).await;
        for _ in 45..51 {
            client.get(&out.name).await.unwrap().unwrap().ack();
        }

        // This shows what the broker does to such a channel.
        unchecked
            .publish("", &out.name, message("100"))
            .await
            .unwrap();
        drop(unchecked.commit().await.unwrap());
        for _ in 0..2 {
            assert!(!fits([forward(&mut old, "", &out.name).await]).await);
            checked
                .publish("", &out.name, message("101"))
                .await
                .unwrap();
            checked.commit().await.unwrap_err();
        }
        // The queue rejects the channel for confirms too, which all commits of a client share.
        let other = declare(out.client().await, [&out]).await;
        let mut new = jobs(stage, &other, 1).await;
        assert!(fits([forward(&mut new, "", &out.name).await]).await);
        let rest = sorted(out.rest().await);
        assert_eq!((rest.len(), &rest[45..]), (46, &[50][..]));
    }
}

/// The queue ends up with just the length that our own commit has given it.
async fn an_overflow_that_a_consumer_hides_loses_no_result(stage: Stage) {
    let out = Queue::with(stage, Quorum, |queue| with_room(queue, 10)).await;
    out.fill(0..8).await;
    let client = declare(out.client().await, [&out]).await;
    let mut jobs = jobs(stage, &client, 2).await;
    assert!(fits([forward(&mut jobs, "", &out.name).await]).await);
    out.fill(9..11).await;
    let _reader = client.consume(out.consume().prefetch(2)).await.unwrap();
    out.until_ready(9).await;
    assert!(!fits([forward(&mut jobs, "", &out.name).await]).await);
}

async fn transactions_that_race_for_the_last_room_lose_nothing(stage: Stage) {
    let out = Queue::with(stage, Quorum, |queue| with_room(queue, 50)).await;
    out.fill(0..49).await;
    let client = declare(out.client().await, [&out]).await;
    let commit = async || {
        let mut transaction = client.transaction();
        transaction
            .publish("", &out.name, message("49"))
            .await
            .unwrap();
        usize::from(transaction.commit().await.is_ok())
    };
    let committed: usize = join_all((0..8).map(|_| commit())).await.iter().sum();
    assert_eq!((committed, out.rest().await.len()), (1, 50));
}

async fn our_own_messages_count_with_their_sizes(stage: Stage) {
    for kind in [Quorum, Classic] {
        let out = with_bytes(stage, kind, 100 << 20).await;
        let client = declare(out.client().await, [&out]).await;
        let mut jobs = jobs(stage, &client, 300).await;
        for done in 0..300 {
            let size = if done == 0 { 1 << 20 } else { 100 };
            let job = result_of_size(&mut jobs, &out, size).await;
            assert!(fits([job]).await, "{kind:?} stops at {done}");
        }
        out.until_ready(300).await;
    }
}

async fn a_large_message_counts_while_smaller_ones_overtake_it(stage: Stage) {
    let out = with_bytes(stage, Classic, 1000).await;
    let client = declare(out.client().await, [&out]).await;
    let mut jobs = jobs(stage, &client, 5).await;
    for size in [700, 10, 10] {
        assert!(fits([result_of_size(&mut jobs, &out, size).await]).await);
    }
    let large = client.get(&out.name).await.unwrap().unwrap();
    client.get(&out.name).await.unwrap().unwrap().ack();
    large.requeue();
    out.until_ready(2).await;
    assert!(!fits([result_of_size(&mut jobs, &out, 291).await]).await);
    assert!(fits([result_of_size(&mut jobs, &out, 290).await]).await);
}

async fn a_refusal_by_estimate_names_the_option_that_lifts_it(stage: Stage) {
    let out = with_bytes(stage, Quorum, 100_000).await;
    out.fill(0..20).await;
    let checking = options(out.proxy.address());
    let unchecked = checking.clone().skip_full_queue_check();
    for (options, is_checked) in [(checking, true), (unchecked, false)] {
        let client = declare(connect(options).await, [&out]).await;
        let (mut jobs, mut transaction) = (jobs(stage, &client, 1).await, client.transaction());
        let message = Message::new(vec![0; 10_000]);
        transaction.publish("", &out.name, message).await.unwrap();
        let job = result_of_size(&mut jobs, &out, 10_000).await;
        for result in [job.commit(Ack).await, transaction.commit().await] {
            assert_eq!(result.is_err(), is_checked);
            if let Err(error) = result {
                let text = format!("{error:#}");
                assert!(text.contains("an estimate"), "{text}");
                assert!(
                    text.contains("ClientOptions::skip_full_queue_check"),
                    "{text}"
                );
            }
        }
    }
    out.until_ready(22).await;
}

async fn ten_queues(stage: Stage) -> Vec<Queue> {
    join_all((0..10).map(|_| Queue::with(stage, Classic, |queue| with_room(queue, 2)))).await
}

async fn commit_into_each(jobs: &mut TxSubscription, queues: &[Queue]) -> bool {
    let mut deliveries = Vec::new();
    for queue in queues {
        deliveries.push(forward(jobs, "", &queue.name).await);
    }
    fits(deliveries).await
}

async fn the_questions_of_a_commit_go_out_together(stage: Stage) {
    let queues = ten_queues(stage).await;
    let client = declare(queues[0].client().await, &queues).await;
    let mut jobs = jobs(stage, &client, 20).await;
    assert!(commit_into_each(&mut jobs, &queues).await);
    let proxy = &queues[0].proxy;
    let (link, before) = (proxy.link(0).await, proxy.count(MethodId::QUEUE_DECLARE));
    link.to_client().hold();
    let answer = async {
        until("ten questions", || {
            proxy.count(MethodId::QUEUE_DECLARE) == before + 10
        })
        .await;
        link.to_client().release();
    };
    assert!(tokio::join!(commit_into_each(&mut jobs, &queues), answer).0);
}

async fn the_questions_share_a_channel_if_channels_are_scarce(stage: Stage) {
    for channel_max in [2, 16] {
        let queues = ten_queues(stage).await;
        queues[7].fill(0..1).await;
        let options = ConnectOptions::try_from(queues[0].uri()).unwrap();
        let client = declare(
            connect(quick(options.channel_max(channel_max))).await,
            &queues,
        )
        .await;
        let mut jobs = jobs(stage, &client, 20).await;
        assert!(commit_into_each(&mut jobs, &queues).await);
        assert!(!commit_into_each(&mut jobs, &queues).await);
    }
}
