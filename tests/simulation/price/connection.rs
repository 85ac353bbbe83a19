//! The programs on `Connection`.

use amqp_client::{
    Channel, ConnectOptions, Connection, Consume, DIRECT_REPLY_TO, Outcome, QueueDeclare, QueueType,
};
use futures_util::future::try_join_all;

use super::stage::{Result, Stage, tea};

pub(super) async fn confirm_100_publishes(stage: Stage) -> Result {
    let connection = stage.connection().await?;
    let channel = connection.open_channel().await?.confirm_select().await?;
    channel.queue_declare(jobs()).await?;
    let mut confirms = Vec::new();
    for _ in 0..100 {
        confirms.push(channel.publish("", "jobs", tea().mandatory()).await?);
    }
    for confirm in confirms {
        assert!(matches!(confirm.await, Outcome::Acked));
    }
    connection.close().await?;
    stage.expect("jobs", 100)
}

pub(super) async fn hello_world(stage: Stage) -> Result {
    let connection = stage.connection().await?;
    let channel = connection.open_channel().await?;
    channel.queue_declare(jobs()).await?;
    channel.publish("", "jobs", tea()).await?;
    let mut jobs = channel.consume(Consume::new("jobs")).await?;
    jobs.next().await.unwrap()?.ack()?;
    connection.close().await?;
    stage.expect("jobs", 0)
}

pub(super) async fn commit_20_acks_with_results(stage: Stage) -> Result {
    stage.fill("jobs", 20);
    stage.fill("results", 0);
    let connection = stage.connection().await?;
    let mut channel = connection.open_channel().await?.tx_select().await?;
    let mut jobs = channel.consume(Consume::new("jobs")).await?;
    for _ in 0..20 {
        jobs.next().await.unwrap()?.ack()?;
        channel.publish("", "results", tea().mandatory()).await?;
        assert!(channel.commit().await?.returned.is_empty());
    }
    connection.close().await?;
    stage.expect("jobs", 0).and(stage.expect("results", 20))
}

pub(super) async fn get_100_messages(stage: Stage) -> Result {
    stage.fill("jobs", 100);
    let connection = stage.connection().await?;
    let channel = connection.open_channel().await?;
    for _ in 0..100 {
        channel.get("jobs").await?.unwrap().delivery.ack()?;
    }
    connection.close().await?;
    stage.expect("jobs", 0)
}

pub(super) async fn close_after_100_acks(stage: Stage, kind: QueueType) -> Result {
    let connection = stage.connection().await?;
    let channel = connection.open_channel().await?;
    channel.queue_declare(jobs().queue_type(kind)).await?;
    stage.fill("jobs", 100);
    let mut jobs = channel.consume(Consume::new("jobs")).await?;
    for _ in 0..100 {
        jobs.next().await.unwrap()?.ack()?;
    }
    channel.close().await?;
    connection.close().await?;
    stage.expect("jobs", 0)
}

pub(super) async fn flush_100_acks_and_publishes(stage: Stage, kind: QueueType) -> Result {
    let connection = stage.connection().await?;
    let channel = connection.open_channel().await?;
    channel.queue_declare(jobs().queue_type(kind)).await?;
    stage.fill("jobs", 100);
    stage.fill("results", 0);
    let mut jobs = channel.consume(Consume::new("jobs").prefetch(10)).await?;
    for _ in 0..100 {
        jobs.next().await.unwrap()?.ack()?;
        channel.publish("", "results", tea()).await?;
    }
    channel.flush().await?;
    stage.expect("jobs", 0).and(stage.expect("results", 100))?;
    Ok(connection.close().await?)
}

pub(super) async fn publish_100_and_flush(stage: Stage) -> Result {
    stage.fill("jobs", 0);
    let connection = stage.connection().await?;
    let channel = connection.open_channel().await?;
    for _ in 0..100 {
        channel.publish("", "jobs", tea()).await?;
    }
    channel.flush().await?;
    stage.expect("jobs", 100)?;
    Ok(connection.close().await?)
}

pub(super) async fn fifty_tasks_with_a_channel_each(stage: Stage) -> Result {
    stage.fill("jobs", 0);
    let connection = stage.connection().await?;
    let task = async |_| -> Result {
        let channel = connection.open_channel().await?.confirm_select().await?;
        let confirm = channel.publish("", "jobs", tea()).await?;
        assert!(matches!(confirm.await, Outcome::Acked));
        Ok(channel.close().await?)
    };
    try_join_all((0..50).map(task)).await?;
    connection.close().await?;
    stage.expect("jobs", 50)
}

pub(super) async fn close_a_channel_for_each_of_20_requests(stage: Stage) -> Result {
    stage.fill("requests", 0);
    let connection = stage.connection().await?;
    for _ in 0..20 {
        let channel = connection.open_channel().await?;
        request_and_reply(&channel).await?;
        channel.close().await?;
    }
    Ok(connection.close().await?)
}

/// Also plays the server.
async fn request_and_reply(channel: &Channel) -> Result {
    let mut replies = channel.consume(Consume::direct_reply_to()).await?;
    let request = tea().reply_to(DIRECT_REPLY_TO);
    channel.publish("", "requests", request).await?;
    let request = channel.get_no_ack("requests").await?.unwrap().delivery;
    let reply_to = request.properties().reply_to.clone().unwrap();
    channel.publish("", reply_to, tea()).await?;
    assert_eq!(replies.next().await.unwrap()?.body(), b"tea");
    Ok(())
}

pub(super) async fn drop_a_channel_for_each_of_20_jobs(stage: Stage) -> Result {
    let options = ConnectOptions::new().channel_max(16);
    let connection = Connection::open_over(stage.stream(), options).await?;
    for _ in 0..20 {
        let channel = connection.open_channel().await?;
        stage.fill("jobs", 1);
        let mut jobs = channel.consume(Consume::new("jobs")).await?;
        jobs.next().await.unwrap()?.ack()?;
    }
    connection.close().await?;
    stage.expect("jobs", 0)
}

fn jobs() -> QueueDeclare {
    QueueDeclare::new("jobs").durable()
}
