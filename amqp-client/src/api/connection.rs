//! The handle to a connection.

use std::sync::Arc;

use amqp_codec::connection::{TuneOk, UpdateSecret};
use amqp_codec::{ReplyCode, ShortStr, TooLong};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;

use super::{Channel, Events, OpeningChannel};
use crate::auth::Secret;
use crate::config::ConnectOptions;
use crate::driver::discards::Discards;
use crate::driver::{self, ConnectionCore, Shared, close_result};
use crate::error::{Closed, Error, Initiator, OneLine, UsageError};
use crate::names::short;
use crate::proto::{Behaviour, KnownType, ServerInfo};

/// An open connection to a broker.
///
/// Clones are handles to the same connection. Its channels, consumers, deliveries and confirms also count as handles.
/// Dropping the last handle closes the connection in the background: the client waits for outstanding confirms, for at
/// most half of the close deadline. Then it sends connection.close.
///
/// The background close runs in a task on the runtime. If the program exits before that task has finished, messages
/// that are not yet written to the socket are lost. Before `main` returns, await the outcomes of your publishes, and
/// then await [`close`](Self::close). Code that must leave the connection open can await
/// [`flush`](Self::flush).
///
/// # Synchronous work
/// The connection's task sends acks and heartbeats, and cannot run while your code keeps its thread
/// busy. Some calls therefore yield to the runtime when that task is overdue. This also holds for
/// the connections of a `Client`. The [guide](crate::guide::consuming#synchronous-work) says how
/// much synchronous work is safe.
///
/// - Reading the next delivery yields if the task has not run for three quarters of the heartbeat
///   interval.
/// - A publish yields if the task has not run for a whole interval.
/// - Without heartbeats, no call yields in this way.
/// - Calls such as `ack`, `try_publish` and `next().now_or_never()` never yield. If a loop makes
///   only such calls and awaits nothing, move its work to `tokio::task::spawn_blocking`.
///
/// Your program can notice a yield. A `timeout` around the call can fire. If you join calls on a
/// channel, a later publish or a `wait_for_confirms` can overtake the publish that yields. To avoid
/// yields, open the connection on a second runtime that does none of your work. In async code,
/// write `runtime.spawn(Connection::open(url)).await`.
#[derive(Clone)]
pub struct Connection {
    core: Arc<ConnectionCore>,
}

impl Connection {
    /// Connects to the broker specified by an `amqp://` URI or [`ConnectOptions`].
    ///
    /// Requires a tokio runtime with I/O and time enabled. The connection's task is spawned on that runtime.
    ///
    /// # Errors
    /// Fails within the connect deadline, by default 30 seconds. The [`ErrorKind`](crate::error::ErrorKind) is
    /// `Config`, `Connect`, `Tls`, `Handshake` or `Timeout`. [`Error::attempts`] lists each address that was tried,
    /// with its error. [`ConnectOptions::address`] lists the errors that make the client try the next address.
    ///
    /// # Cancel safety
    /// Dropping the future aborts the connection attempt.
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
    /// [`tokio::io::duplex`]. If the options enable TLS, the client runs TLS over the stream, and verifies the server's
    /// certificate against the host of the first address in the options. Apart from that, the addresses are ignored.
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
    /// Dropping the future aborts the connection attempt and drops the stream.
    pub async fn open_over<T>(transport: T, options: ConnectOptions) -> Result<Connection, Error>
    where
        T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        Ok(Connection {
            core: driver::open_over(transport, options).await?,
        })
    }

    /// Opens a channel (channel.open). If no number is free, but a closed or dropped channel is
    /// still [closing](Channel::close), waits for its number, at most for the RPC deadline.
    ///
    /// # Errors
    /// All channel numbers are in use, the connection ended, or there was no reply within the RPC deadline.
    ///
    /// # Cancel safety
    /// Dropping the future closes the channel.
    pub async fn open_channel(&self) -> Result<Channel, Error> {
        let began = Instant::now();
        let mut may_wait = true;
        loop {
            match self.start_channel() {
                // One more attempt follows the last wait, because a close may just have ended.
                Err(UsageError::TooManyChannels { .. }) if may_wait => {
                    may_wait = self.core.shared().wait_for_closing_channel().await
                        && began.elapsed() < self.core.rpc_deadline();
                }
                opening => return opening?.opened().await,
            }
        }
    }

    /// Takes a channel number and sends channel.open.
    pub(crate) fn start_channel(&self) -> Result<OpeningChannel, UsageError> {
        let (channel, call) = self.core.open_channel()?;
        Ok(OpeningChannel::new(Channel::new(channel), call))
    }

    /// Replaces the secret of the connection (RabbitMQ's connection.update-secret). This is typically used to renew an
    /// OAuth token before it expires. `reason` is for the server's log.
    ///
    /// If the client logged in with a password, RabbitMQ accepts the new secret but ignores it.
    ///
    /// # Errors
    /// The secret does not fit in a frame, the reason has more than 255 bytes, the connection ended, or there was no
    /// reply within the RPC deadline. RabbitMQ closes the connection with 530 (`NOT_ALLOWED`) if it does not accept the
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
        call.reply::<UpdateSecret>().await?;
        Ok(())
    }

    /// Waits until the broker has read the earlier publishes, acks, requeues and rejects of all
    /// channels, including those that are dropped or closing. [`Channel::flush`] says what that
    /// promises.
    ///
    /// Before RabbitMQ 3.13, publishes without confirms to a quorum queue can be lost even after
    /// this call has succeeded.
    ///
    /// # Errors
    /// The connection is not open or ends, or a channel gets no reply in time.
    ///
    /// The call also fails if the broker has closed a channel, now or earlier, and so may have
    /// discarded publishes without confirms, or settlements. The error has the broker's reason, and
    /// the other channels are still flushed. A flush that starts afterwards does not repeat it.
    ///
    /// # Cancel safety
    /// This method is cancel safe. The frames are written even if the future is dropped.
    pub async fn flush(&self) -> Result<(), Error> {
        self.core.shared().flush().await
    }

    /// Closes the connection (connection.close with reply code 200), and waits until it has ended.
    ///
    /// The client first ends the consumers as [`Channel::close`] does, and waits for outstanding confirms and commits,
    /// for at most half of the close deadline. Then it waits for the server's close-ok until the deadline. Once closing
    /// has begun, new requests on the connection fail.
    ///
    /// Of other calls, it waits only for a get without acks. The rest fail if they have no reply yet, and may or may
    /// not take effect. Errors of channels, such as a refused publish, do not make this call fail.
    ///
    /// The client treats a clean end of the stream (EOF) like close-ok, but a connection reset is an error. An EOF may
    /// come from a proxy rather than the broker, so a successful close does not prove that your messages have arrived.
    /// Only a confirm proves that, and nothing proves it for your last acks.
    ///
    /// Before RabbitMQ 3.13, publishes without confirms to a quorum queue can be lost even after
    /// this call has succeeded.
    ///
    /// # Errors
    /// The connection ended in another way: the server closed it first, the transport failed, or the server did not
    /// reply in time. RabbitMQ does not reply while it [blocks](Self::blocked) the connection. The
    /// text of the error then has the reason of the alarm.
    ///
    /// # Cancel safety
    /// After the first poll the connection closes even if the future is dropped.
    pub async fn close(&self) -> Result<(), Error> {
        self.close_and_wait(ReplyCode::REPLY_SUCCESS, ShortStr::default())
            .await
    }

    /// Like [`close`](Self::close), but with a reply code and a text for the server's log.
    ///
    /// # Errors
    /// Fails in the same cases as [`close`](Self::close), and if the text is longer than 255 bytes.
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
        let closed = self.closed().await;

        // A broker that blocks a connection does not read its close. One that has closed the
        // connection itself has given its own reason.
        let alarm = self
            .blocked()
            .filter(|_| closed.initiator != Initiator::Server);
        close_result(closed).map_err(|error| match alarm {
            Some(reason) => {
                let reason = OneLine(&reason);
                let text = format!("{error}, and the broker has blocked it in an alarm ({reason})");
                error.reworded(text, None)
            }
            None => error,
        })
    }

    /// Waits until the connection has ended, and returns the reason.
    ///
    /// A task that waits here holds a handle, and so keeps the connection open after all other
    /// handles are dropped. [`events`](Self::events) reports the end without doing that.
    ///
    /// # Cancel safety
    /// This method is cancel safe. A later call returns the same reason.
    pub async fn closed(&self) -> Arc<Closed> {
        self.core.ended().await
    }

    /// Subscribes to future events of the connection. If the connection has already ended, the subscription yields no
    /// events. A subscriber that reads too slowly misses events, and receives a `Lagged` event with the number that it
    /// missed.
    pub fn events(&self) -> Events {
        Events::new(self.core.watch())
    }

    /// Whether the connection accepts requests.
    pub fn is_open(&self) -> bool {
        self.core.is_open()
    }

    /// Returns the broker's reason for blocking the connection, or `None` if the connection is not blocked. During a
    /// resource alarm, RabbitMQ sends connection.blocked only after the connection has published a message.
    pub fn blocked(&self) -> Option<ShortStr<'static>> {
        self.core.blocked()
    }

    /// Returns the information that the server sent about itself during the handshake.
    pub fn server(&self) -> ServerInfo {
        self.core.server()
    }

    pub(crate) fn report_discards_to(&self, discards: Discards) {
        self.core.shared().report_discards_to(discards);
    }

    /// Like [`flush`](Self::flush), but leaves the report of discards to the caller.
    pub(crate) async fn flush_channels(&self) -> Result<(), Error> {
        self.core.shared().flush_channels().await
    }

    /// Whether a consumer's full buffer keeps even the answer to a call from being read.
    pub(crate) fn is_deaf(&self) -> bool {
        self.core.shared().is_deaf()
    }

    pub(crate) fn shared(&self) -> Arc<Shared> {
        self.core.shared().clone()
    }

    /// Whether an open channel could send a request at once.
    pub(crate) fn has_channel_at_rest(&self) -> bool {
        self.core.shared().has_channel_at_rest()
    }

    /// Makes a round trip on an open channel, if there is one.
    pub(crate) async fn round_trip(&self) -> Result<(), Error> {
        self.core.shared().round_trip().await
    }

    pub(crate) fn queue_type(&self, queue: &ShortStr<'_>) -> Option<KnownType> {
        self.core.queue_type(queue)
    }

    pub(crate) fn broker(&self) -> Behaviour {
        self.core.broker()
    }

    /// The limits and the heartbeat interval that client and server have agreed on.
    pub fn negotiated(&self) -> Option<TuneOk> {
        self.core.negotiated()
    }

    /// The number of open channels, including those that are closing.
    pub fn open_channels(&self) -> usize {
        self.core.open_channels()
    }

    /// The error for an operation whose answer is overdue.
    pub(crate) fn timed_out(
        &self,
        operation: crate::error::Operation,
        after: std::time::Duration,
    ) -> Error {
        self.core.shared().timed_out(operation, after)
    }
}

impl std::fmt::Debug for Connection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Connection")
            .field("open", &self.is_open())
            .finish_non_exhaustive()
    }
}
