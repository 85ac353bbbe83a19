//! A blocking client on `std::net`, with confirms, a return, a transaction, a consumer and
//! heartbeats. It needs no feature of the crate.
//!
//! ```text
//! cargo run -p amqp-client --example blocking
//! ```
//!
//! `AMQP_URL` names the broker, by default the one on localhost.
//!
//! A `proto::Connection` does no I/O, and none of its calls waits. `BlockingClient` adds the socket
//! and the waiting, so it is the part to copy.
#![allow(clippy::print_stdout, reason = "printing is what it is for")]

use std::env;
use std::error::Error;
use std::io::{ErrorKind, Read};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use amqp_client::codec::{ReplyCode, basic, short};
use amqp_client::error::CloseCause;
use amqp_client::proto::{
    Authenticator, Batch, ChannelId, Connection, Delivery, Event, Input, RequestId, Settle,
};
use amqp_client::{ConfirmOptions, ConnectOptions, Message, Outcome, Publication, QueueDeclare};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const HEARTBEAT_SECONDS: u16 = 1;
/// Without heartbeats, the broker would end a connection that is idle for this long.
const CONSUME_TIME: Duration = Duration::from_secs(4);
const PREFETCH: u16 = 100;
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(30);
const READ_SIZE: usize = 16 * 1024;

fn main() -> Result<()> {
    let url: String = env::var("AMQP_URL").unwrap_or("amqp://localhost".into());
    let options = ConnectOptions::try_from(url)?.heartbeat(HEARTBEAT_SECONDS);
    let mut client = BlockingClient::connect(options)?;

    let channel: ChannelId = client.open_channel()?;
    client.queue_declare(channel, QueueDeclare::new("orders").durable())?;

    publish_with_confirms(&mut client, channel)?;
    publish_in_transaction(&mut client)?;
    consume_orders(&mut client, channel)?;
    client.close()
}

fn publish_with_confirms(client: &mut BlockingClient, channel: ChannelId) -> Result<()> {
    client.select_confirms(channel)?;
    // No queue is named `nowhere`, so the broker returns the second message.
    for routing_key in ["orders", "nowhere"] {
        let message = Message::new("tea").persistent().mandatory();
        client.publish(channel, Publication::new("", routing_key, message)?)?;
        let outcome: Outcome = client.wait_for_outcome()?;
        println!("{routing_key}: {outcome}");
    }
    Ok(())
}

fn publish_in_transaction(client: &mut BlockingClient) -> Result<()> {
    // A channel cannot have both confirms and transactions.
    let channel: ChannelId = client.open_channel()?;
    client.select_tx(channel)?;
    // These are more than the outgoing buffer holds. Their queue ends with the connection.
    client.queue_declare(channel, QueueDeclare::new("recipes").exclusive())?;
    for _ in 0..1000 {
        let recipe = Message::new(vec![b'.'; 1000]);
        client.publish(channel, Publication::new("", "recipes", recipe)?)?;
    }
    let message = Message::new("cake").persistent();
    client.publish(channel, Publication::new("", "orders", message)?)?;
    client.commit(channel)
}

fn consume_orders(client: &mut BlockingClient, channel: ChannelId) -> Result<()> {
    let consume = basic::Consume {
        queue: short!("orders"),
        ..Default::default()
    };
    client.consume(channel, &consume)?;
    // The messages go to `handle_delivery` while the connection runs.
    while client.run_for(CONSUME_TIME)?.is_some() {}
    Ok(())
}

fn handle_delivery(connection: &mut Connection, delivery: &Delivery) {
    println!("received {}", delivery.body().escape_ascii());
    // The ack fails if the channel has ended. The broker then requeues the message.
    if let Ok(mut channel) = connection.channel(delivery.tag().channel()) {
        _ = channel.settle(delivery.tag(), Settle::Ack);
    }
}

/// A connection and its socket. It sends heartbeats only while one of its calls waits.
struct BlockingClient {
    connection: Connection,
    authenticator: Authenticator,
    socket: TcpStream,
    input: Input,
    output: Batch,
}

impl BlockingClient {
    fn connect(options: ConnectOptions) -> Result<Self> {
        // Otherwise an `amqps` URL would send the password in plain text.
        if options.uses_tls() {
            return Err("this client has no TLS".into());
        }
        let socket = TcpStream::connect(&options.addresses_or_default()[0])?;
        // Otherwise a frame that follows an ack can wait 40 ms for the broker's TCP acknowledgement.
        socket.set_nodelay(true)?;
        socket.set_write_timeout(Some(WRITE_TIMEOUT))?;

        let authenticator = Authenticator::new(&options);
        // Each connection of a process needs its own number.
        let connection = Connection::new(1, options, Instant::now());
        let mut client = Self {
            input: Input::new(connection.limits()),
            output: Batch::new(),
            connection,
            authenticator,
            socket,
        };
        while !matches!(client.next_event()?, Event::Opened) {}
        Ok(client)
    }

    fn open_channel(&mut self) -> Result<ChannelId> {
        let request: RequestId = self.connection.next_request();
        let channel: ChannelId = self.connection.open_channel(request)?;
        self.wait_for_reply(request)?;
        Ok(channel)
    }

    fn queue_declare(&mut self, channel: ChannelId, queue: QueueDeclare) -> Result<()> {
        let request: RequestId = self.connection.next_request();
        self.connection
            .channel(channel)?
            .queue_declare(request, queue)?;
        self.wait_for_reply(request)
    }

    fn select_confirms(&mut self, channel: ChannelId) -> Result<()> {
        let request: RequestId = self.connection.next_request();
        self.connection
            .channel(channel)?
            .select_confirms(request, ConfirmOptions::default())?;
        self.wait_for_reply(request)
    }

    fn select_tx(&mut self, channel: ChannelId) -> Result<()> {
        let request: RequestId = self.connection.next_request();
        self.connection.channel(channel)?.select_tx(request)?;
        self.wait_for_reply(request)
    }

    fn commit(&mut self, channel: ChannelId) -> Result<()> {
        let request: RequestId = self.connection.next_request();
        self.connection.channel(channel)?.commit(request)?;
        self.wait_for_reply(request)
    }

    fn consume(&mut self, channel: ChannelId, consume: &basic::Consume<'_>) -> Result<()> {
        let request: RequestId = self.connection.next_request();
        self.connection
            .channel(channel)?
            .consume(request, consume, Some(PREFETCH))?;
        self.wait_for_reply(request)
    }

    /// Buffers a message, and waits for room if necessary. The next call that waits writes it to
    /// the socket.
    fn publish(&mut self, channel: ChannelId, mut publication: Publication) -> Result<()> {
        let deadline: Instant = Instant::now() + PUBLISH_TIMEOUT;
        loop {
            // With several publishes in flight, pass an id for `()`. It comes back with the outcome.
            let Err(error) = self.connection.channel(channel)?.publish(publication, ()) else {
                return Ok(());
            };
            if !error.reason.is_temporary() || Instant::now() >= deadline {
                return Err(error.into());
            }
            publication = *error.publication;
            // A write makes room in the buffer. Any other obstacle ends with a frame of the broker.
            if self
                .connection
                .poll_transmit(Instant::now(), &mut self.output)
            {
                self.write()?;
            } else {
                self.read(deadline)?;
            }
        }
    }

    fn close(mut self) -> Result<()> {
        self.connection
            .close(Instant::now(), ReplyCode::REPLY_SUCCESS, short!("done"));
        while !matches!(self.next_event()?, Event::Closed(_)) {}
        Ok(())
    }

    /// Call this right after a publish in confirm mode, because the other calls discard outcomes.
    fn wait_for_outcome(&mut self) -> Result<Outcome> {
        loop {
            if let Event::Settled(_, (), outcome) = self.next_event()? {
                return Ok(outcome);
            }
        }
    }

    fn wait_for_reply(&mut self, request: RequestId) -> Result<()> {
        loop {
            if let Event::Reply(answered, _) = self.next_event()?
                && answered == request
            {
                return Ok(());
            }
        }
    }

    /// Waits for an event. If the broker is silent, the connection's own deadlines end the wait.
    fn next_event(&mut self) -> Result<Event<()>> {
        loop {
            if let Some(event) = self.run_for(Duration::from_secs(60))? {
                return Ok(event);
            }
        }
    }

    /// Runs the connection until it has an event other than a delivery, or for at most `time`.
    fn run_for(&mut self, time: Duration) -> Result<Option<Event<()>>> {
        let deadline: Instant = Instant::now() + time;
        loop {
            self.write()?;
            match self.connection.poll_event() {
                // A delivery can arrive during any wait, even before the reply to basic.consume.
                Some(Event::Delivered(_, delivery)) => {
                    handle_delivery(&mut self.connection, &delivery);
                }
                Some(event) => return self.check_for_failure(event).map(Some),
                None if Instant::now() >= deadline => return Ok(None),
                None => self.read(deadline)?,
            }
        }
    }

    /// Turns a failure into an error, so that no call waits for an event that cannot come.
    fn check_for_failure(&self, event: Event<()>) -> Result<Event<()>> {
        match event {
            Event::HandshakeFailed(error) => Err(error.into()),
            Event::Reply(_, Err(error)) => Err(error.into()),
            Event::Closed(closed)
                if closed.cause.is_some() || closed.code != ReplyCode::REPLY_SUCCESS =>
            {
                Err(closed.into())
            }
            // Channels also end with their connection. `Event::Closed` then follows.
            Event::ChannelClosed(_, closed, _) if self.connection.is_open() => Err(closed.into()),
            event => Ok(event),
        }
    }

    fn write(&mut self) -> Result<()> {
        while self
            .connection
            .poll_transmit(Instant::now(), &mut self.output)
        {
            self.output.write_to(&mut self.socket)?;
        }
        Ok(())
    }

    /// Reads once, and passes the bytes and the time to the connection.
    fn read(&mut self, deadline: Instant) -> Result<()> {
        // The connection may have to act earlier, for example to send a heartbeat.
        let next_timer: Instant = self.connection.poll_timeout().unwrap_or(deadline);
        let time_left: Duration = next_timer.min(deadline) - Instant::now();
        // A socket refuses a timeout of zero.
        let timeout: Duration = time_left.max(Duration::from_millis(1));
        self.socket.set_read_timeout(Some(timeout))?;

        let mut bytes = [0; READ_SIZE];
        match self.socket.read(&mut bytes) {
            Ok(0) => {
                let written: u64 = self.connection.bytes_written(&self.output);
                self.connection
                    .handle_transport_end(written, CloseCause::EndOfStream);
            }
            Ok(count) => self.input.buffer().extend_from_slice(&bytes[..count]),
            Err(error) => match error.kind() {
                // A timeout is `WouldBlock` on Unix, and `TimedOut` on Windows.
                ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted => {}
                _ => return Err(error.into()),
            },
        }

        // The bytes go first, so that a request whose reply has just arrived does not time out.
        self.connection
            .handle_input(Instant::now(), &mut self.input, &mut self.authenticator);
        self.connection.handle_timeout(Instant::now());
        Ok(())
    }
}
