//! A proxy that pools channels: many short client connections share one connection to the broker.
//!
//! ```text
//! cargo run -p amqp-codec --features tokio-util --example proxy
//! ```
//!
//! It reads the variables `LISTEN`, `BROKER`, `VHOST`, `LOGIN` and `PASSWORD`. Clients must use the
//! same virtual host, login and password.
//!
//! Each client has a task, which does its handshake and its heartbeats. The main task owns the
//! connection to the broker and the `Pool`, which translates the channel numbers.
//!
//! ```text
//! client <--> serve_client <--+
//!                             +--> run, with the Pool <--> broker
//! client <--> serve_client <--+
//! ```
//!
//! The broker sees one connection. So exclusive queues are open to all clients and outlive their
//! creator, and a connection error ends the proxy and all clients, even if one client caused it.
//! A client is disconnected if it stalls the others for 5 seconds, or sends a body above 16 MiB.

use std::collections::BTreeMap;
use std::env;
use std::error::Error;
use std::time::Duration;

use amqp_codec::connection::{Tune, TuneOk};
use amqp_codec::framed::FrameCodec;
use amqp_codec::link::handshake::{
    ClientHandshake, ClientStep, Negotiated, ServerHandshake, ServerStep,
};
use amqp_codec::link::{Wanted, WantedHeartbeat};
use amqp_codec::{
    Assembler, DecodedFrame, Frame, Limits, Method, MethodId, OwnedFrame, ProtocolHeader, RawFrame,
    ReplyCode, channel, connection, frame, table,
};
use bytes::{Bytes, BytesMut};
use futures_util::stream::{SplitSink, SplitStream};
use futures_util::{SinkExt, StreamExt};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::codec::{Framed, FramedRead};

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;
type Socket<'a> = Framed<&'a mut TcpStream, FrameCodec>;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// All clients wait while the queue of one is full, so a client has this long to take a frame.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// How many frames can wait between two tasks.
const QUEUE_CAPACITY: usize = 64;
/// While this many bytes wait for the broker, the pool takes no frames from clients.
const UNSENT_LIMIT: usize = 1024 * 1024;
const OFFERED_CHANNEL_MAX: u16 = 64;
const OFFERED_HEARTBEAT_SECONDS: u16 = 60;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let account = Account {
        virtual_host: env_or("VHOST", "/"),
        user: env_or("LOGIN", "guest"),
        password: env_or("PASSWORD", "guest"),
    };
    let mut broker = TcpStream::connect(env_or("BROKER", "127.0.0.1:5672")).await?;
    let upstream: Negotiated = timeout(HANDSHAKE_TIMEOUT, log_in(&mut broker, &account)).await??;

    let listener = TcpListener::bind(env_or("LISTEN", "127.0.0.1:5673")).await?;
    eprintln!("listening on {}", listener.local_addr()?);
    run(listener, broker, account, upstream).await
}

/// How the proxy logs in to the broker, and how clients must log in to the proxy.
#[derive(Clone)]
struct Account {
    virtual_host: String,
    user: String,
    password: String,
}

fn env_or(name: &str, default: &str) -> String {
    env::var(name).unwrap_or_else(|_| default.to_owned())
}

/// Accepts clients and relays their frames, until the connection to the broker ends. `upstream` is
/// what the proxy has negotiated with the broker.
async fn run(
    listener: TcpListener,
    mut broker: TcpStream,
    account: Account,
    upstream: Negotiated,
) -> Result<()> {
    let (reader, mut writer) = broker.split();
    let codec = FrameCodec::new(Limits::client(upstream.tune.frame_max));
    let mut from_broker = FramedRead::new(reader, codec);
    let (to_pool, mut from_clients) = mpsc::channel(QUEUE_CAPACITY);
    let mut pool = Pool::new(upstream.tune);

    loop {
        tokio::select! {
            Ok((stream, _)) = listener.accept() => {
                let task = serve_client(stream, account.clone(), upstream.clone(), to_pool.clone());
                tokio::spawn(task);
            }
            frame = from_broker.next() => {
                let frame: OwnedFrame = frame.ok_or("the broker has gone")??;
                pool.on_broker_frame(frame).await?;
            }
            // Writing has its own branch, so that deliveries go on while the broker does not read.
            written = writer.write_buf(&mut pool.unsent), if !pool.unsent.is_empty() => {
                written?;
            }
            Some(event) = from_clients.recv(), if pool.unsent.len() < UNSENT_LIMIT => match event {
                ClientEvent::Frame(client, frame) => pool.on_client_frame(&client, frame).await?,
                ClientEvent::Gone(client) => pool.close_channels(&client)?,
            },
        }
    }
}

/// Does the handshake with the broker, in the role of a client.
async fn log_in(stream: &mut TcpStream, account: &Account) -> Result<Negotiated> {
    stream.set_nodelay(true)?;
    let mut socket = Framed::new(stream, FrameCodec::new(Limits::default()));
    socket.send(ProtocolHeader::AMQP_0_9_1).await?;

    let capabilities = table! {
        "consumer_cancel_notify" => true,
        "authentication_failure_close" => true,
    };
    let mut handshake = ClientHandshake::new()
        .virtual_host(&account.virtual_host)
        .properties(table! { "capabilities" => capabilities })
        .wanted(Wanted::default().heartbeat(WantedHeartbeat::Off));
    loop {
        match handshake.step()? {
            ClientStep::Send(frame) => socket.send(frame).await?,
            ClientStep::Receive => handshake.receive(&next_frame(&mut socket).await?.to_frame()),
            ClientStep::Done(negotiated) => return Ok(negotiated),
            // The broker asks for the login. With PLAIN, no challenge follows.
            _ => handshake.log_in_plain(&account.user, &account.password),
        }
    }
}

/// Does the handshake with a client, in the role of a server.
async fn admit(socket: &mut Socket<'_>, account: &Account, upstream: Negotiated) -> Result<TuneOk> {
    let mut header = [0; 8];
    socket.get_mut().read_exact(&mut header).await?;
    if header != ProtocolHeader::AMQP_0_9_1.to_bytes() {
        // A server refuses a protocol by naming the one that it speaks.
        socket.send(ProtocolHeader::AMQP_0_9_1).await?;
        return Err("it speaks another protocol".into());
    }

    let offer = Tune {
        channel_max: OFFERED_CHANNEL_MAX,
        frame_max: upstream.tune.frame_max,
        heartbeat: OFFERED_HEARTBEAT_SECONDS,
    };
    // The broker's properties tell the client which extensions it can use.
    let mut handshake = ServerHandshake::new()
        .tune(offer)
        .properties(upstream.peer_properties);
    let credentials: (&str, &str) = (&account.user, &account.password);
    loop {
        match handshake.step()? {
            ServerStep::Send(frame) => socket.send(frame).await?,
            ServerStep::Receive => handshake.receive(&next_frame(socket).await?.to_frame()),
            ServerStep::Login(login) if login.user_and_password() == Some(credentials) => {
                handshake.accept();
            }
            ServerStep::VirtualHost(name) if name == upstream.virtual_host => handshake.accept(),
            ServerStep::Done(negotiated) => return Ok(negotiated.tune),
            _ => handshake.refuse(ReplyCode::ACCESS_REFUSED, "wrong login or virtual host"),
        }
    }
}

async fn next_frame(socket: &mut Socket<'_>) -> Result<DecodedFrame> {
    let frame: OwnedFrame = socket.next().await.ok_or("the peer has gone")??;
    Ok(frame.into_decoded(&socket.codec().limits)?)
}

/// Relays a client's frames in both directions, with its own heartbeat and frame size.
async fn serve_client(
    mut stream: TcpStream,
    account: Account,
    upstream: Negotiated,
    to_pool: mpsc::Sender<ClientEvent>,
) -> Result<()> {
    stream.set_nodelay(true)?;
    let codec = FrameCodec::new(Limits::server(upstream.tune.frame_max));
    let mut socket = Framed::new(&mut stream, codec);
    let tune: TuneOk = timeout(HANDSHAKE_TIMEOUT, admit(&mut socket, &account, upstream)).await??;

    let (writer, reader) = socket.split();
    let (queue, from_pool) = mpsc::channel(QUEUE_CAPACITY);
    let client = Client { queue };
    // When either direction ends, `from_pool` is dropped, so the pool cannot get stuck on it.
    let result: Result<()> = tokio::select! {
        result = read_from_client(reader, &client, &to_pool, tune) => result,
        result = write_to_client(writer, from_pool, tune) => result,
    };
    to_pool.send(ClientEvent::Gone(client)).await?;
    result.inspect_err(|error| eprintln!("disconnected a client: {error}"))
}

async fn read_from_client(
    mut reader: SplitStream<Socket<'_>>,
    client: &Client,
    to_pool: &mpsc::Sender<ClientEvent>,
    tune: TuneOk,
) -> Result<()> {
    // A peer counts as dead after two heartbeat intervals of silence.
    let silence_limit: Duration = heartbeat_interval(tune) * 2;
    while let Some(frame) = timeout(silence_limit, reader.next()).await? {
        to_pool
            .send(ClientEvent::Frame(client.clone(), frame?))
            .await?;
    }
    Ok(())
}

async fn write_to_client(
    mut writer: SplitSink<Socket<'_>, OwnedFrame>,
    mut from_pool: mpsc::Receiver<OwnedFrame>,
    tune: TuneOk,
) -> Result<()> {
    let idle_limit: Duration = heartbeat_interval(tune) / 2;
    let payload_max: usize = tune.frame_max as usize - frame::FRAME_OVERHEAD;
    loop {
        let mut frame: OwnedFrame = match timeout(idle_limit, from_pool.recv()).await {
            Ok(Some(frame)) => frame,
            Ok(None) => return Ok(()),
            Err(_elapsed) => Frame::Heartbeat.try_into()?,
        };

        // The client may have chosen smaller frames than the broker sends.
        while frame.kind == frame::BODY && frame.payload.len() > payload_max {
            let payload: Bytes = frame.payload.split_to(payload_max);
            timeout(WRITE_TIMEOUT, writer.send(OwnedFrame { payload, ..frame })).await??;
        }

        // The pool uses channel 0 only for connection.close and connection.close-ok.
        let is_last: bool = frame.kind == frame::METHOD && frame.channel == 0;
        timeout(WRITE_TIMEOUT, writer.send(frame)).await??;
        if is_last {
            return Ok(());
        }
    }
}

fn heartbeat_interval(tune: TuneOk) -> Duration {
    match tune.heartbeat {
        // Heartbeats are off. This interval is over a century, and can still be doubled.
        0 => Duration::from_secs(u32::MAX.into()),
        seconds => Duration::from_secs(seconds.into()),
    }
}

/// What the task of a client tells the pool.
enum ClientEvent {
    Frame(Client, OwnedFrame),
    Gone(Client),
}

/// The pool's handle to a client.
#[derive(Clone)]
struct Client {
    /// The frames that wait to be written to the client. This queue also identifies it.
    queue: mpsc::Sender<OwnedFrame>,
}

impl Client {
    async fn send(&self, frame: OwnedFrame) {
        // If the client has gone, the pool learns that from `ClientEvent::Gone`.
        _ = self.queue.send(frame).await;
    }
}

impl PartialEq for Client {
    fn eq(&self, other: &Self) -> bool {
        self.queue.same_channel(&other.queue)
    }
}

/// Links a channel of the broker to a channel of a client.
struct Route {
    client: Client,
    client_channel: u16,
    state: ChannelState,
    /// Collects the frames of a message. The broker gets only whole messages, because a client may
    /// vanish in the middle of one.
    assembler: Assembler<Method<'static>>,
}

/// The state of a channel between the proxy and the broker.
#[derive(Clone, Copy, PartialEq)]
enum ChannelState {
    Open,
    /// The proxy has sent channel.close, and waits for close-ok.
    Closing,
    /// The broker has sent channel.close too, so each side owes the other a close-ok.
    ClosesCrossed,
}

/// Shares the channels of the connection to the broker among the clients.
struct Pool {
    /// The key is the broker's number for the channel.
    routes: BTreeMap<u16, Route>,
    /// The frames that wait to be written to the broker.
    unsent: BytesMut,
    tune: TuneOk,
}

impl Pool {
    fn new(tune: TuneOk) -> Self {
        Self {
            routes: BTreeMap::new(),
            unsent: BytesMut::new(),
            tune,
        }
    }

    /// Passes a frame to the client that has its channel, and frees a channel that has closed.
    async fn on_broker_frame(&mut self, mut frame: OwnedFrame) -> Result<()> {
        let broker_channel: u16 = frame.channel;
        let method: Option<MethodId> = frame.as_raw().method_id();
        let Some(route) = self.routes.get_mut(&broker_channel) else {
            // `log_in` asks for no heartbeats or connection.blocked, so this is connection.close.
            return Err(format!("{:#}", frame.decode(&Limits::default())?).into());
        };
        frame.channel = route.client_channel;
        route.client.send(frame).await;

        match (method, route.state) {
            (Some(MethodId::CHANNEL_CLOSE), ChannelState::Open)
            | (Some(MethodId::CHANNEL_CLOSE_OK), ChannelState::ClosesCrossed) => {
                self.routes.remove(&broker_channel);
                frame::encode_method(broker_channel, &channel::CloseOk {}, &mut self.unsent)?;
            }
            // If two closes cross, the proxy answers last, or RabbitMQ can lose its own close-ok.
            (Some(MethodId::CHANNEL_CLOSE), _) => route.state = ChannelState::ClosesCrossed,
            (Some(MethodId::CHANNEL_CLOSE_OK), _) => {
                self.routes.remove(&broker_channel);
            }
            _ => {}
        }
        Ok(())
    }

    /// Relays or answers a frame. If the frame is refused, only its client is disconnected.
    async fn on_client_frame(&mut self, client: &Client, frame: OwnedFrame) -> Result<()> {
        let answer: Frame<'_> = match self.relay(client, frame.as_raw()) {
            Ok(None) => return Ok(()),
            Ok(Some(method)) => Frame::Method {
                channel: frame.channel,
                method,
            },
            Err(error) => {
                self.close_channels(client)?;
                let close = connection::Close::new(ReplyCode::NOT_ALLOWED, &error.to_string());
                Frame::Method {
                    channel: 0,
                    method: close.into(),
                }
            }
        };
        client.send(answer.try_into()?).await;
        Ok(())
    }

    /// Passes a frame on to the broker, or returns the proxy's own answer to it.
    fn relay(&mut self, client: &Client, frame: RawFrame<'_>) -> Result<Option<Method<'static>>> {
        match (frame.method_id(), self.find_route(client, frame.channel)) {
            // The shared connection stays open.
            (Some(MethodId::CONNECTION_CLOSE), None) => {
                return Ok(Some(connection::CloseOk {}.into()));
            }
            // The broker has closed this channel first.
            (Some(MethodId::CHANNEL_CLOSE), None) => return Ok(Some(channel::CloseOk {}.into())),
            // The proxy sends its own close-ok, in `on_broker_frame`.
            (Some(MethodId::CHANNEL_CLOSE_OK), _) => {}
            (Some(MethodId::CHANNEL_OPEN), None) if frame.channel > 0 => {
                let broker_channel: u16 = self.add_route(client, frame.channel)?;
                self.send_to_broker(broker_channel, frame)?;
            }
            // Any other channel.open would end the shared connection, whose secret is the proxy's.
            (Some(method @ (MethodId::CHANNEL_OPEN | MethodId::CONNECTION_UPDATE_SECRET)), _) => {
                return Err(format!("{method} refused").into());
            }
            (_, Some(broker_channel)) => self.send_to_broker(broker_channel, frame)?,
            // A heartbeat, or a late frame for a channel that has closed.
            (_, None) => {}
        }
        Ok(None)
    }

    /// Returns the broker's number for a client's channel.
    fn find_route(&self, client: &Client, client_channel: u16) -> Option<u16> {
        self.routes
            .iter()
            .find(|(_, route)| route.client_channel == client_channel && route.client == *client)
            .map(|(broker_channel, _)| *broker_channel)
    }

    /// Gives the client a free channel of the broker, and returns its number.
    fn add_route(&mut self, client: &Client, client_channel: u16) -> Result<u16> {
        let broker_channel: u16 = (1..=self.tune.channel_max)
            .find(|number| !self.routes.contains_key(number))
            .ok_or("no channel is free")?;
        let route = Route {
            client: client.clone(),
            client_channel,
            state: ChannelState::Open,
            assembler: Assembler::new(),
        };
        self.routes.insert(broker_channel, route);
        Ok(broker_channel)
    }

    /// Sends the method or message that this frame completes, unless the channel is closing.
    fn send_to_broker(&mut self, broker_channel: u16, frame: RawFrame<'_>) -> Result<()> {
        let limits = Limits::server(self.tune.frame_max);
        if let Some(route) = self.routes.get_mut(&broker_channel)
            && route.state == ChannelState::Open
            && let Some(complete) = route.assembler.receive(&frame, &limits)?
        {
            complete.encode(broker_channel, self.tune.frame_max, &mut self.unsent)?;
            if frame.method_id() == Some(MethodId::CHANNEL_CLOSE) {
                route.state = ChannelState::Closing;
            }
        }
        Ok(())
    }

    /// Closes a client's channels, so that the broker ends its consumers and requeues its messages.
    fn close_channels(&mut self, client: &Client) -> Result<()> {
        let close = channel::Close::new(ReplyCode::REPLY_SUCCESS, "the client has gone");
        for (broker_channel, route) in &mut self.routes {
            if route.client == *client && route.state == ChannelState::Open {
                route.state = ChannelState::Closing;
                // Free an unfinished message now, because the close-ok can take long.
                route.assembler = Assembler::new();
                frame::encode_method(*broker_channel, &close, &mut self.unsent)?;
            }
        }
        Ok(())
    }
}
