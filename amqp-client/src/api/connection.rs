//! The handle of a connection.

use std::sync::Arc;

use amqp_codec::connection::{TuneOk, UpdateSecret};
use amqp_codec::{MethodId, ReplyCode, ShortStr, TooLong};
use tokio::io::{AsyncRead, AsyncWrite};

use super::names::short;
use super::{Channel, Events};
use crate::auth::Secret;
use crate::config::ConnectOptions;
use crate::driver::{self, ConnectionCore, close_result};
use crate::error::{Closed, Error};
use crate::proto::ServerInfo;

/// An open connection to a broker.
///
/// Clones are handles of the same connection. Its channels, consumers, deliveries and confirms also count as handles.
/// Dropping the last handle closes the connection in the background: the client waits for outstanding confirms, for at
/// most half of the close deadline. Then it sends connection.close.
///
/// This happens in a task on the runtime. A program that ends too early ends the task too, and loses messages that are
/// not written yet. Await the outcomes and [`close`](Self::close) before `main` returns.
#[derive(Clone)]
pub struct Connection {
    core: Arc<ConnectionCore>,
}

impl Connection {
    /// Connects to the broker of an `amqp://` URI or [`ConnectOptions`].
    ///
    /// Needs a tokio runtime with I/O and time enabled, on which it spawns the connection's task.
    ///
    /// # Errors
    /// Fails within the connect deadline, by default 30 seconds. The [`ErrorKind`](crate::error::ErrorKind) is
    /// `Config`, `Connect`, `Tls`, `Handshake` or `Timeout`. [`Error::attempts`] has each address that was tried, with
    /// its error. [`ConnectOptions::address`] lists the errors that make the client try the next address.
    ///
    /// # Cancel safety
    /// Dropping the future ends the attempt.
    pub async fn open<O>(options: O) -> Result<Connection, Error>
    where
        O: TryInto<ConnectOptions>,
        Error: From<O::Error>,
    {
        let options = options.try_into()?;
        Ok(Connection {
            core: driver::connect(options).await?,
        })
    }

    /// Opens a connection over a stream that is already connected: a Unix socket, a tunnel, or one end of a
    /// [`tokio::io::duplex`]. If the options have TLS, it is used over the stream. The server's certificate must then
    /// be for the host of the first address. The addresses have no other use here.
    ///
    /// ```no_run
    /// use amqp_client::{ConnectOptions, Connection};
    ///
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// # #[cfg(unix)] {
    /// let socket = tokio::net::UnixStream::connect("/run/rabbitmq/amqp.sock").await?;
    /// let connection = Connection::open_over(socket, ConnectOptions::new()).await?;
    /// # }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Like [`open`](Self::open), but the connect deadline does not apply. With TLS, the handshake deadline applies
    /// separately to three steps: reading the PEM files, the TLS handshake, and the AMQP handshake.
    ///
    /// # Cancel safety
    /// Dropping the future ends the attempt and drops the stream.
    pub async fn open_over<T>(transport: T, options: ConnectOptions) -> Result<Connection, Error>
    where
        T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        Ok(Connection {
            core: driver::open_over(transport, options).await?,
        })
    }

    /// Opens a channel (channel.open).
    ///
    /// # Errors
    /// All channel numbers are in use, the connection ended, or there was no reply within the RPC deadline.
    ///
    /// # Cancel safety
    /// Dropping the future closes the channel.
    pub async fn open_channel(&self) -> Result<Channel, Error> {
        let (channel, call) = self.core.open_channel()?;
        call.within(self.core.deadlines().rpc, MethodId::CHANNEL_OPEN)
            .await?;
        Ok(Channel::new(channel))
    }

    /// Replaces the secret of the connection, usually an OAuth token before it expires (RabbitMQ's
    /// connection.update-secret). `reason` is for the server's log.
    ///
    /// After a login with a password this has no effect: RabbitMQ accepts the new secret and ignores it.
    ///
    /// # Errors
    /// The secret does not fit a frame, the reason has more than 255 bytes, the connection ended, or there was no reply
    /// within the RPC deadline. RabbitMQ closes the connection with 530 (`NOT_ALLOWED`) if it does not accept the
    /// secret.
    ///
    /// # Cancel safety
    /// After the first poll the secret is sent even if the future is dropped.
    pub async fn update_secret<'a>(
        &self,
        secret: impl Into<Secret>,
        reason: impl TryInto<ShortStr<'a>, Error: Into<TooLong>>,
    ) -> Result<(), Error> {
        let (secret, reason) = (secret.into(), short("reason", reason)?);
        let call = self.core.update_secret(secret.reveal(), reason)?;
        call.reply::<UpdateSecret>(self.core.deadlines().rpc)
            .await?;
        Ok(())
    }

    /// Closes the connection (connection.close with reply code 200), and waits until it has ended.
    ///
    /// First waits for outstanding confirms, for at most half of the close deadline. Then waits for the server's
    /// close-ok until the deadline. All other calls on the connection fail.
    ///
    /// A clean end of the stream counts as close-ok, and a reset does not. A proxy can end the stream too, so only a
    /// confirm proves that a message has arrived.
    ///
    /// # Errors
    /// The connection ended in another way: the server closed it first, the transport failed, or the server did not
    /// reply in time.
    ///
    /// # Cancel safety
    /// After the first poll the connection closes even if the future is dropped.
    pub async fn close(&self) -> Result<(), Error> {
        self.close_and_wait(ReplyCode::REPLY_SUCCESS, ShortStr::default())
            .await
    }

    /// [`close`](Self::close) with a reply code and a text for the server's log.
    ///
    /// # Errors
    /// Like [`close`](Self::close), or the text has more than 255 bytes.
    ///
    /// # Cancel safety
    /// Like [`close`](Self::close).
    pub async fn close_with<'a>(
        &self,
        code: ReplyCode,
        text: impl TryInto<ShortStr<'a>, Error: Into<TooLong>>,
    ) -> Result<(), Error> {
        let text = short("text", text)?.into_owned();
        self.close_and_wait(code, text).await
    }

    async fn close_and_wait(&self, code: ReplyCode, text: ShortStr<'static>) -> Result<(), Error> {
        self.core.start_close(code, text);
        close_result(self.closed().await)
    }

    /// Waits until the connection has ended, and returns how.
    ///
    /// # Cancel safety
    /// Safe: a later call returns the same.
    pub async fn closed(&self) -> Arc<Closed> {
        self.core.ended().await
    }

    /// Subscribes to the events of the connection from now on. After the end of the connection there are none. A
    /// subscriber that reads too slowly gets the number of events that it lost.
    pub fn events(&self) -> Events {
        Events::new(self.core.watch())
    }

    /// Whether the connection accepts requests.
    pub fn is_open(&self) -> bool {
        self.core.is_open()
    }

    /// The broker's reason for blocking the connection (connection.blocked), while it is blocked. RabbitMQ sends this
    /// after the first publish during an alarm.
    pub fn blocked(&self) -> Option<ShortStr<'static>> {
        self.core.blocked()
    }

    /// Whether this consumer still gets deliveries.
    #[cfg(feature = "client")]
    pub(crate) fn delivers_to(&self, consumer: crate::proto::ConsumerId) -> bool {
        self.core.delivers_to(consumer)
    }

    /// The server's description of itself.
    pub fn server(&self) -> ServerInfo {
        self.core.server()
    }

    /// The limits and the heartbeat interval that client and server have agreed on.
    pub fn negotiated(&self) -> Option<TuneOk> {
        self.core.negotiated()
    }

    /// The number of open channels, including those that are closing.
    pub fn open_channels(&self) -> usize {
        self.core.open_channels()
    }
}

impl std::fmt::Debug for Connection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Connection")
            .field("open", &self.is_open())
            .finish_non_exhaustive()
    }
}
