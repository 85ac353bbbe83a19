//! The proxy: passes bytes on as they are, and prints the frames in them.

use std::io::{self, Stdout};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use amqp_capture::{Event, Kind, ProxyHeader, Role};
use amqp_codec::{Limits, ProtocolHeader, RawFrame};
use anstream::AutoStream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream, lookup_host};

use crate::line::Line;
use crate::summary::Summary;
use crate::{Described, Format, event};

/// Larger frames are passed on, and end the printing. RabbitMQ agrees to 128 KiB unless it is configured otherwise.
const FRAME_MAX: u32 = 16 << 20;

/// The pause after a client could not be accepted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

type SharedSummary = Arc<Mutex<Summary<AutoStream<Stdout>>>>;

/// Connects each client of the listener to the broker, and prints what both send.
///
/// # Errors
/// `broker` is a URI instead of a host and a port, or the socket does not listen. Other errors, such
/// as a lack of file descriptors, are waited out.
pub async fn serve(listener: TcpListener, broker: String, format: Format) -> io::Result<()> {
    listen(listener, broker, format, None).await
}

/// Like [`serve`], but prints a summary, which ends when `stop` does.
///
/// # Errors
/// The socket does not listen, or the output fails.
pub async fn summarize(
    listener: TcpListener,
    broker: String,
    format: Format,
    stop: impl Future,
) -> io::Result<()> {
    let summary: SharedSummary =
        Arc::new(Summary::new(limits(), format, anstream::stdout()).into());
    tokio::select! {
        ended = listen(listener, broker, format, Some(summary.clone())) => ended?,
        _ = stop => {}
    }
    let mut summary = summary.lock().unwrap_or_else(PoisonError::into_inner);
    summary.finish(Some(now()))
}

/// Keeps the password of a URI out of the errors that quote an address.
///
/// # Errors
/// `address` has a scheme, a login or a query.
pub fn refuse_uri(address: &str) -> io::Result<()> {
    if address.contains("://") || address.contains(['@', '?']) {
        let text: &str = "an address is a host and a port, as in localhost:5672, not a URI";
        return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
    }
    Ok(())
}

async fn listen(
    listener: TcpListener,
    broker: String,
    format: Format,
    summary: Option<SharedSummary>,
) -> io::Result<()> {
    refuse_uri(&broker)?;
    for connection in 1_u64.. {
        let (client, address) = accept(&listener).await?;
        let sides: [Side; 2] = [Role::Client, Role::Broker].map(|role| Side {
            connection,
            role,
            format,
            summary: summary.clone(),
            next: match role {
                Role::Client => Next::ProxyHeader,
                Role::Broker => Next::ProtocolHeader,
            },
            received: Some(Vec::new()),
        });
        tokio::spawn(connect(client, address, broker.clone(), sides));
    }
    Ok(())
}

/// Tries each address of the host. The error names them.
async fn reach(broker: &str) -> io::Result<(SocketAddr, TcpStream)> {
    let mut errors: Vec<String> = Vec::new();
    for address in lookup_host(broker).await? {
        match TcpStream::connect(address).await {
            Ok(server) => return Ok((address, server)),
            Err(error) if address.to_string() == broker => return Err(error),
            Err(error) => errors.push(format!("{address}: {error}")),
        }
    }
    Err(io::Error::other(errors.join("; ")))
}

async fn connect(client: TcpStream, address: SocketAddr, broker: String, sides: [Side; 2]) {
    let [mut client_side, mut broker_side] = sides;
    let (broker, server) = match reach(&broker).await {
        Ok(connected) => connected,
        Err(error) => return broker_side.error(&format!("cannot connect to {broker}: {error}")),
    };
    for stream in [&client, &server] {
        // Otherwise a frame that gets no reply holds up the next one until TCP acknowledges it. If
        // this fails, the proxy is only slower.
        let _ = stream.set_nodelay(true);
    }
    if client_side.summary.is_some() {
        client_side.report(Kind::Addresses {
            client: address,
            broker,
        });
    }
    let ((from_client, to_client), (from_server, to_server)) =
        (client.into_split(), server.into_split());
    // When one side ends, the other one is told, and can still send.
    let _ = tokio::join!(
        relay(from_client, to_server, &mut client_side),
        relay(from_server, to_client, &mut broker_side),
    );
    client_side.report(Kind::Ended);
}

async fn accept(listener: &TcpListener) -> io::Result<(TcpStream, SocketAddr)> {
    let mut has_told: bool = false;
    loop {
        match listener.accept().await {
            Ok(client) => return Ok(client),
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => return Err(error),
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            Err(error) => {
                if !std::mem::replace(&mut has_told, true) {
                    anstream::eprintln!("new clients have to wait: {error}");
                }
                // The caller's runtime need not have timers.
                tokio::task::spawn_blocking(|| std::thread::sleep(ACCEPT_PAUSE)).await?;
            }
        }
    }
}

/// Prints each frame before it is passed on, so that a request comes before its reply.
async fn relay(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, side: &mut Side) -> io::Result<()> {
    let mut buffer = vec![0; 64 << 10];
    loop {
        // A connection that is reset has ended too.
        let length = from.read(&mut buffer).await.unwrap_or(0);
        if length == 0 {
            side.end();
            side.report(Kind::Closed);
            return to.shutdown().await;
        }
        side.received(&buffer[..length]);
        let written = to.write_all(&buffer[..length]).await;
        written.inspect_err(|_| side.end())?;
    }
}

/// What one side of a connection sends.
struct Side {
    connection: u64,
    role: Role,
    format: Format,
    summary: Option<SharedSummary>,
    next: Next,
    /// The start of a frame. `None` after bytes that are no frame.
    received: Option<Vec<u8>>,
}

/// What may come next in a stream. Each header is optional, and comes at most once.
#[derive(PartialEq, Eq)]
enum Next {
    ProxyHeader,
    ProtocolHeader,
    Frame,
}

impl Side {
    fn received(&mut self, bytes: &[u8]) {
        let Some(mut received) = self.received.take() else {
            return self.report(Kind::Gap);
        };
        received.extend_from_slice(bytes);
        let mut rest = received.as_slice();
        match self.decode(&mut rest) {
            Ok(()) => self.received = Some(rest.to_vec()),
            Err(error) => {
                self.error(&format!("not printed from here on: {error}"));
                self.report(Kind::Gap);
            }
        }
    }

    /// Reports the bytes that have waited in vain to become a PROXY header.
    fn end(&mut self) {
        if self.next == Next::ProxyHeader {
            self.next = Next::ProtocolHeader;
            self.received(&[]);
        }
    }

    /// Prints the whole frames, and leaves the rest.
    fn decode(&mut self, rest: &mut &[u8]) -> Result<(), amqp_codec::DecodeError> {
        if self.next == Next::ProxyHeader {
            match ProxyHeader::parse(rest) {
                ProxyHeader::Absent => {}
                ProxyHeader::Incomplete => return Ok(()),
                ProxyHeader::Complete(length) => *rest = &rest[length..],
            }
            self.next = Next::ProtocolHeader;
        }
        if self.next == Next::ProtocolHeader && ProtocolHeader::is_prefix(rest) {
            let Some(header) = ProtocolHeader::parse(rest) else {
                return Ok(());
            };
            self.report(Kind::ProtocolHeader(header));
            *rest = &rest[header.to_bytes().len()..];
        }
        self.next = Next::Frame;
        let limits: Limits = limits();
        while let Some((raw, length)) = RawFrame::parse(rest, &limits)? {
            raw.decode(&limits)?;
            self.report(Kind::Frame(raw));
            *rest = &rest[length..];
        }
        Ok(())
    }

    fn report(&self, kind: Kind<'_>) {
        let event = Event {
            time: now(),
            connection: self.connection,
            from: self.role,
            kind,
        };
        if let Some(summary) = &self.summary {
            let mut summary = summary.lock().unwrap_or_else(PoisonError::into_inner);
            // A failing output is no reason to cut the clients off.
            let _ = summary.add(&event);
        } else if let Some(line) = event::line(&event, &limits(), self.format) {
            anstream::println!("{line}");
        }
    }

    fn error(&self, text: &str) {
        let line = Line {
            time: now(),
            connection: self.connection,
            sender: event::sender(self.role),
            channel: 0,
            frame: &Described::event("error", "text", text),
        };
        anstream::println!("{}", line.format(self.format));
    }
}

fn limits() -> Limits {
    Limits::default().frame_max(FRAME_MAX)
}

fn now() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}
