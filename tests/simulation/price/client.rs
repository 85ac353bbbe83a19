//! The programs on `Client`.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use amqp_client::prelude::*;
use futures_util::future::{join_all, try_join_all};
use tokio::sync::{Semaphore, oneshot};

use super::stage::{Result, Stage, tea};

pub(super) async fn hello_world(stage: Stage) -> Result {
    let client = stage.client().await?;
    client.declare(only(durable("jobs"))).await?;
    client.publisher().publish("", "jobs", tea()).await?;
    let mut jobs = client.consume(Consume::new("jobs")).await?;
    jobs.next().await.unwrap().ack();
    client.close().await?;
    stage.expect("jobs", 0)
}

pub(super) async fn declare_and_publish_one(stage: Stage) -> Result {
    let client = stage.client().await?;
    client.declare(only(durable("jobs"))).await?;
    client.publisher().publish("", "jobs", tea()).await?;
    client.close().await?;
    stage.expect("jobs", 1)
}

pub(super) async fn two_readers_share_20_jobs(stage: Stage) -> Result {
    stage.fill("jobs", 20);
    let client = stage.client().await?;
    let reader = async |_| -> Result {
        let mut jobs = client.consume(Consume::new("jobs").prefetch(1)).await?;
        for _ in 0..10 {
            jobs.next().await.unwrap().ack();
        }
        Ok(())
    };
    try_join_all((0..2).map(reader)).await?;
    client.close().await?;
    stage.expect("jobs", 0)
}

pub(super) async fn subscribe_to_a_topic(stage: Stage) -> Result {
    let client = stage.client().await?;
    let topology = Topology::new()
        .exchange(ExchangeDeclare::new("logs", ExchangeKind::Topic))
        .server_named_queue("kernel", QueueDeclare::new("").exclusive())
        .binding(Binding::queue("kernel").to("logs").key("kern.#"));
    client.declare(topology).await?;
    let mut logs = client.consume(Consume::new("kernel").no_ack()).await?;
    client.publisher().publish("logs", "kern", tea()).await?;
    assert_eq!(logs.next().await.unwrap().body(), b"tea");
    Ok(client.close().await?)
}

pub(super) async fn serve_20_requests(stage: Stage) -> Result {
    let client = stage.client().await?;
    let (stop, stopped) = oneshot::channel::<()>();
    let answer = |_| ready(Ok::<_, !>(tea()));
    let server = client
        .server("tea")
        .run(answer, async { drop(stopped.await) });
    let requests = async {
        for _ in 0..20 {
            let reply = client.requester().request("tea", tea()).await;
            assert_eq!(reply.unwrap().body(), b"tea");
        }
        drop(stop);
    };
    tokio::join!(server, requests).0?;
    client.close().await?;
    stage.expect("tea", 0)
}

pub(super) async fn ten_batches_of_100(stage: Stage) -> Result {
    stage.fill("jobs", 0);
    let client = stage.client().await?;
    for _ in 0..10 {
        let mut batch = client.publisher().batch();
        for _ in 0..100 {
            batch.add("", "jobs", tea());
        }
        assert!(batch.finish().await.iter().all(|outcome| outcome.is_ok()));
    }
    client.close().await?;
    stage.expect("jobs", 1000)
}

pub(super) async fn ten_ordered_pages_of_100(stage: Stage) -> Result {
    stage.fill("jobs", 0);
    let client = stage.client().await?;
    for _ in 0..10 {
        let publisher = client.publisher().ordered();
        try_join_all((0..100).map(|_| publisher.publish("", "jobs", tea()))).await?;
    }
    client.close().await?;
    stage.expect("jobs", 1000)
}

pub(super) async fn fire_and_forget_100(stage: Stage) -> Result {
    stage.fill("jobs", 0);
    let client = stage.client().await?;
    for _ in 0..100 {
        client.fire_and_forget().publish("", "jobs", tea()).await?;
    }
    client.close().await?;
    stage.expect("jobs", 100)
}

pub(super) async fn a_worker_handles_100_jobs(stage: Stage, existing: &[&str]) -> Result {
    stage.fill("jobs", 100);
    existing.iter().for_each(|queue| stage.fill(queue, 0));
    let client = stage.client().await?;
    let handled = Arc::new(Semaphore::new(0));
    let all_handled = handled.clone().acquire_many_owned(100);
    let handle = move |_| {
        handled.add_permits(1);
        ready(Ok::<_, !>(()))
    };
    let worker = client.worker("jobs").concurrency(20);
    worker
        .run(handle, async { drop(all_handled.await) })
        .await?;
    client.close().await?;
    stage.expect("jobs", 0)
}

/// Who publishes the message that follows on a job.
pub(super) enum Sender {
    Handler,
    Worker,
}

pub(super) async fn pass_100_jobs_on(stage: Stage, sender: Sender) -> Result {
    stage.fill("jobs", 100);
    stage.fill("results", 0);
    let client = stage.client().await?;
    let handled = Arc::new(Semaphore::new(0));
    let all_handled = handled.clone().acquire_many_owned(100);
    let stop = async { drop(all_handled.await) };
    let result = move || {
        handled.add_permits(1);
        Publication::new("", "results", Message::new("done")).unwrap()
    };

    let worker = client.worker("jobs").concurrency(20).dead_letter_failures();
    match sender {
        Sender::Handler => {
            let publisher = client.publisher();
            let handle = move |_| {
                let publisher = publisher.clone();
                let result = result();
                async move { publisher.publish_again(result).await.map(drop) }
            };
            worker.run(handle, stop).await?;
        }
        Sender::Worker => {
            let handle = move |_| ready(Ok::<_, !>([result()]));
            worker.run_with_results(handle, stop).await?;
        }
    }
    client.close().await?;
    stage.expect("results", 100)
}

pub(super) async fn close_after_100_acks(stage: Stage, queue: QueueDeclare) -> Result {
    let client = stage.client().await?;
    client.declare(only(queue)).await?;
    stage.fill("jobs", 100);
    let mut jobs = client.consume(Consume::new("jobs")).await?;
    for _ in 0..100 {
        jobs.next().await.unwrap().ack();
    }
    client.close().await?;
    stage.expect("jobs", 0)
}

pub(super) async fn leave_a_backlog(stage: Stage) -> Result {
    stage.fill("jobs", 500);
    let client = stage.client().await?;
    let mut jobs = client.consume(Consume::new("jobs")).await?;
    for _ in 0..50 {
        jobs.next().await.unwrap().ack();
    }
    client.close().await?;
    stage.expect("jobs", 450)
}

pub(super) async fn read_300_from_a_stream(stage: Stage) -> Result {
    let client = stage.client().await?;
    client.declare(only(jobs(QueueType::Stream))).await?;
    stage.fill("jobs", 300);
    let from_start = Consume::new("jobs").stream_offset(StreamOffset::First);
    let mut jobs = client.consume(from_start).await?;
    for _ in 0..300 {
        jobs.next().await.unwrap().ack();
    }
    Ok(client.close().await?)
}

pub(super) async fn subscribe_for_each_of_20_jobs(stage: Stage) -> Result {
    stage.fill("jobs", 0);
    let client = stage.client().await?;
    for _ in 0..20 {
        let mut jobs = client.consume(Consume::new("jobs")).await?;
        stage.fill("jobs", 1);
        jobs.next().await.unwrap().ack();
    }
    client.close().await?;
    stage.expect("jobs", 0)
}

pub(super) async fn tasks_get_10_each(stage: Stage, tasks: usize) -> Result {
    stage.fill("jobs", tasks * 10);
    let client = stage.client().await?;
    let task = async |_| -> Result {
        for _ in 0..10 {
            client.get("jobs").await?.unwrap().ack();
        }
        Ok(())
    };
    try_join_all((0..tasks).map(task)).await?;
    client.close().await?;
    stage.expect("jobs", 0)
}

pub(super) async fn get_100_and_then_ack(stage: Stage) -> Result {
    let client = stage.client().await?;
    client.declare(only(jobs(QueueType::Classic))).await?;
    stage.fill("jobs", 100);
    let mut held = Vec::new();
    for _ in 0..100 {
        held.push(client.get("jobs").await?.unwrap());
    }
    for job in held {
        job.ack();
    }
    client.close().await?;
    stage.expect("jobs", 0)
}

pub(super) async fn poll_an_empty_queue_20_times(stage: Stage) -> Result {
    stage.fill("jobs", 0);
    let client = stage.client().await?;
    for _ in 0..20 {
        assert!(client.get("jobs").await?.is_none());
    }
    Ok(client.close().await?)
}

pub(super) async fn replay_351_parked_messages(stage: Stage) -> Result {
    stage.fill("jobs", 0);
    stage.fill("jobs.parked", 351);
    let client = stage.client().await?;
    client.replay_parked("jobs").await?;
    client.close().await?;
    stage.expect("jobs.parked", 0)?;
    stage.expect("jobs", 351)
}

pub(super) async fn fifty_tasks_publish_10_each(stage: Stage) -> Result {
    stage.fill("jobs", 0);
    let client = stage.client().await?;
    let task = async |_| -> Result {
        for _ in 0..10 {
            client.publisher().publish("", "jobs", tea()).await?;
        }
        Ok(())
    };
    try_join_all((0..50).map(task)).await?;
    client.close().await?;
    stage.expect("jobs", 500)
}

pub(super) async fn ordered_publishers_send_each_second(stage: Stage) -> Result {
    stage.fill("jobs", 0);
    let client = stage.client().await?;
    let publishers = Vec::from_iter((0..64).map(|_| client.publisher().ordered()));
    for _ in 0..50 {
        let publishes = publishers
            .iter()
            .map(|publisher| publisher.publish("", "jobs", tea()));
        try_join_all(publishes).await?;
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    client.close().await?;
    stage.expect("jobs", 3200)
}

pub(super) async fn declare_and_consume_96_queues(stage: Stage) -> Result {
    let client = stage.client().await?;
    let names = Vec::from_iter((0..96).map(|number| format!("jobs.{number}")));
    let mut topology = Topology::new();
    for name in &names {
        let binding = Binding::queue(name).to("amq.fanout");
        topology = topology.queue(durable(name)).binding(binding);
    }
    client.declare(topology).await?;
    client.publisher().publish("amq.fanout", "", tea()).await?;
    let consumes = names.iter().map(|name| client.consume(Consume::new(name)));
    for mut jobs in try_join_all(consumes).await? {
        jobs.next().await.unwrap().ack();
    }
    client.close().await?;
    names.iter().try_for_each(|name| stage.expect(name, 0))
}

pub(super) async fn miss_2000_bindings(stage: Stage, exchange: ExchangeDeclare) -> Result {
    stage.fill("jobs", 0);
    let client = stage.client().await?;
    let mut topology = Topology::new().exchange(exchange);
    for number in 0..2000 {
        let pattern = format!("order.{number}.*");
        topology = topology.binding(Binding::queue("jobs").to("shop").key(&pattern));
    }
    client.declare(topology).await?;
    let publisher = client.publisher();
    for _ in 0..10 {
        let publishes = (0..3).map(|_| publisher.publish("shop", "nobody", tea()));
        for outcome in join_all(publishes).await {
            let reason = outcome.unwrap_err().reason;
            assert!(matches!(reason, FailureReason::Unroutable { .. }));
        }
    }
    publisher.publish("shop", "order.7.paid", tea()).await?;
    client.close().await?;
    stage.expect("jobs", 1)
}

pub(super) async fn commit_20_publishes(stage: Stage) -> Result {
    let client = stage.client().await?;
    client.declare(only(jobs(QueueType::Classic))).await?;
    let mut transaction = client.transaction();
    for _ in 0..20 {
        transaction.publish("", "jobs", tea()).await?;
        assert!(transaction.commit().await?.returned.is_empty());
    }
    client.close().await?;
    stage.expect("jobs", 20)
}

/// Commits `size` messages at a time, into a queue that is not in the topology.
pub(super) async fn begin_20_transactions(stage: Stage, size: usize) -> Result {
    stage.fill("jobs", 0);
    let client = stage.client().await?;
    for _ in 0..20 {
        let mut transaction = client.transaction();
        for _ in 0..size {
            transaction.publish("", "jobs", tea()).await?;
        }
        assert!(transaction.commit().await?.returned.is_empty());
    }
    client.close().await?;
    stage.expect("jobs", 20 * size)
}

pub(super) async fn commit_into_100_queues_of_others(stage: Stage) -> Result {
    let names = Vec::from_iter((0..100).map(|number| format!("inbox.{number}")));
    let client = stage.client().await?;
    let mut transaction = client.transaction();
    for name in &names {
        stage.fill(name, 0);
        transaction.publish("", name, tea()).await?;
    }
    assert!(transaction.commit().await?.returned.is_empty());
    client.close().await?;
    names.iter().try_for_each(|name| stage.expect(name, 1))
}

/// `stated` is the queue `results`, if the topology has it.
pub(super) async fn commit_20_acks_with_results(
    stage: Stage,
    stated: Option<QueueDeclare>,
) -> Result {
    stage.fill("jobs", 20);
    stage.fill("results", 0);
    let client = stage.client().await?;
    client
        .declare(stated.map_or_else(Topology::new, only).passive())
        .await?;
    let mut jobs = client.consume_tx(Consume::new("jobs")).await?;
    for _ in 0..20 {
        let mut job = jobs.next().await.unwrap();
        job.publish("", "results", tea())?;
        assert!(job.commit(Verdict::Ack).await?.returned.is_empty());
    }
    client.close().await?;
    stage.expect("jobs", 0).and(stage.expect("results", 20))
}

pub(super) async fn commit_next_steps_into_a_nearly_full_queue(stage: Stage) -> Result {
    let client = stage.client().await?;
    let queue = rejecting("jobs").max_length(200);
    client.declare(only(queue)).await?;
    stage.fill("jobs", 180);
    let mut jobs = client.consume_tx(Consume::new("jobs").prefetch(10)).await?;
    for _ in 0..360 {
        let mut job = jobs.next().await.unwrap();
        if job.body() == b"tea" {
            job.publish("", "jobs", Message::new("last step"))?;
        }
        assert!(job.commit(Verdict::Ack).await?.returned.is_empty());
    }
    client.close().await?;
    stage.expect("jobs", 0)
}

pub(super) async fn commit_a_large_result_and_299_small_ones(stage: Stage) -> Result {
    let client = stage.client().await?;
    let queue = rejecting("results").max_length_bytes(100 << 20);
    client.declare(only(queue)).await?;
    let mut transaction = client.transaction();
    for size in [1 << 20].into_iter().chain([100; 299]) {
        let result = Message::new(vec![0; size]);
        transaction.publish("", "results", result).await?;
        assert!(transaction.commit().await?.returned.is_empty());
    }
    client.close().await?;
    stage.expect("results", 300)
}

pub(super) async fn commit_5_times_into_ten_queues_with_limits(stage: Stage) -> Result {
    let client = stage.client().await?;
    let names = Vec::from_iter((0..10).map(|number| format!("results.{number}")));
    let queues = names.iter().map(|name| rejecting(name).max_length(1000));
    let topology = queues.fold(Topology::new(), Topology::queue);
    client.declare(topology).await?;
    let mut transaction = client.transaction();
    for _ in 0..5 {
        for name in &names {
            transaction.publish("", name, tea()).await?;
        }
        assert!(transaction.commit().await?.returned.is_empty());
    }
    client.close().await?;
    names.iter().try_for_each(|name| stage.expect(name, 5))
}

pub(super) fn jobs(kind: QueueType) -> QueueDeclare {
    durable("jobs").queue_type(kind)
}

pub(super) fn results() -> QueueDeclare {
    durable("results")
}

pub(super) fn shop() -> ExchangeDeclare {
    ExchangeDeclare::new("shop", ExchangeKind::Topic).durable()
}

fn durable(name: &str) -> QueueDeclare {
    QueueDeclare::new(name).durable()
}

fn rejecting(name: &str) -> QueueDeclare {
    durable(name)
        .queue_type(QueueType::Quorum)
        .overflow(QueueOverflow::RejectPublish)
}

fn only(queue: QueueDeclare) -> Topology {
    Topology::new().queue(queue)
}
