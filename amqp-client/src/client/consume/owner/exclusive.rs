//! Warns about an exclusive consumer that is not exclusive. Quorum queues and streams ignore the flag without a word.

use amqp_codec::ShortStr;

use super::Owner;
use crate::declare::QueueDeclare;
use crate::error::{Error, OneLine};

impl Owner {
    pub(super) fn warn_unless_exclusive(&self) {
        if !self.feed.consume.method.exclusive || !self.pool.connection.broker().ignores_exclusive {
            return;
        }
        let queue = self.feed.queue().clone();
        if self.feed.is_stream() {
            return warn(&queue);
        }
        // No method tells the type of a queue, but a second consumer proves that the flag is ignored. The check has a
        // channel of its own, because the user may lack the right for it.
        let (pool, name) = (self.pool.clone(), self.shared.topology.name(&queue));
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
        "the consumer is not exclusive, because only classic queues support that: \
         use a quorum queue with a single active consumer"
    );
}
