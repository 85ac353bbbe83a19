//! The other side of a job without a backlog. It is the same for each contestant.

use std::net::SocketAddr;
use std::time::Duration;

use amqp_client::{Channel, Client, Connection, Message, QueueDeclare};
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::{interval, sleep};

use crate::load::Failure;
use crate::load::rates::{QUEUE, body, stamped_body, uri};

/// The messages a second of live traffic.
pub(super) const LIVE_RATE: u32 = 1_000;
/// The requests that await their replies at a time.
pub(super) const REQUESTS_AT_ONCE: usize = 100;
const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(super) async fn wait_for_consumer(channel: &Channel) -> Result<(), Failure> {
    let inspect = || channel.queue_declare(QueueDeclare::new(QUEUE).passive());
    while inspect().await?.consumer_count == 0 {
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Publishes at a steady rate. Each body says when it was published.
pub(super) async fn live(address: SocketAddr) -> Result<!, Failure> {
    let connection = Connection::open(uri(address).as_str()).await?;
    let channel = connection.open_channel().await?;
    let mut ticks = interval(Duration::from_secs(1) / LIVE_RATE);
    loop {
        ticks.tick().await;
        let message = Message::new(stamped_body()).persistent();
        channel.publish("", QUEUE, message).await?;
    }
}

/// Sends a new request for each reply.
pub(super) async fn requests(address: SocketAddr) -> Result<!, Failure> {
    let client = Client::connect(uri(address).as_str()).await?;
    let requester = client.requester();
    let request = || requester.request(QUEUE, Message::new(body()));
    let mut replies = stream::repeat_with(request).buffer_unordered(REQUESTS_AT_ONCE);
    loop {
        replies.try_next().await?;
    }
}
