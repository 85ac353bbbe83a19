//! Warns about an exclusive consumer that is not exclusive. RabbitMQ's quorum queues and streams
//! ignore the flag without a word, and LavinMQ accepts such a consumer beside earlier ones.

use amqp_codec::ShortStr;

use super::Task;
use crate::declare::QueueDeclare;
use crate::error::{Error, OneLine};

impl Task {
    pub(super) fn warn_unless_exclusive(&self) {
        if !self.shared.consume.method.exclusive {
            return;
        }
        let queue = self.shared.queue().clone();
        if self.shared.is_stream() && self.connection().broker().streams_ignore_exclusive {
            return warn(&queue);
        }
        // No method tells the type of a queue, but a second consumer proves that the flag is ignored. The check has a
        // channel of its own, because the user may lack the right for it.
        let pool = self.pool.clone();
        let name = self.client.topology.name(&queue);
        self.pool.runtime.spawn(async move {
            let declare = QueueDeclare::new(name?).passive();
            let info = pool.channel().await?.queue_declare(declare).await?;
            if info.consumer_count > 1 {
                warn(&queue);
            }
            Ok::<(), Error>(())
        });
    }
}

fn warn(queue: &ShortStr<'_>) {
    tracing::warn!(
        queue = %OneLine(queue),
        "the consumer is not exclusive, because the broker allows others beside it: \
         use a queue with a single active consumer"
    );
}
