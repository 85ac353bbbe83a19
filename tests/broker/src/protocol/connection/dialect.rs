//! The commands that only the broker in memory has.

use amqp_codec::{MethodId, ReplyCode, basic};

use super::{Connection, by_id};
use crate::protocol::{ChannelId, ConsumerId, Dialect, Prefetch};

impl<D> Connection<D> {
    pub(crate) fn speak(&mut self, dialect: Dialect) {
        self.dialect = dialect;
    }

    pub(crate) fn prefetch(&mut self, channel: ChannelId) -> Prefetch {
        let consumers = by_id(&mut self.channels, channel).map(|channel| &channel.consumers);
        consumers.map_or_else(Prefetch::default, |consumers| Prefetch {
            consumer: consumers.prefetch,
            channel: consumers.channel_prefetch,
        })
    }

    pub(crate) fn next_delivery_tag(&mut self, channel: ChannelId) -> u64 {
        by_id(&mut self.channels, channel)
            .map_or(0, |channel| channel.unsettled.last_tag.saturating_add(1))
    }

    /// The client's method behind the last [`Event::Settled`](crate::protocol::Event::Settled).
    pub(crate) fn settling_method(&self) -> MethodId {
        self.settling_method
    }

    /// Sends basic.cancel, but keeps the consumer until the client cancels it or answers. Returns false if the client
    /// would not understand.
    pub(crate) fn announce_cancel(&mut self, consumer: ConsumerId) -> bool {
        let understands = self.client_has("consumer_cancel_notify");
        if let Some(channel) = by_id(&mut self.channels, consumer.channel).filter(|_| understands)
            && let Some(consumer_tag) = channel.consumers.announce_cancel(consumer.serial)
        {
            let cancel = basic::Cancel {
                consumer_tag,
                no_wait: true,
                ..Default::default()
            };
            channel.send(&mut self.outgoing, &cancel);
        }
        understands
    }

    /// Like [`fail`](Self::fail), for an error that no method of the client has caused.
    pub(crate) fn fail_by_itself(&mut self, channel: ChannelId, code: ReplyCode, text: &str) {
        if let Some(channel) = by_id(&mut self.channels, channel) {
            channel.method = MethodId::default();
        }
        self.fail(channel, code, text);
    }
}
