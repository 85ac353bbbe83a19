//! A blocking client on `std::net`, with confirms, a return, a transaction, a consumer and heartbeats.
//! It needs no feature of the crate. `AMQP_URL` names the broker, by default the one on localhost.
#![allow(clippy::print_stdout, reason = "printing is what it is for")]

use std::io::ErrorKind::{Interrupted, TimedOut, WouldBlock};
use std::time::{Duration, Instant};
use std::{io::Read, net::TcpStream};

use amqp_client::codec::{ReplyCode, basic, short};
use amqp_client::error::{CloseCause, UsageError};
use amqp_client::proto::{Authenticator, Batch, Connection, Event, Input, RequestId, Settle};
use amqp_client::{ConfirmOptions, ConnectOptions, Message, Publication, QueueDeclare};

type Result<T, E = Box<dyn std::error::Error>> = std::result::Result<T, E>;
type Sent<T> = Result<T, UsageError>;
const OK: ReplyCode = ReplyCode::REPLY_SUCCESS;

struct Client(Connection, TcpStream, Input, Authenticator);

impl Client {
    /// Runs the connection until it has an event, or for at most `time`. Acks the deliveries meanwhile.
    fn run(&mut self, time: Duration) -> Result<Option<Event<()>>> {
        let Client(connection, socket, input, authenticator) = self;
        let (until, mut batch, mut bytes) = (Instant::now() + time, Batch::new(), [0; 16_384]);
        loop {
            while connection.poll_transmit(Instant::now(), &mut batch) {
                batch.write_to(&mut *socket)?;
            }
            match connection.poll_event() {
                Some(Event::Delivered(_, delivery)) => {
                    println!("received {}", delivery.body().escape_ascii());
                    // This fails if the channel has ended. The broker then requeues the message.
                    let channel = connection.channel(delivery.tag().channel());
                    _ = channel.and_then(|mut it| it.settle(delivery.tag(), Settle::Ack));
                    continue;
                }
                Some(Event::HandshakeFailed(error)) => return Err(error.into()),
                Some(Event::Reply(_, Err(error))) => return Err(error.into()),
                Some(Event::Closed(how)) if how.cause.is_some() || how.code != OK => Err(how)?,
                Some(Event::ChannelClosed(_, how, _)) if connection.is_open() => Err(how)?,
                None if Instant::now() < until => {}
                event => return Ok(event),
            }
            let left = connection.poll_timeout().unwrap_or(until).min(until) - Instant::now();
            socket.set_read_timeout(Some(left.max(Duration::from_millis(1))))?;
            match socket.read(&mut bytes) {
                Ok(0) => connection.handle_transport_end(u64::MAX, CloseCause::EndOfStream),
                Ok(count) => input.buffer().extend_from_slice(&bytes[..count]),
                Err(error) if matches!(error.kind(), WouldBlock | TimedOut | Interrupted) => {}
                Err(error) => return Err(error.into()),
            }
            connection.handle_input(Instant::now(), input, authenticator);
            connection.handle_timeout(Instant::now());
        }
    }

    /// Waits for an event that `is_it` accepts. The connection's own deadlines end the wait.
    fn wait(&mut self, is_it: impl Fn(&Event<()>) -> bool) -> Result<Event<()>> {
        loop {
            if let Some(event) = self.run(Duration::from_secs(60))?.filter(&is_it) {
                return Ok(event);
            }
        }
    }

    fn call<T>(&mut self, send: impl Fn(&mut Connection, RequestId) -> Sent<T>) -> Result<T> {
        let request: RequestId = self.0.next_request();
        let sent: T = send(&mut self.0, request)?;
        self.wait(|event| matches!(event, Event::Reply(id, _) if *id == request))?;
        Ok(sent)
    }
}

fn main() -> Result<()> {
    let url: String = std::env::var("AMQP_URL").unwrap_or("amqp://localhost".into());
    let options: ConnectOptions = ConnectOptions::try_from(url)?.heartbeat(1);
    if options.uses_tls() {
        return Err("this client has no TLS".into());
    }
    let socket = TcpStream::connect(&options.addresses_or_default()[0])?;
    socket.set_write_timeout(Some(Duration::from_secs(30)))?;
    let authenticator = Authenticator::new(&options);
    // Each connection of a process needs its own number.
    let connection: Connection = Connection::new(1, options, Instant::now());
    let input = Input::new(connection.limits());
    let mut client = Client(connection, socket, input, authenticator);
    client.wait(|event| matches!(event, Event::Opened))?;

    let id = client.call(Connection::open_channel)?;
    let (orders, confirms) = (QueueDeclare::new("orders"), ConfirmOptions::default);
    client.call(|it, r| it.channel(id)?.queue_declare(r, orders.clone().durable()))?;
    client.call(|it, r| it.channel(id)?.select_confirms(r, confirms()))?;
    for key in ["orders", "nowhere"] {
        let tea = Publication::new("", key, Message::new("tea").persistent().mandatory())?;
        client.0.channel(id)?.publish(tea, ())?;
        if let Event::Settled(.., outcome) = client.wait(|it| matches!(it, Event::Settled(..)))? {
            println!("{key}: {outcome}");
        }
    }

    let tx = client.call(Connection::open_channel)?;
    client.call(|it, r| it.channel(tx)?.select_tx(r))?;
    let cake = Publication::new("", "orders", Message::new("cake").persistent())?;
    client.0.channel(tx)?.publish(cake, ())?;
    client.call(|it, r| it.channel(tx)?.commit(r))?;

    let consume = basic::Consume {
        queue: short!("orders"),
        ..Default::default()
    };
    client.call(|it, r| it.channel(id)?.consume(r, &consume, Some(100)))?;
    // Without heartbeats, the broker would end the connection during this pause.
    while client.run(Duration::from_secs(4))?.is_some() {}

    client.0.close(Instant::now(), OK, short!("done"));
    client.wait(|event| matches!(event, Event::Closed(_)))?;
    Ok(())
}
