use std::sync::Arc;

use amqp_codec::server::ChannelId;
use amqp_codec::{MethodId, ReplyCode};

use super::link::Link;

/// A client's connection, seen from the broker. Commands to a connection that has ended do nothing.
#[derive(Debug, Clone)]
pub struct Client(pub(super) Arc<Link>);

impl Client {
    /// The name that the client gave to the connection (`connection_name`), or the client's address.
    pub fn name(&self) -> &str {
        self.0.name()
    }

    /// Closes the connection with connection.close.
    pub fn close(&self, code: ReplyCode, text: &str) {
        self.0.fail(ChannelId::CONNECTION, code, text);
    }

    /// Closes a channel with channel.close; with a hard error code, the connection. Does nothing if the channel is not open.
    ///
    /// The close names class 0 and method 0, as RabbitMQ's does when no method has caused it.
    pub fn close_channel(&self, channel: u16, code: ReplyCode, text: &str) {
        self.0.tell(|protocol| {
            if let Some(channel) = protocol.channel(channel) {
                protocol.fail_without_method(channel, code, text);
            }
        });
    }

    /// Closes the connection's socket without connection.close.
    pub fn cut(&self) {
        self.0.spoil(|wire| wire.is_cut = true);
    }

    /// Cuts the connection when the client has received this many more bytes, possibly within a frame.
    pub fn cut_after(&self, bytes: u64) {
        self.0.spoil(|wire| wire.cut_after = Some(bytes));
    }

    /// Cuts the connection instead of sending or handling this method, whichever comes first.
    pub fn cut_at(&self, method: MethodId) {
        self.0.spoil(|wire| wire.cut_at = Some(method));
    }

    /// Stops reading from the client. The broker still writes.
    pub fn stop_reading(&self) {
        self.0.spoil(|wire| wire.reads_nothing = true);
    }

    /// Stops reading and writing, as if the network had failed. The socket stays open.
    pub fn silence(&self) {
        self.0
            .spoil(|wire| (wire.reads_nothing, wire.writes_nothing) = (true, true));
    }

    /// Ends [`stop_reading`](Self::stop_reading) and [`silence`](Self::silence).
    pub fn resume(&self) {
        self.0
            .spoil(|wire| (wire.reads_nothing, wire.writes_nothing) = (false, false));
    }

    /// Blocks this client's publishes, and tells the client when it publishes.
    pub fn block(&self, reason: &str) {
        self.0.tell(|protocol| protocol.block(reason));
    }

    /// Ends [`block`](Self::block).
    pub fn unblock(&self) {
        self.0.tell(|protocol| protocol.unblock());
    }
}
