//! Lets a [`Server`] answer every request of a `Client`, except where its row says otherwise.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use amqp_client::codec::basic::Properties;
use amqp_client::codec::{
    Method, MethodId, ReplyCode, ShortStr, Table, basic, channel, connection, frame, short,
};
use amqp_tests::peer::{Greeting, Peer};
use amqp_tests::server::{Received, Server};
use tokio::io::DuplexStream;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use super::rows::{Deed, Row, TEXT, cue, garbage};
use crate::case::{Act, ON, Scene};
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

/// Returns the client's end of a new connection.
pub(super) fn accept(world: Arc<World>) -> DuplexStream {
    world.connections.fetch_add(1, Relaxed);
    let (mut peer, stream) = Peer::in_memory(PIPE);
    peer.set_frame_max(Greeting::default().tune.frame_max);
    let mut server = Server::hostile(peer, true);
    tokio::spawn(async move {
        tokio::select! {
            () = world.hang_up.notified() => {}
            _ = world.serve(&mut server) => {}
        }
    });
    stream
}

impl World {
    /// Here and below, `None` ends the connection.
    async fn serve(&self, server: &mut Server) -> Option<()> {
        let mut due = Instant::now() + PACE;
        let (mut last, mut burst) = (Instant::now(), 0);
        loop {
            let received = server.receive(due - Instant::now()).await;
            burst = if last == Instant::now() { burst + 1 } else { 0 };
            last = Instant::now();
            if burst > SPIN {
                self.has_spun.store(true, Relaxed);
                return None;
            }
            match received {
                Received::Protocol => {
                    self.meet(server, 0, connection::Start::default().into())
                        .await?
                }
                Received::Method(number, method) => self.receive(server, number, method).await?,
                Received::Silence => {
                    due = Instant::now() + PACE;
                    server.peer().send_heartbeat().await;
                    for number in ready_consumers(server) {
                        self.meet(server, number, basic::Deliver::default().into())
                            .await?;
                    }
                }
                Received::End => return None,
            }
        }
    }

    async fn receive(
        &self,
        server: &mut Server,
        number: u16,
        method: Method<'static>,
    ) -> Option<()> {
        self.methods.fetch_add(1, Relaxed);
        let is_closing = server.channel(number).is_closing;
        match method {
            Method::ConnectionCloseOk(_) => return None,
            Method::ChannelCloseOk(_) => _ = server.answer(number, method).await,
            Method::ChannelClose(_) if is_closing => {
                _ = server.peer().answer(number, &method).await
            }
            _ if is_closing || server.channel(0).is_closing => {}
            method => self.meet(server, number, method).await?,
        }
        Some(())
    }

    async fn meet(&self, server: &mut Server, number: u16, method: Method<'static>) -> Option<()> {
        let (row, id) = (&self.row, method.id());
        let is_hostile = self.is_hostile.load(Relaxed);
        self.channels
            .fetch_add((id == MethodId::CHANNEL_OPEN).into(), Relaxed);
        let next = self.misdeeds.load(Relaxed) as usize % row.cases.len().max(1);
        if let Some((scene, acts)) = row
            .cases
            .get(next)
            .filter(|it| is_hostile && cue(it.0) == Some(id))
        {
            self.misdeeds.fetch_add(1, Relaxed);
            replay(server, *scene, acts, number).await;
            return None;
        }
        let is_exempt = row.crowd > 0
            && matches!(&method, Method::BasicConsume(it) if !it.queue.as_bytes().starts_with(b"crowd"));
        let deeds = match id {
            _ if is_hostile && !is_exempt && row.on.contains(&id) => {
                self.misdeeds.fetch_add(1, Relaxed);
                &row.deeds[..]
            }
            MethodId::BASIC_CONSUME => &[Deed::Answer, Deed::Deliver(1)],
            _ => &[Deed::Answer],
        };
        for deed in deeds {
            self.commit(server, *deed, number, &method).await?;
        }
        Some(())
    }

    #[rustfmt::skip]
    async fn commit(&self, server: &mut Server, deed: Deed, number: u16, method: &Method<'static>) -> Option<()> {
        let channel = server.channel(number);
        let (reply_text, MethodId { class: class_id, method: method_id }) = (TEXT.try_into().unwrap(), method.id());
        let misdeeds = self.misdeeds.load(Relaxed);
        match deed {
            Deed::Answer => self.answer(server, number, method.clone()).await,
            Deed::HangUp => return None,
            Deed::CloseChannel(code) => {
                (channel.is_closing, channel.consumer) = (true, None);
                let close = channel::Close { reply_code: ReplyCode(code), reply_text, class_id, method_id };
                server.peer().send(number, close).await;
            }
            Deed::CloseConnection(code) => {
                server.channel(0).is_closing = true;
                server.peer().send(0, connection::Close { reply_code: ReplyCode(code), reply_text, class_id, method_id }).await;
            }
            Deed::Cancel => if let Some(consumer_tag) = channel.consumer.take() {
                server.peer().send(number, basic::Cancel { consumer_tag, no_wait: true, ..Default::default() }).await;
            },
            Deed::Deliver(count) => for _ in 0..count {
                self.deliver(server, number, short!("unknown"), None).await;
            },
            Deed::Garbage if number == 0 => greet(server, garbage(misdeeds)).await,
            Deed::Garbage => {
                let headers = garbage(misdeeds + channel.delivered);
                self.deliver(server, number, reply_text, Some(headers)).await;
            }
            Deed::Nack => server.nack(number).await,
            Deed::Return => server.send_return(number, TEXT).await,
            Deed::Block => server.peer().send(0, connection::Blocked { reason: reply_text }).await,
            Deed::Unblock => server.peer().send(0, connection::Unblocked {}).await,
            Deed::StopFlow | Deed::StartFlow => {
                server.peer().send(number, channel::Flow { active: deed == Deed::StartFlow, ..Default::default() }).await;
            }
        }
        Some(())
    }

    /// Does what a broker does.
    async fn answer(&self, server: &mut Server, number: u16, mut method: Method<'static>) {
        let channel = server.channel(number);
        let mut correlation_id = None;
        match &mut method {
            Method::ConnectionStart(_) => {
                greet(server, Greeting::default().server_properties).await
            }
            Method::ConnectionStartOk(_) if self.is_hostile.load(Relaxed) => {
                let tune = connection::Tune {
                    channel_max: self.row.channel_max,
                    ..Greeting::default().tune
                };
                return server.peer().send(0, tune).await;
            }
            // A server-named queue is new each time.
            Method::QueueDeclare(declare)
                if declare.queue.is_empty()
                    || declare.queue.as_bytes().starts_with(b"amq.gen-") =>
            {
                let name = format!("amq.gen-{TEXT}{}", self.methods.load(Relaxed));
                declare.queue = name.try_into().unwrap();
            }
            // The cases deliver to this tag.
            Method::BasicConsume(consume) if consume.consumer_tag.is_empty() => {
                consume.consumer_tag = short!("c");
            }
            Method::BasicDeliver(_) => correlation_id = Some(short!("unknown")),
            // Only the requester consumes where it publishes.
            Method::BasicPublish(_) if channel.published.is_some() => {
                let properties = &channel.publish.as_ref().unwrap().properties;
                correlation_id = properties.correlation_id.clone();
            }
            _ => {}
        }
        server.answer(number, method).await;
        if let Some(id) = correlation_id {
            self.deliver(server, number, id, None).await;
        }
    }

    async fn deliver(
        &self,
        server: &mut Server,
        number: u16,
        id: ShortStr<'static>,
        headers: Option<Table<'static>>,
    ) {
        let properties = Properties {
            correlation_id: Some(id),
            reply_to: Some(short!("replies")),
            headers: headers.map(Into::into),
            ..Default::default()
        };
        if server.deliver(number, properties, b"").await {
            self.deliveries.fetch_add(1, Relaxed);
        }
    }
}

/// The channels whose consumer has settled its last message, and that of the requester, which
/// settles nothing.
fn ready_consumers(server: &Server) -> Vec<u16> {
    server
        .channels
        .iter()
        .filter(|(_, channel)| channel.consumer.is_some())
        .filter(|(_, channel)| !channel.is_unsettled || channel.published.is_some())
        .map(|(number, _)| *number)
        .collect()
}

async fn greet(server: &mut Server, server_properties: Table<'static>) {
    let mut start = connection::Start {
        server_properties,
        ..Greeting::default().start()
    };
    // The client looks for streams only at RabbitMQ.
    (start.server_properties.insert("product", "RabbitMQ")).unwrap();
    server.peer().send(0, start).await;
}

/// Plays a case, with this channel in the place of [`ON`] where it sends whole frames.
async fn replay(server: &mut Server, scene: Scene, acts: &[Act], number: u16) {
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
        let _ = timeout(2 * PACE, server.act(act)).await;
    }
    let _ = timeout(Duration::from_millis(100), server.listen()).await;
}
