//! A connection to the broker, with or without TLS.

use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::FutureExt as _;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::net::TcpStream;
use tokio::task::unconstrained;
use tokio_rustls::client::TlsStream;

use crate::wire::tls::Tls;

/// With TLS, a write may stay in a buffer until it is flushed.
#[derive(Debug)]
pub(crate) enum Stream {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

impl Stream {
    /// The caller bounds the time.
    pub(crate) async fn over(socket: TcpStream, tls: Option<&Tls>) -> io::Result<Self> {
        // Without it the kernel would put the pieces of a message together again.
        socket.set_nodelay(true)?;
        Ok(match tls {
            None => Self::Plain(socket),
            Some(tls) => Self::Tls(Box::new(tls.connect(socket).await?)),
        })
    }

    /// Makes dropping the stream a TCP reset. With TLS it does not, and returns `false`: a reset
    /// can discard the end of TLS.
    pub(crate) fn reset_on_drop(&self) -> bool {
        match self {
            Self::Plain(socket) => {
                // Where the system refuses, it is an ordinary end.
                let _ = socket.set_zero_linger();
                true
            }
            Self::Tls(_) => false,
        }
    }

    fn writer(&mut self) -> Pin<&mut (dyn AsyncWrite + Unpin)> {
        match self {
            Self::Plain(socket) => Pin::new(socket),
            Self::Tls(stream) => Pin::new(stream),
        }
    }
}

/// Ends TLS before TCP, if that takes no waiting. RabbitMQ can miss an end of TCP alone that comes
/// right after data. Without heartbeats it then keeps the connection, and its messages, for ever.
impl Drop for Stream {
    fn drop(&mut self) {
        if let Self::Tls(stream) = self {
            let _ = unconstrained(stream.shutdown()).now_or_never();
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(socket) => Pin::new(socket).poll_read(context, buffer),
            Self::Tls(stream) => match Pin::new(stream).poll_read(context, buffer) {
                // Whether the broker ends TLS before it ends TCP is no rule of AMQP.
                Poll::Ready(Err(error)) if error.kind() == ErrorKind::UnexpectedEof => {
                    Poll::Ready(Ok(()))
                }
                read => read,
            },
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().writer().poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().writer().poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().writer().poll_shutdown(context)
    }
}
