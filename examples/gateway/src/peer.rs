//! The socket of a client or of the broker.

use std::io::{self, ErrorKind};
use std::time::Duration;

use amqp_codec::{Frame, Limits, Method, ReplyCode, connection};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, sink};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::inbox::{Inbox, Next, encode};

/// How long a side may take to read the last bytes of a connection, or to end its stream.
pub(crate) const LINGER: Duration = Duration::from_secs(10);

pub(crate) struct Peer {
    pub(crate) socket: TcpStream,
    pub(crate) inbox: Inbox,
}

impl Peer {
    pub(crate) fn new(socket: TcpStream) -> io::Result<Self> {
        // Otherwise a small frame can wait 40 ms for a TCP acknowledgement.
        socket.set_nodelay(true)?;
        let inbox = Inbox::default();
        Ok(Peer { socket, inbox })
    }

    /// Waits for more bytes. The end of the stream is an error.
    pub(crate) async fn read(&mut self) -> io::Result<()> {
        if self.socket.read_buf(self.inbox.buffer()).await? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        self.inbox.received();
        Ok(())
    }

    pub(crate) async fn wait_for_frame(&mut self) -> io::Result<()> {
        while let Next::Incomplete = self.inbox.next() {
            self.read().await?;
        }
        Ok(())
    }

    /// Waits for a frame, and returns it with its length if it is a method on channel 0. The frame
    /// stays in the inbox. The end of the stream gives `None` too.
    pub(crate) async fn peek_method(&mut self) -> Option<(Method<'static>, usize)> {
        self.wait_for_frame().await.ok()?;
        let Next::Frame(frame) = self.inbox.next() else {
            return None;
        };
        match frame.decode(&Limits::default()) {
            Ok(Frame::Method { channel: 0, method }) => {
                Some((method.into_owned(), frame.encoded_len()))
            }
            _ => None,
        }
    }

    pub(crate) async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        timeout(LINGER, self.socket.write_all(bytes)).await?
    }

    /// Sends a method on channel 0.
    pub(crate) async fn send<'a>(&mut self, method: impl Into<Method<'a>>) -> io::Result<()> {
        self.write(&encode(0, &method.into())).await
    }

    /// Closes a client's connection with 320, and logs the reason.
    pub(crate) async fn refuse(&mut self, reason: &str) -> io::Result<()> {
        eprintln!("closing a client's connection: {reason}");
        let text = format!("CONNECTION_FORCED - gateway: {reason}");
        let close = connection::Close::new(ReplyCode::CONNECTION_FORCED, &text);
        self.send(close).await?;
        self.socket.shutdown().await
    }

    /// A socket that is closed with unread input is reset, which can discard what it sent last.
    pub(crate) async fn wait_for_end(mut self) -> io::Result<()> {
        timeout(LINGER, copy(&mut self.socket, &mut sink())).await??;
        Ok(())
    }
}
