//! A [`Peer`] in memory that keeps track of its channels as a broker does, for tests that do not
//! script each frame.
//!
//! A test calls [`Server::receive`] in a loop, and leaves to [`Server::answer`] whatever it does
//! not want to treat itself. [`Server::act`] breaks the protocol.

mod hostile;

use std::collections::BTreeMap;
use std::time::Duration;

use amqp_codec::basic::Properties;
use amqp_codec::{Method, ReplyCode, ShortStr, basic, frame, table};
use tokio::io::DuplexStream;
use tokio::time::Instant;

use crate::peer::{Peer, Publish};
use crate::wire::Event;

pub use hostile::{Act, Close, Told};

/// Longer than any test waits, even in virtual time.
pub const FOREVER: Duration = Duration::from_secs(1_000_000);

/// The server's end of one connection.
pub struct Server {
    /// `None` after it has closed the stream.
    pub peer: Option<Peer<DuplexStream>>,
    /// The channels in use, by their numbers.
    pub channels: BTreeMap<u16, Channel>,
    /// The methods that came during [`act`](Self::act) and [`listen`](Self::listen), in order.
    pub heard: Vec<Told>,
    /// The closes among them.
    pub closes: Vec<Close>,
    /// Whether the client has ended the stream during those calls.
    pub ended: bool,
    answers_close: bool,
}

/// What the server knows of a channel.
#[derive(Default)]
pub struct Channel {
    /// Whether the server waits for close-ok. On channel 0, that is the connection's.
    pub is_closing: bool,
    /// The number of publishes, in confirm mode.
    pub published: Option<u64>,
    /// The last publish.
    pub publish: Option<Publish>,
    /// The tag of the newest consumer.
    pub consumer: Option<ShortStr<'static>>,
    /// The last delivery tag.
    pub delivered: u64,
    /// Whether the client has settled nothing since the last delivery to the consumer.
    pub is_unsettled: bool,
    /// The next offset, if the consumer has asked for one.
    offset: Option<i64>,
}

/// What a client has done.
#[derive(Debug)]
pub enum Received {
    /// It has sent its protocol header.
    Protocol,
    /// It has sent a method on this channel. The content of a publish is in [`Channel::publish`].
    Method(u16, Method<'static>),
    /// It has sent only heartbeats, or nothing.
    Silence,
    /// It has ended the stream.
    End,
}

impl Server {
    /// Takes over a peer that has no channel yet.
    pub fn new(mut peer: Peer<DuplexStream>) -> Self {
        peer.set_deadline(FOREVER);
        Server {
            peer: Some(peer),
            channels: BTreeMap::new(),
            heard: Vec::new(),
            closes: Vec::new(),
            ended: false,
            answers_close: true,
        }
    }

    /// The peer, for frames that need no bookkeeping.
    pub fn peer(&mut self) -> &mut Peer<DuplexStream> {
        self.peer.as_mut().expect("the server has not hung up")
    }

    /// The channel with this number.
    pub fn channel(&mut self, on: u16) -> &mut Channel {
        self.channels.entry(on).or_default()
    }

    /// Waits at most this long for the client. Panics at a broken frame or message.
    pub async fn receive(&mut self, patience: Duration) -> Received {
        let end: Instant = Instant::now() + patience;
        let (on, method): (u16, Method<'static>) = loop {
            match self.peer().next_within(end - Instant::now()).await {
                Event::Protocol(_) => return Received::Protocol,
                Event::Silence(_) => return Received::Silence,
                Event::Eof | Event::Reset(_) => return Received::End,
                Event::Frame(frame) if frame.kind == frame::HEARTBEAT => {}
                Event::Frame(frame) => match frame.method() {
                    Some(method) => break (frame.channel, method),
                    None => panic!("no method: {frame:?}\n{}", self.peer().transcript()),
                },
                Event::Malformed(error) => panic!("{error}\n{}", self.peer().transcript()),
            }
        };
        if let Method::BasicPublish(publish) = &method {
            let publish: Publish = self.peer().content_of(on, publish.clone()).await;
            let channel: &mut Channel = self.channel(on);
            channel.publish = Some(publish);
            channel.published = channel.published.map(|count| count + 1);
        }
        Received::Method(on, method)
    }

    /// Lets a method succeed, as [`Peer::answer`] does, and acks a publish. A consumer without a
    /// tag is named after its queue. Returns `false` for a method that it does not expect.
    pub async fn answer(&mut self, on: u16, mut method: Method<'static>) -> bool {
        let channel: &mut Channel = self.channel(on);
        match &mut method {
            Method::ChannelClose(_) | Method::ChannelCloseOk(_) => _ = self.channels.remove(&on),
            Method::ConnectionCloseOk(_) => {}
            Method::ConfirmSelect(_) => channel.published = Some(0),
            Method::BasicConsume(consume) => {
                if consume.consumer_tag.is_empty() {
                    consume.consumer_tag = consume.queue.clone();
                }
                channel.consumer = Some(consume.consumer_tag.clone());
                channel.offset = consume
                    .arguments
                    .get("x-stream-offset")
                    .map(|offset| offset.as_i64().unwrap_or(0));
            }
            Method::BasicCancel(_) => channel.consumer = None,
            Method::BasicAck(_) | Method::BasicNack(_) | Method::BasicReject(_) => {
                channel.is_unsettled = false;
            }
            Method::BasicPublish(_) => {
                if let Some(tag) = channel.published {
                    self.peer().send_ack(on, tag, false).await;
                }
            }
            _ => return self.peer().answer(on, &method).await,
        }
        self.peer().answer(on, &method).await;
        true
    }

    /// Nacks the last publish, if its channel is in confirm mode.
    pub async fn nack(&mut self, on: u16) {
        if let Some(tag) = self.channel(on).published {
            self.peer().send_nack(on, tag, false).await;
        }
    }

    /// Returns the last publish as unroutable.
    pub async fn send_return(&mut self, on: u16, text: &str) {
        let publish: Publish = self.channel(on).publish.clone().expect("a publish came");
        self.peer()
            .send_return(&publish, ReplyCode::NO_ROUTE, text)
            .await;
    }

    /// Delivers a message to the channel's consumer. Returns `false` if there is none.
    ///
    /// A message with headers counts as redelivered. One without gets its offset in a stream.
    pub async fn deliver(&mut self, on: u16, mut properties: Properties<'_>, body: &[u8]) -> bool {
        let channel: &mut Channel = self.channel(on);
        let Some(consumer_tag) = channel.consumer.clone() else {
            return false;
        };
        channel.delivered += 1;
        channel.is_unsettled = true;
        let deliver = basic::Deliver {
            consumer_tag,
            delivery_tag: channel.delivered,
            redelivered: properties.headers.is_some(),
            ..Default::default()
        };
        if let Some(offset) = channel.offset {
            properties
                .headers
                .get_or_insert(table! { "x-stream-offset" => offset }.into());
            channel.offset = Some(offset.saturating_add(1));
        }
        self.peer()
            .send_content(on, deliver, &properties, body)
            .await;
        true
    }
}
