//! Leaves the messages that a replay has taken, but not moved, in their queue.
//!
//! A requeue keeps a message as it is, but a quorum queue drops one that has gone back too often,
//! and no client can see that limit. So a message that has a count is replaced by a copy at the end
//! of the queue, which counts from zero. The messages behind it are copied too, to keep the order.

use std::time::Duration;

use amqp_codec::ShortStr;

use crate::api::{self, Acker};
use crate::client::consume::saved_copy;
use crate::client::publish::failure::PublishFailure;
use crate::client::publish::publisher::Publisher;

/// How long the broker may take to confirm the copies. It is short, because a requeue remains.
const COPY_DEADLINE: Duration = Duration::from_secs(5);

/// Belongs to one channel.
pub(super) struct Staying {
    publisher: Publisher,
    queue: ShortStr<'static>,
    /// Whether each further message is copied.
    is_copying: bool,
    /// The last of the messages that stay unacked until the end, so that they do not come again.
    last_held: Option<Acker>,
    pub(super) held: u64,
    pub(super) copied: u64,
}

impl Staying {
    /// `delivery_limit` is the one that the topology states.
    pub(super) fn new(
        publisher: Publisher,
        queue: ShortStr<'static>,
        delivery_limit: Option<u64>,
    ) -> Self {
        Staying {
            publisher: publisher.deadline(COPY_DEADLINE),
            queue,
            is_copying: delivery_limit == Some(0),
            last_held: None,
            held: 0,
            copied: 0,
        }
    }

    /// Fails if a copy is not confirmed. Its message is then held, like those without a count.
    pub(super) async fn add(&mut self, messages: Vec<api::Delivery>) -> Result<(), PublishFailure> {
        let publisher = self.publisher.clone();
        let mut copies = publisher.batch();
        let mut originals = Vec::new();
        for message in messages {
            self.is_copying |= message.delivery_count() > 0;
            if self.is_copying {
                copies.add("", &self.queue, saved_copy::of(&message, &self.queue));
                originals.push(message);
            } else {
                self.hold(message);
            }
        }

        let mut result = Ok(());
        for (original, outcome) in originals.into_iter().zip(copies.finish().await) {
            match outcome {
                // If the ack fails, the channel has ended, and the queue has both.
                Ok(_) => self.copied += u64::from(original.ack().is_ok()),
                Err(failure) => {
                    self.hold(original);
                    result = result.and(Err(failure));
                }
            }
        }
        result
    }

    fn hold(&mut self, message: api::Delivery) {
        let (_, acker) = message.into_parts();
        let number = |acker: &Acker| acker.tag().number();
        self.last_held = self
            .last_held
            .take()
            .into_iter()
            .chain([acker])
            .max_by_key(number);
        self.held += 1;
    }

    /// Requeues the held messages. All others must be settled.
    pub(super) fn release(self) {
        if let Some(last) = self.last_held {
            // If this fails, the end of the channel has put the messages back.
            let _ = last.requeue_multiple();
        }
    }
}
