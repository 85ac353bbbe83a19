//! A peer that [answers](Peer::answer) every request of a `Client`, except where its row says otherwise.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use amqp_client::codec::basic::Properties;
use amqp_client::codec::{
    Frame, Limits, Method, MethodFields, MethodId, ReplyCode, ShortStr, Table, basic, channel,
    connection, frame, short, table,
};
use amqp_tests::peer::{Greeting, Peer};
use amqp_tests::wire::Event;
use tokio::io::DuplexStream;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use super::rows::{Deed, Row, TEXT, cue, garbage};
use crate::case::{Act, ON, Scene};
use crate::peer::Server;
use crate::stage::PIPE;

/// The time between two messages to a consumer.
const PACE: Duration = Duration::from_secs(20);
/// A client that sends this many methods at one instant spins. The server hangs up, so that time goes on.
const SPIN: u64 = 1000;

/// What all connections share.
pub(super) struct World {
    pub(super) row: Row,
    pub(super) is_hostile: AtomicBool,
    /// Ends the open connections.
    pub(super) hang_up: Notify,
    pub(super) connections: AtomicU64,
    pub(super) channels: AtomicU64,
    pub(super) methods: AtomicU64,
    pub(super) deliveries: AtomicU64,
    /// How often the server has misbehaved.
    pub(super) misdeeds: AtomicU64,
    pub(super) has_spun: AtomicBool,
}

#[derive(Default)]
struct Channel {
    is_closing: bool,
    /// The number of publishes, in confirm mode.
    published: Option<u64>,
    /// The last publish. All bodies are empty.
    publish: basic::Publish<'static>,
    properties: Properties<'static>,
    consumer: Option<ShortStr<'static>>,
    delivered: u64,
    /// Whether the client has yet to settle a message. The next one waits for that.
    is_full: bool,
    /// The next offset, if the consumer has asked for one.
    offset: Option<i64>,
}

struct Link {
    world: Arc<World>,
    server: Server,
    channels: BTreeMap<u16, Channel>,
    is_closing: bool,
}

/// Returns the client's end of a new connection.
pub(super) fn accept(world: Arc<World>) -> DuplexStream {
    world.connections.fetch_add(1, Relaxed);
    let (mut peer, stream) = Peer::in_memory(PIPE);
    peer.set_frame_max(Greeting::default().tune.frame_max);
    let link = Link {
        world: world.clone(),
        server: Server::new(peer, true),
        channels: BTreeMap::new(),
        is_closing: false,
    };
    tokio::spawn(async move {
        tokio::select! {
            () = world.hang_up.notified() => {}
            _ = link.serve() => {}
        }
    });
    stream
}

impl Link {
    /// Here and below, `None` ends the connection.
    async fn serve(mut self) -> Option<()> {
        let mut due = Instant::now() + PACE;
        let mut burst = (Instant::now(), 0);
        loop {
            let event = self.server.peer().next_within(due - Instant::now()).await;
            burst = (
                Instant::now(),
                if burst.0 == Instant::now() {
                    burst.1 + 1
                } else {
                    0
                },
            );
            if burst.1 > SPIN {
                self.world.has_spun.store(true, Relaxed);
                return None;
            }
            match event {
                Event::Protocol(_) => self.meet(0, connection::Start::default().into()).await?,
                Event::Frame(frame) => {
                    self.receive(frame.decode(&Limits::UNLIMITED).unwrap())
                        .await?
                }
                Event::Silence(_) => {
                    due = Instant::now() + PACE;
                    self.server.peer().send_heartbeat().await;
                    let consuming = self
                        .channels
                        .iter()
                        .filter(|it| it.1.consumer.is_some() && !it.1.is_full);
                    for number in consuming.map(|it| *it.0).collect::<Vec<_>>() {
                        self.meet(number, basic::Deliver::default().into()).await?;
                    }
                }
                Event::Eof | Event::Reset(_) => return None,
                Event::Malformed(error) => panic!("the client sent what is no frame: {error}"),
            }
        }
    }

    async fn receive(&mut self, frame: Frame<'_>) -> Option<()> {
        let number = frame.channel();
        let channel = self.channels.entry(number).or_default();
        let method = match frame {
            Frame::Method { method, .. } => method.into_owned(),
            Frame::Header { header, .. } if !channel.is_closing && !self.is_closing => {
                channel.properties = header.properties.into_owned();
                channel.published = channel.published.map(|count| count + 1);
                return self.meet(number, basic::Publish::default().into()).await;
            }
            _ => return Some(()),
        };
        self.world.methods.fetch_add(1, Relaxed);
        match method {
            Method::ConnectionCloseOk(_) => return None,
            Method::ChannelCloseOk(_) => drop(self.channels.remove(&number)),
            Method::ChannelClose(_) if channel.is_closing => {
                self.send(number, channel::CloseOk {}).await
            }
            _ if channel.is_closing || self.is_closing => {}
            Method::BasicPublish(publish) => channel.publish = publish,
            method => self.meet(number, method).await?,
        }
        Some(())
    }

    async fn meet(&mut self, number: u16, method: Method<'static>) -> Option<()> {
        let (world, id) = (self.world.clone(), method.id());
        let (row, is_hostile) = (&world.row, world.is_hostile.load(Relaxed));
        (world.channels).fetch_add((id == MethodId::CHANNEL_OPEN).into(), Relaxed);
        let next = world.misdeeds.load(Relaxed) as usize % row.cases.len().max(1);
        if let Some((scene, acts)) = row
            .cases
            .get(next)
            .filter(|it| is_hostile && cue(it.0) == Some(id))
        {
            world.misdeeds.fetch_add(1, Relaxed);
            self.replay(*scene, acts, number).await;
            return None;
        }
        let is_exempt = row.crowd > 0
            && matches!(&method, Method::BasicConsume(it) if !it.queue.as_bytes().starts_with(b"crowd"));
        let deeds = match id {
            _ if is_hostile && !is_exempt && row.on.contains(&id) => {
                world.misdeeds.fetch_add(1, Relaxed);
                &row.deeds[..]
            }
            MethodId::BASIC_CONSUME => &[Deed::Answer, Deed::Deliver(1)],
            _ => &[Deed::Answer],
        };
        for deed in deeds {
            self.commit(*deed, number, &method).await?;
        }
        Some(())
    }

    /// Plays a case, with this channel in the place of [`ON`] where it sends whole frames.
    async fn replay(&mut self, scene: Scene, acts: &[Act], number: u16) {
        for mut act in acts.iter().cloned() {
            if let (Act::Send(bytes) | Act::Repeat(bytes, _), false) =
                (&mut act, matches!(scene, Scene::Handshake(_)))
            {
                let (mut moved, mut at) = (bytes.to_vec(), 0);
                while let Some(rest) = moved.get_mut(at..).filter(|rest| rest.len() >= 7) {
                    if rest[1..3] == ON.to_be_bytes() {
                        rest[1..3].copy_from_slice(&number.to_be_bytes());
                    }
                    at = at.saturating_add(frame::needed(&rest[..7]).saturating_add(7));
                }
                *bytes = moved.into();
            }
            let _ = timeout(2 * PACE, self.server.act(act)).await;
        }
        let _ = timeout(Duration::from_millis(100), self.server.listen()).await;
    }

    #[rustfmt::skip]
    async fn commit(&mut self, deed: Deed, number: u16, method: &Method<'static>) -> Option<()> {
        let channel = self.channels.entry(number).or_default();
        let (reply_text, MethodId { class: class_id, method: method_id }) = (TEXT.try_into().unwrap(), method.id());
        let misdeeds = self.world.misdeeds.load(Relaxed);
        match deed {
            Deed::Answer => self.answer(number, method.clone()).await,
            Deed::HangUp => return None,
            Deed::CloseChannel(code) => {
                (channel.is_closing, channel.consumer) = (true, None);
                let close = channel::Close { reply_code: ReplyCode(code), reply_text, class_id, method_id };
                self.send(number, close).await;
            }
            Deed::CloseConnection(code) => {
                self.is_closing = true;
                self.send(0, connection::Close { reply_code: ReplyCode(code), reply_text, class_id, method_id }).await;
            }
            Deed::Cancel => if let Some(consumer_tag) = channel.consumer.take() {
                self.send(number, basic::Cancel { consumer_tag, no_wait: true, ..Default::default() }).await;
            },
            Deed::Deliver(count) => for _ in 0..count {
                self.deliver(number, short!("unknown"), None).await;
            },
            Deed::Garbage if number == 0 => self.greet(garbage(misdeeds)).await,
            Deed::Garbage => {
                let headers = garbage(misdeeds + channel.delivered);
                self.deliver(number, reply_text, Some(headers)).await;
            }
            Deed::Nack => if let Some(delivery_tag) = channel.published {
                self.send(number, basic::Nack { delivery_tag, ..Default::default() }).await;
            },
            Deed::Return => {
                let basic::Publish { exchange, routing_key, .. } = channel.publish.clone();
                let returned = basic::Return { reply_code: ReplyCode::NO_ROUTE, reply_text, exchange, routing_key };
                self.server.peer().send_content(number, returned, &channel.properties, b"").await;
            }
            Deed::Block => self.send(0, connection::Blocked { reason: reply_text }).await,
            Deed::Unblock => self.send(0, connection::Unblocked {}).await,
            Deed::StopFlow | Deed::StartFlow => {
                self.send(number, channel::Flow { active: deed == Deed::StartFlow, ..Default::default() }).await;
            }
        }
        Some(())
    }

    /// Does what a broker does, and keeps track of the channel.
    #[rustfmt::skip]
    async fn answer(&mut self, number: u16, mut method: Method<'static>) {
        let channel = self.channels.entry(number).or_default();
        match &mut method {
            Method::ConnectionStart(_) => self.greet(Greeting::default().server_properties).await,
            Method::ConnectionStartOk(_) if self.world.is_hostile.load(Relaxed) => {
                let channel_max = self.world.row.channel_max;
                return self.send(0, connection::Tune { channel_max, ..Greeting::default().tune }).await;
            }
            Method::ChannelClose(_) => drop(self.channels.remove(&number)),
            // A server-named queue is new each time.
            Method::QueueDeclare(it) if it.queue.is_empty() || it.queue.as_bytes().starts_with(b"amq.gen-") => {
                it.queue = format!("amq.gen-{TEXT}{}", self.world.methods.load(Relaxed)).try_into().unwrap();
            }
            Method::ConfirmSelect(_) => channel.published = Some(0),
            Method::BasicConsume(it) => {
                if it.consumer_tag.is_empty() {
                    it.consumer_tag = short!("c");
                }
                channel.consumer = Some(it.consumer_tag.clone());
                channel.offset = it.arguments.get("x-stream-offset").map(|at| at.as_i64().unwrap_or(0));
            }
            Method::BasicCancel(_) => channel.consumer = None,
            Method::BasicAck(_) | Method::BasicNack(_) | Method::BasicReject(_) => channel.is_full = false,
            Method::BasicDeliver(_) => self.deliver(number, short!("unknown"), None).await,
            Method::BasicPublish(_) => if let Some(delivery_tag) = channel.published {
                let id = channel.properties.correlation_id.clone().unwrap_or_default();
                self.server.peer().send_ack(number, delivery_tag, false).await;
                // Only the requester consumes where it publishes.
                self.deliver(number, id, None).await;
            },
            _ => {}
        }
        self.server.peer().answer(number, &method).await;
    }

    async fn greet(&mut self, server_properties: Table<'static>) {
        let mut start = connection::Start {
            server_properties,
            ..Greeting::default().start()
        };
        // The client looks for streams only at RabbitMQ.
        (start.server_properties.insert("product", "RabbitMQ")).unwrap();
        self.send(0, start).await;
    }

    async fn deliver(
        &mut self,
        number: u16,
        id: ShortStr<'static>,
        headers: Option<Table<'static>>,
    ) {
        let channel = self.channels.entry(number).or_default();
        let Some(consumer_tag) = channel.consumer.clone() else {
            return;
        };
        self.world.deliveries.fetch_add(1, Relaxed);
        channel.delivered += 1;
        channel.is_full = channel.published.is_none();
        let deliver = basic::Deliver {
            consumer_tag,
            delivery_tag: channel.delivered,
            redelivered: headers.is_some(),
            ..Default::default()
        };
        let headers = headers.or(channel.offset.map(|at| table! { "x-stream-offset" => at }));
        channel.offset = channel.offset.map(|at| at.saturating_add(1));
        let properties = Properties {
            correlation_id: Some(id),
            reply_to: Some(short!("replies")),
            headers: headers.map(Into::into),
            ..Default::default()
        };
        (self
            .server
            .peer()
            .send_content(number, deliver, &properties, b""))
        .await;
    }

    async fn send(&mut self, number: u16, method: impl MethodFields) {
        self.server.peer().send(number, method).await;
    }
}
