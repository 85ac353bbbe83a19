//! One connection, in frames. It keeps no transcript: a run sends too many frames for that.

use std::time::Duration;

use amqp_codec::basic::Properties;
use amqp_codec::{Frame, Method, OwnedFrame, content};
use amqp_wire::{Channels, Event, Framed, read_content};
use bytes::Bytes;
use tokio::io::AsyncWriteExt as _;
use tokio::time::timeout;

use super::sequence::Message;
use crate::broker::live::Broker;
use crate::wire::connection::Connection;
use crate::wire::failure::Failure;
use crate::wire::forwarding::Overrides;
use crate::wire::stream::Stream;

pub(super) struct Socket {
    framed: Framed<Stream>,
    frame_max: u32,
    patience: Duration,
    overrides: Overrides,
}

impl Socket {
    pub(super) async fn open(broker: &Broker<'_>) -> Result<Self, Failure> {
        let connection: Connection = broker.open().await?;
        let overrides = Overrides::new(&broker.prefix);
        if let Some(opened) = connection.opened() {
            overrides.greeted(&opened.start);
        }
        Ok(Self {
            overrides,
            frame_max: connection.frame_max(),
            patience: connection.patience(),
            framed: connection.into_framed(),
        })
    }

    pub(super) async fn send(&mut self, channel: u16, method: Method<'_>) {
        let mut bytes: Vec<u8> = Vec::new();
        if (Frame::Method { channel, method })
            .encode(&mut bytes)
            .is_ok()
        {
            self.write(&self.overrides.apply(&bytes)).await;
        }
    }

    pub(super) async fn publish(&mut self, channel: u16, message: &Message) {
        let Message {
            publish,
            properties,
            body,
        } = message;
        let mut bytes: Vec<u8> = Vec::new();
        if content::encode(
            channel,
            publish,
            properties,
            body,
            self.frame_max,
            &mut bytes,
        )
        .is_ok()
        {
            self.write(&bytes).await;
        }
    }

    /// If the broker has gone or does not read, the next event shows it.
    async fn write(&mut self, bytes: &[u8]) {
        let write = async {
            self.framed.stream.write_all(bytes).await?;
            self.framed.stream.flush().await
        };
        let _ = timeout(self.patience, write).await;
    }

    /// The next event that is no heartbeat.
    pub(super) async fn next(&mut self) -> Event {
        self.framed
            .next_where(self.patience, |_| true, |_, _| {})
            .await
    }

    pub(super) async fn content(&mut self, channel: u16) -> Option<(Properties<'static>, Bytes)> {
        read_content(self, channel).await.ok()
    }
}

impl Channels for Socket {
    type Event = Event;

    async fn next_event(&mut self, channel: u16) -> Event {
        let is_wanted = |frame: &OwnedFrame| frame.channel == channel;
        self.framed
            .next_where(self.patience, is_wanted, |_, _| {})
            .await
    }

    fn frame(event: &Event) -> Option<&OwnedFrame> {
        match event {
            Event::Frame(frame) => Some(frame),
            _ => None,
        }
    }
}
