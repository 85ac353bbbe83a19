//! A proxy that pools channels: many short client connections share one connection to the broker.
//! `cargo run -p amqp-codec --features tokio-util --example proxy` starts it, with the variables
//! `LISTEN`, `BROKER`, `VHOST`, `LOGIN` and `PASSWORD`. Clients must use the last three too.
//! The broker sees one connection. So exclusive queues are open to all clients and outlive their
//! creator, and a connection error ends the proxy and all clients, even if one client caused it.
//! A client is disconnected if it stalls the others for 5 seconds, or sends a body above 16 MiB.
use amqp_codec::link::{Wanted, WantedHeartbeat, handshake::*};
use amqp_codec::{MethodId as Id, connection::TuneOk, framed::FrameCodec, *};
use futures_util::{SinkExt, StreamExt};
use std::{collections::BTreeMap, env::var, error::Error, time::Duration};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::{net::TcpListener, net::TcpStream, select, spawn, sync::mpsc, time::timeout};
use tokio_util::codec::Framed;

type Result<T = ()> = std::result::Result<T, Box<dyn Error + Send + Sync>>;
type Socket<'a> = Framed<&'a mut TcpStream, FrameCodec>;
type Client = mpsc::Sender<OwnedFrame>; // The queue of frames for a client also identifies it.
type Events = mpsc::Sender<(Client, Option<OwnedFrame>)>; // `None` says that the client has gone.
const PATIENCE: Duration = Duration::from_secs(5);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result {
    let mut broker = TcpStream::connect(var("BROKER").unwrap_or("127.0.0.1:5672".into())).await?;
    let shared = timeout(PATIENCE, log_in(&mut broker)).await??;
    let server = TcpListener::bind(var("LISTEN").unwrap_or("127.0.0.1:5673".into())).await?;
    eprintln!("listening on {}", server.local_addr()?);
    let (frame_max, (reader, mut writer)) = (shared.tune.frame_max, broker.split());
    let mut frames = Framed::new(reader, FrameCodec::new(Limits::client(frame_max)));
    let ((events, mut inbox), mut pool) = (mpsc::channel(64), Pool::default());
    pool.tune = shared.tune;
    loop {
        select! {
            Ok(new) = server.accept() => drop(spawn(serve(new.0, shared.clone(), events.clone()))),
            frame = frames.next() => pool.on_broker(frame.ok_or("the broker has gone")??).await?,
            sent = writer.write_buf(&mut pool.unsent), if !pool.unsent.is_empty() => drop(sent?),
            Some((client, frame)) = inbox.recv(), if pool.unsent.len() < 1 << 20 => match frame {
                Some(frame) => pool.on_client(&client, frame).await?,
                None => pool.on_gone(&client)?,
            },
        }
    }
}

async fn next(socket: &mut Socket<'_>) -> Result<DecodedFrame> {
    let frame = socket.next().await.ok_or("the peer has gone")??;
    Ok(frame.into_decoded(&socket.codec().limits)?)
}

async fn log_in(stream: &mut TcpStream) -> Result<Negotiated> {
    stream.set_nodelay(true)?;
    let mut socket = Framed::new(stream, FrameCodec::new(Limits::default()));
    socket.send(ProtocolHeader::AMQP_0_9_1).await?;
    let ours = table! { "consumer_cancel_notify" => true, "authentication_failure_close" => true };
    let mut handshake = ClientHandshake::new()
        .virtual_host(&var("VHOST").unwrap_or("/".into()))
        .properties(table! { "capabilities" => ours })
        .wanted(Wanted::default().heartbeat(WantedHeartbeat::Off));
    let [user, password] = ["LOGIN", "PASSWORD"].map(|name| var(name).unwrap_or("guest".into()));
    loop {
        match handshake.step()? {
            ClientStep::Send(frame) => socket.send(frame).await?,
            ClientStep::Receive => handshake.receive(&next(&mut socket).await?.to_frame()),
            ClientStep::Done(negotiated) => return Ok(negotiated),
            _ => handshake.log_in_plain(&user, &password),
        }
    }
}

async fn admit(socket: &mut Socket<'_>, shared: Negotiated) -> Result<TuneOk> {
    if socket.get_mut().read_u64().await?.to_be_bytes() != ProtocolHeader::AMQP_0_9_1.to_bytes() {
        socket.send(ProtocolHeader::AMQP_0_9_1).await?;
        return Err("it speaks another protocol".into());
    }
    let mut tune = connection::Tune::default();
    (tune.channel_max, tune.frame_max, tune.heartbeat) = (64, shared.tune.frame_max, 60);
    let mut handshake = ServerHandshake::new().tune(tune);
    handshake = handshake.properties(shared.peer_properties);
    let [user, password] = ["LOGIN", "PASSWORD"].map(|name| var(name).unwrap_or("guest".into()));
    let ours = Some((user.as_str(), password.as_str()));
    loop {
        match handshake.step()? {
            ServerStep::Send(frame) => socket.send(frame).await?,
            ServerStep::Receive => handshake.receive(&next(socket).await?.to_frame()),
            ServerStep::Login(login) if login.user_and_password() == ours => handshake.accept(),
            ServerStep::VirtualHost(name) if name == shared.virtual_host => handshake.accept(),
            ServerStep::Done(negotiated) => return Ok(negotiated.tune),
            _ => handshake.refuse(ReplyCode::ACCESS_REFUSED, "wrong login or virtual host"),
        }
    }
}

/// Relays a client's frames in both directions, with its own heartbeat and frame size.
async fn serve(mut stream: TcpStream, shared: Negotiated, events: Events) -> Result {
    stream.set_nodelay(true)?;
    let codec = FrameCodec::new(Limits::server(shared.tune.frame_max));
    let mut socket = Framed::new(&mut stream, codec);
    let tune = timeout(PATIENCE, admit(&mut socket, shared)).await??;
    let ((mut sink, mut frames), (client, mut queue)) = (socket.split(), mpsc::channel(64));
    let seconds = Some(tune.heartbeat.into()).filter(|&seconds| seconds > 0);
    let heartbeat = Duration::from_secs(seconds.unwrap_or(u32::MAX.into()));
    let read = async {
        while let Some(frame) = timeout(heartbeat * 2, frames.next()).await? {
            events.send((client.clone(), Some(frame?))).await?;
        }
        Result::Ok(())
    };
    let write = async move {
        let (max, mut closed) = (tune.frame_max as usize - frame::FRAME_OVERHEAD, false);
        while !closed {
            let queued = timeout(heartbeat / 2, queue.recv()).await.ok().flatten();
            let mut frame: OwnedFrame = queued.unwrap_or(Frame::Heartbeat.try_into()?);
            while frame.kind == frame::BODY && frame.payload.len() > max {
                let payload = frame.payload.split_to(max);
                timeout(PATIENCE, sink.send(OwnedFrame { payload, ..frame })).await??;
            }
            closed = (frame.kind, frame.channel) == (frame::METHOD, 0);
            timeout(PATIENCE, sink.send(frame)).await??;
        }
        Ok(())
    };
    let end = select! { end = read => end, end = write => end };
    events.send((client, None)).await?;
    end.inspect_err(|error| eprintln!("disconnected a client: {error}"))
}

/// A client, its number for the channel, its unfinished message (`None` once we have closed), and
/// whether we owe a close-ok. The broker gets only whole messages, since a client may vanish.
type Route = (Client, u16, Option<Assembler<Method<'static>>>, bool);

#[derive(Default)]
struct Pool {
    routes: BTreeMap<u16, Route>, // By the broker's number for the channel.
    unsent: bytes::BytesMut,
    tune: TuneOk,
}

impl Pool {
    async fn on_broker(&mut self, mut frame: OwnedFrame) -> Result {
        let (number, id) = (frame.channel, frame.as_raw().method_id());
        let Some((client, channel, open, owed)) = self.routes.get_mut(&number) else {
            // Channel 0 has no heartbeats or connection.blocked, so this is connection.close.
            return Err(format!("{:#}", frame.decode(&Limits::default())?).into());
        };
        frame.channel = *channel;
        _ = client.send(frame).await; // The client may have gone.
        *owed |= id == Some(Id::CHANNEL_CLOSE);
        // If two closes cross, we answer last. Otherwise RabbitMQ can lose its own close-ok.
        let ended: bool = id == Some(Id::CHANNEL_CLOSE_OK) || *owed && open.is_some();
        if ended && let Some((.., true)) = self.routes.remove(&number) {
            frame::encode_method(number, &channel::CloseOk {}, &mut self.unsent)?;
        }
        Ok(())
    }

    /// Passes a frame on, or returns the proxy's own answer to it.
    fn relay(&mut self, client: &Client, frame: RawFrame) -> Result<Option<Method<'static>>> {
        let (channel, id) = (frame.channel, frame.method_id().unwrap_or_default());
        let is_its = |route: &Route| route.1 == channel && route.0.same_channel(client);
        let mut free = (1..=self.tune.channel_max).filter(|it| !self.routes.contains_key(it));
        let number = match (self.routes.iter().find(|(_, route)| is_its(route)), id) {
            (None, Id::CONNECTION_CLOSE) => return Ok(Some(connection::CloseOk {}.into())),
            (None, Id::CHANNEL_CLOSE) => return Ok(Some(channel::CloseOk {}.into())),
            (None, Id::CHANNEL_OPEN) if channel > 0 => free.next().ok_or("no channel is free")?,
            (_, Id::CHANNEL_OPEN | Id::CONNECTION_UPDATE_SECRET) => Err(format!("{id} refused"))?,
            (None, _) | (_, Id::CHANNEL_CLOSE_OK) => return Ok(None), // Closed, or a heartbeat.
            (Some((number, _)), _) => *number,
        };
        let new = || (client.clone(), channel, Some(Assembler::new()), false);
        let (_, _, open, _) = self.routes.entry(number).or_insert_with(new);
        if let Some(assembler) = open
            && let Some(whole) = assembler.receive(&frame, &Limits::server(self.tune.frame_max))?
        {
            whole.encode(number, self.tune.frame_max, &mut self.unsent)?;
            open.take_if(|_| id == Id::CHANNEL_CLOSE);
        }
        Ok(None)
    }

    async fn on_client(&mut self, client: &Client, frame: OwnedFrame) -> Result {
        let refuse = |why| connection::Close::new(ReplyCode::NOT_ALLOWED, &format!("{why}")).into();
        let (channel, method) = match self.relay(client, frame.as_raw()) {
            Ok(None) => return Ok(()),
            Ok(Some(answer)) => (frame.channel, answer),
            Err(error) => self.on_gone(client).map(|()| (0, refuse(error)))?,
        };
        let answer = Frame::Method { channel, method }.try_into()?;
        _ = client.send(answer).await;
        Ok(())
    }

    fn on_gone(&mut self, client: &Client) -> Result {
        let close = channel::Close::new(ReplyCode::REPLY_SUCCESS, "the client has gone");
        for (number, (owner, _, open, _)) in &mut self.routes {
            if owner.same_channel(client) && open.take().is_some() {
                frame::encode_method(*number, &close, &mut self.unsent)?;
            }
        }
        Ok(())
    }
}
