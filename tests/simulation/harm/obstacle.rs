//! Keeps the copies of `Client` out of their queue, at the beginning of a run.

use std::time::Duration;

use amqp_client::{Connection, Message};
use tokio::time::{Instant, sleep};

use crate::Result;
use crate::queue::KEY;
use crate::scene::Scene;
use crate::words::Obstacle;

const OBSTACLE_TIME: Duration = Duration::from_secs(30);
const REFILL_INTERVAL: Duration = Duration::from_millis(250);
/// The number of each message that only fills the queue. No outcome counts these.
const FILLER: u32 = 9999;
/// With more, a quick program would never let the queue fill.
const MOST_FILLERS: usize = 150;

pub(crate) async fn keep_up(scene: &Scene, connection: &Connection) -> Result {
    let end = scene.start + OBSTACLE_TIME;
    match scene.world.obstacle {
        Obstacle::Open => Ok(()),
        Obstacle::Alarm => {
            scene.stay_busy_until(end);
            scene.node.alarm(OBSTACLE_TIME).await
        }
        Obstacle::FullQueue => {
            scene.stay_busy_until(end);
            keep_full(connection, &scene.queue.name, end).await
        }
    }
}

async fn keep_full(connection: &Connection, exchange: &str, end: Instant) -> Result {
    let channel = connection.open_channel().await?.confirm_select().await?;
    let mut fillers = 0;
    while fillers < MOST_FILLERS && Instant::now() < end {
        let filler = Message::new(FILLER.to_string());
        let outcome = channel.publish(exchange, KEY, filler).await?.await;
        match outcome.into_result() {
            Ok(()) => fillers += 1,
            Err(_) => sleep(REFILL_INTERVAL).await,
        }
    }
    Ok(())
}
