//! Asks the broker for the type of a queue. This is the only such probe.
//!
//! No method tells the type. But RabbitMQ refuses the consumer argument `x-stream-offset` on a queue
//! that is no stream, and names the type in that channel error, which it also logs.
//!
//! The caller keeps the answer for as long as the queue cannot have been replaced unnoticed: a
//! subscription until it is interrupted, and the commits until the connection ends.

use amqp_codec::{MethodId, ShortStr};

use super::facts::{Answers, Fact};
use super::writer::Writer;
use crate::api::Consume;
use crate::client::session::pool::Pool;
use crate::declare::{QueueType, StreamOffset};
use crate::error::Error;
use crate::error::reason::{OtherQueue, Reason};
use crate::proto::STREAM_OFFSET;

impl Writer {
    /// Whether the application has called a queue a stream, by an offset for the consumer or by
    /// the type in the topology. The header `x-stream-offset` of a message shows nothing, because
    /// any publisher can set it.
    pub(in crate::client) fn states_stream(&self, consume: &Consume) -> Fact {
        match consume.method.arguments.contains_key(STREAM_OFFSET) {
            true => Fact::Yes,
            false => Answers::of_type(self.facts(&consume.method.queue).queue_type).is_stream,
        }
    }

    /// Leaves unknown what the broker does not say.
    pub(in crate::client) async fn ask_queue_type(
        &self,
        pool: &Pool,
        local: &ShortStr<'static>,
    ) -> Result<Answers, Error> {
        // On other brokers the consumer would take a message.
        if !pool.connection.broker().refuses_offset_without_stream {
            return Ok(Answers::default());
        }
        let channel = pool.channel().await?;
        let name = self.name(local)?;
        let consume = Consume::new(&name).prefetch(1);
        let ask = channel.consume(consume.stream_offset(StreamOffset::Next));
        let reading = (MethodId::BASIC_CONSUME, local.clone());
        let quarantine = &self.connections.quarantine;
        let Err(error) = quarantine.watch(reading, name, &pool.connection, ask).await else {
            return Ok(Answers::of_type(Some(QueueType::Stream)));
        };

        let queue_type = match error.closed().map(|closed| &closed.reason) {
            Some(Reason::NoStream(OtherQueue::Classic)) => Some(QueueType::Classic),
            Some(Reason::NoStream(OtherQueue::Quorum)) => Some(QueueType::Quorum),
            Some(Reason::NoStream(OtherQueue::Unknown)) => None,
            _ => return Err(error),
        };
        Ok(Answers {
            is_stream: Fact::No,
            ..Answers::of_type(queue_type)
        })
    }
}
