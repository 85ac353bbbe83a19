//! Another program that reads the queue while it is listed. It is the same beside both programs.

use std::time::Duration;

use amqp_client::{Channel, Delivery};
use tokio::time::{Instant, sleep};

use crate::Result;
use crate::operator::id_of;
use crate::scene::{Call, Scene};
use crate::words::Event;

/// How many messages the second reader handles.
const HANDLED: usize = 3;
const BETWEEN_GETS: Duration = Duration::from_millis(2);

/// Begins when the listing has shown its first message. Most worlds have no such program.
pub(crate) async fn run(scene: &Scene) -> Result {
    let event = scene.world.event;
    if !matches!(event, Event::SecondReader | Event::SecondListing) {
        return Ok(());
    }
    // Its first get has to come before the second one of the listing.
    let connection = scene.node.connect_without_latency().await?;
    let channel = connection.open_channel().await?;
    scene.event_has_come.cancelled().await;

    match event {
        Event::SecondListing => list(scene, &channel).await?,
        _ => handle_some(scene, &channel).await?,
    }
    channel.close().await?;
    Ok(connection.close().await?)
}

async fn list(scene: &Scene, channel: &Channel) -> Result {
    let mut last = None;
    while let Some(message) = get(scene, channel).await? {
        last = Some(message);
    }
    if let Some(last) = last {
        last.requeue_multiple()?;
    }
    Ok(())
}

async fn handle_some(scene: &Scene, channel: &Channel) -> Result {
    for _ in 0..HANDLED {
        let start = Instant::now();
        let message = get(scene, channel).await?;
        let message = message.ok_or("the listing has taken all messages")?;
        let id = id_of(message.body());
        match scene.world.rejects(id) {
            true => message.reject()?,
            false => message.ack()?,
        }
        let end = Instant::now();
        scene.calls.lock().unwrap().push(Call { id, start, end });
    }
    Ok(())
}

async fn get(scene: &Scene, channel: &Channel) -> Result<Option<Delivery>> {
    let got = channel.get(&scene.queue.name).await?;
    sleep(BETWEEN_GETS).await;
    Ok(got.map(|got| got.delivery))
}
