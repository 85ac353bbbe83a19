//! The server that a client talks to. It gives the routine answers by itself, so a client may send whatever else it likes:
//! basic.qos, further channels, a passive declaration. A check sends the rest.

use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use amqp_codec::basic::Properties;
use amqp_codec::observer::{Breach, DeliveryState, Event as Observed, Rule, Side};
use amqp_codec::{
    Assembler, ContentError, DecodedFrame, Frame, Limits, Method, MethodId, OwnedFrame,
    ProtocolHeader, ReplyCode, ShortStr, Table, basic, channel, confirm, connection, exchange,
    queue, table, tx,
};
use amqp_wire::{Event, Framed};
use bytes::Bytes;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep_until, timeout};

use super::frames::{encode, method};
use crate::wire::failure::{Failure, NOT_READ, ensure};
use crate::wire::transcript::Transcript;
use crate::wire::watch::{Watch, broken};

/// The message count of every queue.
pub(super) const MESSAGES: u32 = 7;
/// How many frames, and how many bytes, one check takes.
const FRAMES_MAX: usize = 20_000;
const BYTES_MAX: usize = 16 << 20;
/// The other side, in transcripts.
const CLIENT: &str = "client ";

/// A method of the client's, with its content.
#[derive(Debug, Clone)]
pub(super) struct Heard {
    pub(super) channel: u16,
    pub(super) method: Method<'static>,
    pub(super) properties: Properties<'static>,
    pub(super) body: Bytes,
    /// The state of its channel, with this method counted.
    pub(super) mode: Mode,
    /// The number of a publish in confirm mode.
    pub(super) number: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// Not open, or the server has sent channel.close.
    Closed,
    Plain,
    Confirm,
    Tx,
}

/// What a client has done with a delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Settled {
    Acked,
    Requeued,
    Discarded,
    /// The channel has no such delivery.
    Unknown,
}

/// What the server calls itself.
#[derive(Debug, Clone, Copy)]
pub(super) enum Product {
    Suite,
    RabbitMq,
}

/// What the server has to deal with next.
pub(super) enum Happened {
    Connected(io::Result<TcpStream>),
    Received(Event),
    HeartbeatDue,
}

pub(super) struct Server<'a> {
    /// What a server of another protocol says instead of connection.start, before it hangs up.
    pub(super) greeting: Option<&'static [u8]>,
    pub(super) product: Product,
    pub(super) tune: connection::Tune,
    /// The client's answer to it.
    pub(super) tuned: connection::TuneOk,
    /// Methods that get no routine answer.
    pub(super) held: Vec<MethodId>,
    /// Frames of a closed channel, which are sent when its number is opened again.
    pub(super) before_open_ok: BTreeMap<u16, Vec<DecodedFrame>>,
    /// Whether it takes the client's bytes from the socket.
    pub(super) reads: bool,
    pub(super) sends_heartbeats: bool,
    /// Whether a frame above `frame_max` is a failure. It is only in the checks about that.
    pub(super) enforces_frame_max: bool,
    /// Whether each byte is written alone.
    pub(super) trickles: bool,
    /// What no check has taken yet, in its order.
    pub(super) heard: Vec<Heard>,
    /// Channel, tag and fate, in the order of the client's methods. Those of a transaction are
    /// added at its commit-ok.
    pub(super) settled: Vec<(u16, u64, Settled)>,
    pub(super) watch: Watch,
    /// How many frames the client has sent.
    pub(super) frames: usize,
    pub(super) port: u16,
    client_properties: Table<'static>,
    listener: TcpListener,
    was_connected: bool,
    socket: Option<Framed<TcpStream>>,
    /// The server has sent connection.close.
    closing: bool,
    channels: BTreeMap<u16, Mode>,
    contents: BTreeMap<u16, Assembler<Method<'static>>>,
    bytes: usize,
    last_sent: Instant,
    longest_pause: Duration,
    patience: Duration,
    transcript: &'a Transcript,
}

impl<'a> Server<'a> {
    pub(super) async fn listen(
        transcript: &'a Transcript,
        patience: Duration,
    ) -> Result<Self, Failure> {
        let no_port = |error: io::Error| Failure::new("a free port on loopback", error);
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
            .await
            .map_err(no_port)?;
        Ok(Self {
            greeting: None,
            product: Product::Suite,
            tune: connection::Tune {
                channel_max: 2047,
                frame_max: 131_072,
                heartbeat: 60,
            },
            tuned: connection::TuneOk::default(),
            held: Vec::new(),
            before_open_ok: BTreeMap::new(),
            reads: true,
            sends_heartbeats: true,
            enforces_frame_max: false,
            trickles: false,
            heard: Vec::new(),
            settled: Vec::new(),
            watch: Watch::new(Side::Client),
            frames: 0,
            port: listener.local_addr().map_err(no_port)?.port(),
            client_properties: Table::EMPTY,
            listener,
            was_connected: false,
            socket: None,
            closing: false,
            channels: BTreeMap::new(),
            contents: BTreeMap::new(),
            bytes: 0,
            last_sent: Instant::now(),
            longest_pause: Duration::ZERO,
            patience,
            transcript,
        })
    }

    /// Whether the client has this capability in its properties.
    pub(super) fn is_announced(&self, capability: &str) -> bool {
        let capabilities = self.client_properties.get_table("capabilities");
        capabilities.is_some_and(|it| it.get_bool(capability) == Some(true))
    }

    /// Whether the TCP connection has ended.
    pub(super) fn has_ended(&self) -> bool {
        self.was_connected && self.socket.is_none()
    }

    pub(super) fn mode(&self, channel: u16) -> Mode {
        self.channels.get(&channel).copied().unwrap_or(Mode::Closed)
    }

    /// The longest time without a write, from the agreement on heartbeats to the end of the connection.
    pub(super) fn longest_pause(&self) -> Duration {
        match self.tuned.heartbeat > 0 && self.socket.is_some() {
            true => self.longest_pause.max(self.last_sent.elapsed()),
            false => self.longest_pause,
        }
    }

    /// The first method that is wanted and that no check has taken yet.
    pub(super) fn take(&mut self, wanted: impl Fn(&Heard) -> bool) -> Option<Heard> {
        Some(self.heard.remove(self.heard.iter().position(wanted)?))
    }

    /// Sends the frames in one write.
    pub(super) async fn send(&mut self, frames: &[DecodedFrame]) -> Result<(), Failure> {
        for frame in frames {
            let DecodedFrame::Method { channel, method } = frame else {
                continue;
            };
            match (method, self.channels.get_mut(channel)) {
                (Method::ConnectionClose(_), _) => self.closing = true,
                (Method::ChannelClose(_), Some(mode)) => *mode = Mode::Closed,
                _ => {}
            }
        }
        self.send_bytes(&encode(frames)?).await
    }

    /// Sends any bytes. That the client is gone is no failure here.
    pub(super) async fn send_bytes(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        (self.longest_pause, self.last_sent) = (self.longest_pause(), Instant::now());
        let events: Vec<Observed> = self.watch.sent(bytes);
        self.note_settlements(&events);
        let Some(socket) = &mut self.socket else {
            return Ok(());
        };
        self.transcript.bytes(&CLIENT, '>', bytes);
        // Clients limit the time of their handshake, so its long frames are split only near their ends.
        let middle = match (self.trickles, self.channels.is_empty()) {
            (false, _) => 0..bytes.len(),
            (true, true) if bytes.len() > 16 => 12..bytes.len() - 2,
            (true, _) => 0..0,
        };
        let (head, tail) = (
            bytes[..middle.start].chunks(1),
            bytes[middle.end..].chunks(1),
        );
        for piece in head.chain([&bytes[middle]]).chain(tail) {
            match timeout(self.patience, socket.stream.write_all(piece)).await {
                // Giving the thread to the other checks could take so long that the client's own timeouts end.
                Ok(Ok(())) if self.trickles => std::thread::sleep(Duration::from_millis(1)),
                Ok(_) => {}
                Err(_) => return Err(Failure::new("a client that reads what is sent", NOT_READ)),
            }
        }
        Ok(())
    }

    /// Ends the TCP connection without a word.
    pub(super) fn cut(&mut self) {
        self.transcript.line(&CLIENT, '>', &"end of the stream");
        self.socket = None;
    }

    /// Ends it with a TCP reset.
    pub(super) fn reset(&mut self) {
        self.transcript.line(&CLIENT, '>', &"reset");
        // Where the system refuses, it is an ordinary end.
        let _ = self.socket.take().map(|it| it.stream.set_zero_linger());
    }

    /// Cancel-safe.
    pub(super) async fn next(&mut self) -> Happened {
        let beats = self.sends_heartbeats && self.tuned.heartbeat > 0 && self.socket.is_some();
        let due = self.last_sent + Duration::from_secs(self.tuned.heartbeat.into()) / 2;
        let received = async {
            match &mut self.socket {
                Some(socket) => socket.next_within(Duration::MAX, |_, _| {}).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            event = received, if self.reads => Happened::Received(event),
            accepted = self.listener.accept() => Happened::Connected(accepted.map(|(stream, _)| stream)),
            () = sleep_until(due), if beats => Happened::HeartbeatDue,
        }
    }

    /// Fails for what would make a broker end the connection.
    pub(super) async fn handle(&mut self, happened: Happened) -> Result<(), Failure> {
        match happened {
            Happened::HeartbeatDue => return self.send(&[DecodedFrame::Heartbeat]).await,
            Happened::Connected(Ok(stream)) if !self.was_connected => {
                // Otherwise the kernel would put single bytes together again.
                let _ = stream.set_nodelay(true);
                let mut limits = Limits::UNLIMITED;
                limits.frame_max = 1 << 20;
                (self.was_connected, self.socket) = (true, Some(Framed::new(stream, limits)));
            }
            Happened::Connected(_) => {
                self.transcript
                    .line(&CLIENT, '<', &"a further connection, which is dropped")
            }
            Happened::Received(Event::Frame(frame)) => return self.frame(frame).await,
            Happened::Received(event) => {
                self.transcript.line(&CLIENT, '<', &event);
                match event {
                    Event::Protocol(ProtocolHeader::AMQP_0_9_1) => return self.greet().await,
                    Event::Protocol(_) => {
                        return Err(Failure::new("protocol header 0 0 9 1", event));
                    }
                    Event::Malformed(error) => return Err(invalid(error)),
                    Event::Eof | Event::Reset(_) => {
                        (self.longest_pause, self.socket) = (self.longest_pause(), None)
                    }
                    Event::Frame(_) | Event::Silence(_) => {}
                }
            }
        }
        Ok(())
    }

    async fn greet(&mut self) -> Result<(), Failure> {
        match self.greeting {
            Some(greeting) => self.send_bytes(greeting).await.map(|()| self.cut()),
            None => self.send(&[method(0, start(self.product))]).await,
        }
    }

    async fn frame(&mut self, frame: OwnedFrame) -> Result<(), Failure> {
        self.transcript
            .line(&CLIENT, '<', &Event::Frame(frame.clone()));
        let (size, frame_max) = (frame.as_raw().encoded_len(), self.tuned.frame_max);
        (self.frames, self.bytes) = (self.frames + 1, self.bytes + size);
        ensure(
            self.frames <= FRAMES_MAX && self.bytes <= BYTES_MAX,
            "a few frames",
            "a flood of frames",
        )?;
        if self.enforces_frame_max && frame_max > 0 && size > frame_max as usize {
            let failure = Failure::new("frames within frame_max", "a larger frame");
            return Err(
                failure.detail(format_args!("{size} bytes, where frame_max is {frame_max}"))
            );
        }
        let events: Vec<Observed> = self.watch.received(&frame);
        self.note_settlements(&events);
        for breach in broken(&events) {
            self.transcript.line(&CLIENT, '!', breach);
        }
        let Some(mut heard) = self.assemble(&frame)? else {
            return Ok(());
        };
        if heard.method.id() == MethodId::CHANNEL_OPEN
            && let Some(late) = self.before_open_ok.remove(&heard.channel)
        {
            self.send(&late).await?;
        }
        let answer = self.answer(&mut heard);
        heard.mode = self.mode(heard.channel);
        if heard.method.id() == MethodId::BASIC_PUBLISH {
            heard.number = self
                .watch
                .observer
                .publishes(heard.channel)
                .last()
                .and_then(|publish| publish.number);
        }
        let is_due = !heard.method.no_wait() && !self.held.contains(&heard.method.id());
        let answer = answer
            .filter(|_| is_due)
            .map(|it| method(heard.channel, it));
        self.heard.push(heard);
        match answer {
            Some(answer) => self.send(&[answer]).await,
            None => Ok(()),
        }
    }

    /// The method that this frame completes.
    fn assemble(&mut self, frame: &OwnedFrame) -> Result<Option<Heard>, Failure> {
        let channel = frame.channel;
        let heard = |(method, properties, body)| Heard {
            channel,
            method,
            properties,
            body,
            mode: Mode::Closed,
            number: None,
        };
        let assembler = self.contents.entry(channel).or_default();
        let content = match frame.decode(&Limits::default()).map_err(invalid)? {
            Frame::Heartbeat => return Ok(None),
            Frame::Method { method, .. } if method.id() == MethodId::BASIC_PUBLISH => {
                assembler.start(method.into_owned(), &[]).map(|()| None)
            }
            Frame::Method { method, .. } => {
                assembler.expect_method().map_err(out_of_order)?;
                return Ok(Some(heard((
                    method.into_owned(),
                    Properties::EMPTY,
                    Bytes::new(),
                ))));
            }
            Frame::Header { header, .. } => {
                assembler.header(&header, &frame.payload, &Limits::default())
            }
            Frame::Body { payload, .. } => assembler.body(payload, None),
        };
        Ok(content
            .map_err(out_of_order)?
            .map(|it| heard(it.into_parts())))
    }

    /// Follows the state of the connection, and returns the routine answer.
    fn answer(&mut self, heard: &mut Heard) -> Option<Method<'static>> {
        match &heard.method {
            Method::ConnectionClose(_) => return Some(connection::CloseOk {}.into()),
            Method::ConnectionCloseOk(_) => self.cut(),
            _ if self.closing => {}
            Method::ConnectionStartOk(start_ok) => {
                self.client_properties = start_ok.client_properties.clone();
                return Some(self.tune.into());
            }
            Method::ConnectionTuneOk(tune_ok) => self.tuned = *tune_ok,
            Method::ConnectionOpen(_) => return Some(connection::OpenOk::default().into()),
            Method::ChannelOpen(_) => {
                self.channels.insert(heard.channel, Mode::Plain);
                return Some(channel::OpenOk::default().into());
            }
            Method::ChannelClose(_) => {
                return self
                    .channels
                    .remove(&heard.channel)
                    .map(|_| channel::CloseOk {}.into());
            }
            Method::ChannelCloseOk(_) => _ = self.channels.remove(&heard.channel),
            _ => return self.answer_on_channel(heard),
        }
        None
    }

    fn answer_on_channel(&mut self, heard: &mut Heard) -> Option<Method<'static>> {
        let mode: &mut Mode = self
            .channels
            .get_mut(&heard.channel)
            .filter(|mode| **mode != Mode::Closed)?;
        match &mut heard.method {
            Method::ConfirmSelect(_) => {
                if *mode == Mode::Plain {
                    *mode = Mode::Confirm;
                }
                Some(confirm::SelectOk {}.into())
            }
            Method::TxSelect(_) => {
                *mode = Mode::Tx;
                Some(tx::SelectOk {}.into())
            }
            Method::TxCommit(_) | Method::TxRollback(_) if *mode != Mode::Tx => {
                let text = "PRECONDITION_FAILED - channel is not transactional";
                Some(channel::Close::new(ReplyCode::PRECONDITION_FAILED, text).into())
            }
            Method::BasicConsume(consume) => {
                if consume.consumer_tag.is_empty() {
                    consume.consumer_tag =
                        ShortStr::cut(&format!("amq.ctag-{}", self.frames)).into_owned();
                }
                let consumer_tag = consume.consumer_tag.clone();
                Some(basic::ConsumeOk { consumer_tag }.into())
            }
            method => stateless_answer(method),
        }
    }

    /// Keeps what the observer says of settlements, for the checks to take.
    fn note_settlements(&mut self, events: &[Observed]) {
        self.settled
            .extend(events.iter().filter_map(|event| match event {
                Observed::DeliveryEnded(delivery) => {
                    let fate: Settled = match delivery.state {
                        DeliveryState::Acked => Settled::Acked,
                        DeliveryState::Requeued => Settled::Requeued,
                        DeliveryState::Discarded => Settled::Discarded,
                        _ => return None,
                    };
                    Some((delivery.message.channel, delivery.tag, fate))
                }
                Observed::Broken(Breach {
                    channel,
                    rule: Rule::UnknownDelivery(tag),
                    ..
                }) => Some((*channel, *tag, Settled::Unknown)),
                _ => None,
            }));
    }
}

fn stateless_answer(method: &Method<'static>) -> Option<Method<'static>> {
    Some(match method {
        Method::QueueDeclare(declare) => queue::DeclareOk {
            queue: declare.queue.clone(),
            message_count: MESSAGES,
            consumer_count: 0,
        }
        .into(),
        Method::BasicCancel(cancel) => basic::CancelOk {
            consumer_tag: cancel.consumer_tag.clone(),
        }
        .into(),
        Method::ChannelFlow(flow) if flow.active => channel::FlowOk {
            active: true,
            ..Default::default()
        }
        .into(),
        Method::BasicGet(_) => basic::GetEmpty::default().into(),
        Method::BasicQos(_) => basic::QosOk {}.into(),
        Method::ExchangeDeclare(_) => exchange::DeclareOk {}.into(),
        Method::QueueBind(_) => queue::BindOk {}.into(),
        Method::TxCommit(_) => tx::CommitOk {}.into(),
        Method::TxRollback(_) => tx::RollbackOk {}.into(),
        _ => return None,
    })
}

fn invalid(error: amqp_codec::DecodeError) -> Failure {
    Failure::new("valid frames", "a frame that does not decode").detail(error)
}

fn out_of_order(error: ContentError) -> Failure {
    Failure::new("the frames of each content together, and whole", error)
}

/// The server announces the extensions of RabbitMQ, under either name.
fn start(product: Product) -> connection::Start<'static> {
    let (name, version): (&str, &str) = match product {
        Product::Suite => ("amqp-conformance", env!("CARGO_PKG_VERSION")),
        Product::RabbitMq => ("RabbitMQ", "4.0.5"),
    };
    let capabilities = table! {
        "publisher_confirms" => true,
        "exchange_exchange_bindings" => true,
        "basic.nack" => true,
        "consumer_cancel_notify" => true,
        "connection.blocked" => true,
        "authentication_failure_close" => true,
        "per_consumer_qos" => true,
    };
    connection::Start {
        version_major: 0,
        version_minor: 9,
        server_properties: table! {
            "capabilities" => capabilities,
            "product" => name,
            "version" => version,
            "platform" => "Rust",
        },
        mechanisms: "PLAIN AMQPLAIN".into(),
        locales: "en_US".into(),
    }
}
