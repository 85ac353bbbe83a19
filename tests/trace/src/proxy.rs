//! The proxy: passes bytes on as they are, and prints the frames in them.

use std::io;
use std::time::{Duration, SystemTime};

use amqp_codec::{Limits, ProtocolHeader, RawFrame};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};

use crate::Described;
use crate::line::Line;

/// How frames are printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// A line for people, with colours on a terminal.
    Text,
    /// A JSON object on a line.
    Json,
}

/// Larger frames are passed on, and end the printing. RabbitMQ agrees to 128 KiB unless it is configured otherwise.
const FRAME_MAX: u32 = 16 << 20;

/// The pause after a client could not be accepted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Connects each client of the listener to the broker, and prints what both send.
///
/// # Errors
/// The socket does not listen. Other errors, such as a lack of file descriptors, are waited out.
pub async fn serve(listener: TcpListener, broker: String, format: Format) -> io::Result<()> {
    for connection in 1_u64.. {
        let client: TcpStream = accept(&listener).await?;
        let broker = broker.clone();
        tokio::spawn(async move {
            let side = |sender| Side {
                connection,
                sender,
                format,
                started: false,
                received: Some(Vec::new()),
            };
            let server = match TcpStream::connect(&broker).await {
                Ok(server) => server,
                Err(error) => {
                    let text = format!("cannot connect to {broker}: {error}");
                    return side("broker").print(0, &Described::event("error", "text", &text));
                }
            };
            for stream in [&client, &server] {
                // Otherwise a frame that gets no reply holds up the next one until TCP acknowledges
                // it. If this fails, the proxy is only slower.
                let _ = stream.set_nodelay(true);
            }
            let ((from_client, to_client), (from_server, to_server)) =
                (client.into_split(), server.into_split());
            // When one side ends, the other one is told, and can still send.
            let _ = tokio::join!(
                relay(from_client, to_server, side("client")),
                relay(from_server, to_client, side("broker")),
            );
        });
    }
    Ok(())
}

async fn accept(listener: &TcpListener) -> io::Result<TcpStream> {
    let mut has_told: bool = false;
    loop {
        match listener.accept().await {
            Ok((client, _)) => return Ok(client),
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
async fn relay(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, mut side: Side) -> io::Result<()> {
    let mut buffer = vec![0; 64 << 10];
    loop {
        // A connection that is reset has ended too.
        let length = from.read(&mut buffer).await.unwrap_or(0);
        if length == 0 {
            side.print(0, &Described::event("closed", "by", side.sender));
            return to.shutdown().await;
        }
        side.received(&buffer[..length]);
        to.write_all(&buffer[..length]).await?;
    }
}

/// What one side of a connection sends.
struct Side {
    connection: u64,
    sender: &'static str,
    format: Format,
    /// Whether something was decoded. A protocol header can only come first.
    started: bool,
    /// The start of a frame. `None` after bytes that are no frame.
    received: Option<Vec<u8>>,
}

impl Side {
    fn received(&mut self, bytes: &[u8]) {
        let Some(mut received) = self.received.take() else {
            return;
        };
        received.extend_from_slice(bytes);
        let mut rest = received.as_slice();
        match self.decode(&mut rest) {
            Ok(()) => self.received = Some(rest.to_vec()),
            Err(error) => {
                let text = format!("not printed from here on: {error}");
                self.print(0, &Described::event("error", "text", &text));
            }
        }
    }

    /// Prints the whole frames, and leaves the rest.
    fn decode(&mut self, rest: &mut &[u8]) -> Result<(), amqp_codec::DecodeError> {
        if !self.started && ProtocolHeader::is_prefix(rest) {
            let Some(header) = ProtocolHeader::parse(rest) else {
                return Ok(());
            };
            self.print(0, &Described::protocol_header(header));
            *rest = &rest[header.to_bytes().len()..];
        }
        self.started = true;
        let limits = Limits::default().frame_max(FRAME_MAX);
        while let Some((raw, length)) = RawFrame::parse(rest, &limits)? {
            self.print(raw.channel, &Described::new(&raw.decode(&limits)?));
            *rest = &rest[length..];
        }
        Ok(())
    }

    fn print(&self, channel: u16, frame: &Described) {
        let time = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        let line = Line {
            time: time.unwrap_or_default(),
            connection: self.connection,
            sender: self.sender,
            channel,
            frame,
        };
        anstream::println!("{}", line.format(self.format));
    }
}
