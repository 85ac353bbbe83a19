//! Moves parked messages back to their worker.

use std::sync::Arc;

use amqp_codec::MethodId;
use parking_lot::Mutex;

use super::retries::{ERROR, HEADERS_DROPPED, RETRIES, copy};
use super::{existing, places, route};
use crate::api::{Channel, Consume, QueueDeclare};
use crate::client::session::pool::Pool;
use crate::client::{Client, Publisher};
use crate::error::Error;
use crate::message::Message;
use crate::proto;

impl Client {
    /// Moves the messages that the [`Worker`](crate::client::Worker) of `queue` has parked back to `queue`, oldest
    /// first, and returns their number. Each keeps its first exchange and routing key, and gets all its retries again.
    ///
    /// A message leaves `NAME.parked` only after the broker has confirmed its copy. The call takes only as many
    /// messages as were parked when it began, so it ends even if the worker parks them again.
    ///
    /// # Errors
    /// Fails if one of the two queues is missing, if the user may not read `NAME.parked` or write to the default
    /// exchange, or if a copy is not confirmed. The remaining messages stay parked, and one of them may also be in
    /// `queue`.
    ///
    /// All readers of a stream would get the copies. The call fails if the client's topology says that `queue` is one.
    ///
    /// # Cancel safety
    /// Dropping the future has the same effect as an error.
    pub async fn replay_parked(&self, queue: &str) -> Result<u64, Error> {
        let (shared, consume) = (&self.handle.0, Consume::new(queue));
        if shared.topology.facts(&consume.method()?.queue).is_stream == Some(true) {
            return Err(Error::other(
                "parked messages cannot be replayed to a stream: all its readers would get them",
            ));
        }
        // A message that is taken and put back can count against a delivery limit.
        existing::check(self, QueueDeclare::new(queue)).await?;
        let parked = Consume::new(places::parked_name(queue));
        let replay = &Replay {
            publisher: self.publisher().aside(),
            queue,
            progress: Mutex::default(),
        };
        let reading = (MethodId::BASIC_GET, parked.method()?.queue.clone());
        let attempt = |pool: Arc<Pool>| async move {
            let channel = pool.channel().await?;
            let moved = replay.run(&channel).await;
            // The close makes the last ack take effect.
            moved.and(channel.close().await)
        };
        shared.read_queue(&reading, attempt).await?;
        Ok(replay.progress.lock().moved)
    }
}

struct Replay<'q> {
    publisher: Publisher,
    queue: &'q str,
    progress: Mutex<Progress>,
}

/// What an attempt on the next connection must know.
#[derive(Default)]
struct Progress {
    moved: u64,
    /// How many messages were parked at first.
    total: Option<u64>,
}

impl Replay<'_> {
    async fn run(&self, channel: &Channel) -> Result<(), Error> {
        let parked = places::parked_name(self.queue);
        while !self.is_done()
            && let Some(got) = channel.get(&parked).await?
        {
            let total = u64::from(got.message_count) + 1;
            self.progress.lock().total.get_or_insert(total);
            let message = self.fresh_copy(&got.delivery);
            if let Err(failure) = self.publisher.publish("", self.queue, message).await {
                // If this fails, the end of the channel puts the message back.
                let _ = got.delivery.requeue();
                return Err(Error::other(failure));
            }
            got.delivery.ack()?;
            self.progress.lock().moved += 1;
        }
        Ok(())
    }

    fn is_done(&self) -> bool {
        let progress = self.progress.lock();
        progress.total == Some(progress.moved)
    }

    fn fresh_copy(&self, parked: &proto::Delivery) -> Message {
        let Ok(mut headers) = parked.headers() else {
            tracing::error!(queue = ?self.queue, "replaying a message without its headers, which cannot be decoded");
            return copy(parked, None).header(HEADERS_DROPPED, true);
        };
        route::remove_unless_genuine(&mut headers, parked, self.queue);
        for header in [RETRIES, ERROR, "x-delivery-count", "x-acquired-count"] {
            headers.remove(header);
        }
        copy(parked, Some(headers))
    }
}
