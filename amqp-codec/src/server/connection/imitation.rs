//! What a server needs to imitate the details of another broker.

use super::{Connection, by_id};
use crate::server::{ChannelId, ConsumerId};
use crate::{MethodId, ReplyCode, basic};

/// Details that few brokers need, such as one that imitates another in tests.
impl<D> Connection<D> {
    /// The prefetch that a new consumer of the channel gets; 0 for no limit, or if it has ended.
    pub fn consumer_prefetch(&self, channel: ChannelId) -> u16 {
        self.find(channel)
            .map_or(0, |channel| channel.consumers.prefetch)
    }

    /// The prefetch of all consumers of the channel together; 0 for no limit, or if it has ended.
    pub fn channel_prefetch(&self, channel: ChannelId) -> u16 {
        self.find(channel)
            .map_or(0, |channel| channel.consumers.channel_prefetch)
    }

    /// The tag that the channel's next delivery gets; 0 if the channel has ended.
    pub fn next_delivery_tag(&self, channel: ChannelId) -> u64 {
        self.find(channel)
            .map_or(0, |channel| channel.unsettled.last_tag.saturating_add(1))
    }

    /// Sends basic.cancel, but keeps the consumer until the client cancels it or answers. Returns false if the client
    /// would not understand.
    pub fn announce_cancel(&mut self, consumer: ConsumerId) -> bool {
        self.accept_consumer(consumer);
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

    /// Whether the consumer still exists after [`announce_cancel`](Self::announce_cancel).
    pub fn is_cancel_announced(&self, consumer: ConsumerId) -> bool {
        let channel = self.find(consumer.channel);
        let found = channel.and_then(|channel| channel.consumers.get(consumer.serial));
        found.is_some_and(|found| found.is_cancel_announced)
    }

    /// Ends a consumer as if its client had answered [`announce_cancel`](Self::announce_cancel).
    /// Nothing is sent, and [`Event::Cancelled`](crate::server::Event::Cancelled) follows. Does
    /// nothing for any other consumer.
    pub fn finish_announced_cancel(&mut self, consumer: ConsumerId) {
        if self.is_cancel_announced(consumer) {
            self.finish_cancel(consumer.channel, Some(consumer.serial));
            self.to_poll = true;
        }
    }

    /// Like [`fail`](Self::fail), for an error that no method of the client has caused, such as a
    /// timeout. The close names class 0 and method 0.
    pub fn fail_without_method(&mut self, channel: ChannelId, code: ReplyCode, text: &str) {
        if let Some(channel) = by_id(&mut self.channels, channel) {
            channel.method = MethodId::default();
        }
        self.fail(channel, code, text);
    }
}
