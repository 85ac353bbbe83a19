//! Opening a connection.

use std::future::{Future, poll_fn};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::Instant;
use tracing::Instrument;

use super::handle::ConnectionCore;
use super::state::{Shared, State};
use super::task::Task;
use super::tls::{self, Connector, Name, Secured};
use crate::boxed::SyncBoxed;
use crate::config::{ConfigError, ConnectOptions};
use crate::error::{Attempt, AttemptError, CloseCause, Error, HandshakeError, Phase, Step};
use crate::proto;
use amqp_codec::ReplyCode;

/// The id of the next connection. Ids are unique in the process.
static NEXT_CONNECTION_ID: AtomicU64 = AtomicU64::new(1);

/// Each connection attempt gets at least this much time, unless the connect deadline comes sooner.
/// With many addresses, an equal share could be too short for the handshake of a healthy broker.
const MIN_SHARE: Duration = Duration::from_secs(1);

/// Tries the addresses in order until a connection is open, within the connect deadline.
pub(crate) fn connect(
    options: ConnectOptions,
) -> SyncBoxed<'static, Result<Arc<ConnectionCore>, Error>> {
    Box::pin(connect_with_resolver(
        options,
        async |host: String, port| Ok(tokio::net::lookup_host((host, port)).await?.collect()),
    ))
}

/// Like [`connect`], but uses `resolve` to look up host names.
async fn connect_with_resolver<F>(
    options: ConnectOptions,
    resolve: impl Fn(String, u16) -> F,
) -> Result<Arc<ConnectionCore>, Error>
where
    F: Future<Output = io::Result<Vec<SocketAddr>>>,
{
    options.validate()?;
    let mut search = Search::new(&options);
    let hosts = options.addresses_or_default();
    let opener = match tokio::time::timeout_at(search.until, Opener::new(options)).await {
        Ok(opener) => opener?,
        Err(_) => return Err(search.out_of_time()),
    };
    let names = hosts.iter().map(|(host, _)| opener.name(host));
    let names = names.collect::<Result<Vec<_>, _>>()?;

    for (index, ((host, port), name)) in hosts.iter().zip(names).enumerate() {
        if search.is_over() {
            break;
        }
        let remaining_hosts = hosts.len() - index - 1;
        let share = search.share(remaining_hosts + 1);
        let addresses = match share.resolve(resolve(host.clone(), *port)).await {
            Ok(addresses) => addresses,
            Err(error) => {
                search.record_failure(host, *port, None, error);
                continue;
            }
        };
        for (index, &address) in addresses.iter().enumerate() {
            if search.is_over() {
                break;
            }
            let share = search.share(addresses.len() - index + remaining_hosts);
            match opener.open_tcp(host, address, name.clone(), share).await {
                Ok(core) => return Ok(core),
                Err(error) if is_final(&error) => {
                    search.record_failure(host, *port, Some(address), error);
                    return Err(Error::not_connected(search.failures, None));
                }
                Err(error) => search.record_failure(host, *port, Some(address), error),
            }
        }
    }
    Err(search.end())
}

/// Opens a connection over a stream that is already connected.
pub(crate) async fn open_over<T>(
    transport: T,
    options: ConnectOptions,
) -> Result<Arc<ConnectionCore>, Error>
where
    T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    options.validate()?;
    let mut hosts = options.addresses_or_default();
    let (host, port) = hosts.swap_remove(0);
    let limit = options.deadlines.clamped().handshake;
    let opener = match tokio::time::timeout(limit, Opener::new(options)).await {
        Ok(opener) => opener?,
        Err(_) => return Err(Error::not_connected(Vec::new(), Some(limit))),
    };
    let name = opener.name(&host)?;
    let span = tracing::info_span!("amqp connection", messaging.system = "rabbitmq");
    match opener.open(transport, name, Share::unlimited(), span).await {
        Ok(core) => Ok(core),
        Err(AttemptError::Handshake(error)) => Err(error.into()),
        Err(error) => {
            let attempt = Attempt {
                host,
                port,
                address: None,
                error,
            };
            Err(Error::not_connected(vec![attempt], None))
        }
    }
}

/// Returns whether to give up after this error, because the other addresses of the broker would fail in the same way.
/// Retrying with refused credentials could also lock the user out.
fn is_final(error: &AttemptError) -> bool {
    let AttemptError::Handshake(error) = error else {
        return false;
    };
    match error {
        HandshakeError::CredentialsRefused(_)
        | HandshakeError::VirtualHostRefused(_)
        | HandshakeError::Authentication(_)
        | HandshakeError::Tune(_)
        | HandshakeError::TuneRefused(_)
        | HandshakeError::Config(_)
        | HandshakeError::LoginTooLarge { .. } => true,
        HandshakeError::Closed { closed, .. } => {
            matches!(
                closed.code,
                ReplyCode::ACCESS_REFUSED | ReplyCode::NOT_ALLOWED
            )
        }
        // A disconnect during the login may be a crash rather than a refusal, so try the next address. Servers usually
        // report refused credentials explicitly.
        HandshakeError::CredentialsProbablyRefused(_)
        | HandshakeError::TooManyConnections(_)
        | HandshakeError::LoginProbablyTooLarge { .. }
        | HandshakeError::FrameMaxProbablyRefused { .. }
        | HandshakeError::Protocol(_)
        | HandshakeError::TlsExpected
        | HandshakeError::NotAmqp(_)
        | HandshakeError::Version { .. } => false,
    }
}

/// The state of the search for a working address: the deadline, and the attempts that have failed.
struct Search {
    connect: Duration,
    has_deadline_from_uri: bool,
    until: Instant,
    failures: Vec<Attempt>,
}

impl Search {
    fn new(options: &ConnectOptions) -> Self {
        let connect = options.deadlines.clamped().connect;
        let until = Instant::now() + connect;
        Search {
            connect,
            has_deadline_from_uri: options.has_deadline_from_uri,
            until,
            failures: Vec::new(),
        }
    }

    fn is_over(&self) -> bool {
        Instant::now() >= self.until
    }

    /// Returns the time limit for the next address. `left` counts the untried addresses, including the next one.
    fn share(&self, left: usize) -> Share {
        let now = Instant::now();
        let rest = self.until - now;
        let left = u32::try_from(left).unwrap_or(u32::MAX).max(1);
        let length = (rest / left).max(MIN_SHARE).min(rest);
        Share {
            length,
            until: Some(now + length),
        }
    }

    fn record_failure(
        &mut self,
        host: &str,
        port: u16,
        address: Option<SocketAddr>,
        error: AttemptError,
    ) {
        let host = host.to_owned();
        let attempt = Attempt {
            host,
            port,
            address,
            error,
        };
        tracing::info!(%attempt, "cannot open a connection");
        self.failures.push(attempt);
    }

    fn end(self) -> Error {
        if self.is_over() {
            self.out_of_time()
        } else {
            Error::not_connected(self.failures, None)
        }
    }

    fn out_of_time(self) -> Error {
        let error = Error::not_connected(self.failures, Some(self.connect));
        match self.has_deadline_from_uri {
            true => error.naming_uri_timeout(),
            false => error,
        }
    }
}

/// The time limit for one connection attempt. Each address gets a share of the time until the connect deadline.
#[derive(Clone, Copy)]
struct Share {
    length: Duration,
    until: Option<Instant>,
}

impl Share {
    fn unlimited() -> Self {
        Share {
            length: Duration::MAX,
            until: None,
        }
    }

    async fn with_timeout<T>(
        &self,
        phase: Phase,
        work: impl Future<Output = T>,
    ) -> Result<T, AttemptError> {
        match self.until {
            None => Ok(work.await),
            Some(until) => match tokio::time::timeout_at(until, work).await {
                Ok(result) => Ok(result),
                Err(_) => Err(AttemptError::Timeout {
                    phase,
                    after: self.length,
                }),
            },
        }
    }

    async fn resolve<F>(&self, resolve: F) -> Result<Vec<SocketAddr>, AttemptError>
    where
        F: Future<Output = io::Result<Vec<SocketAddr>>>,
    {
        match self.with_timeout(Phase::Resolve, resolve).await? {
            Ok(addresses) if addresses.is_empty() => Err(AttemptError::NoAddress),
            Ok(addresses) => Ok(addresses),
            Err(error) => Err(AttemptError::Resolve(error)),
        }
    }
}

/// Opens connections with one set of options.
struct Opener {
    /// The connection options, with the addresses and the TLS options removed.
    options: ConnectOptions,
    tls: Option<Connector>,
}

impl Opener {
    async fn new(mut options: ConnectOptions) -> Result<Self, Error> {
        let (hosts, _): (Vec<String>, Vec<u16>) =
            options.addresses_or_default().into_iter().unzip();
        options.addresses = Vec::new();
        options.deadlines = options.deadlines.clamped();
        let tls = match options.tls.take() {
            Some(tls) => Some(
                Connector::new(tls, hosts)
                    .await
                    .map_err(ConfigError::from)?,
            ),
            None => None,
        };
        Ok(Opener { options, tls })
    }

    /// Returns the name that the server's certificate must match, or `None` if TLS is not used.
    fn name(&self, host: &str) -> Result<Option<Name>, ConfigError> {
        let name = self.tls.as_ref().map(|tls| tls.server_name(host));
        Ok(name.transpose()?)
    }

    async fn open_tcp(
        &self,
        host: &str,
        address: SocketAddr,
        name: Option<Name>,
        share: Share,
    ) -> Result<Arc<ConnectionCore>, AttemptError> {
        let stream = share
            .with_timeout(Phase::Connect, TcpStream::connect(address))
            .await?;
        let stream = stream.map_err(AttemptError::Connect)?;
        stream.set_nodelay(true).map_err(AttemptError::Connect)?;
        let span = tracing::info_span!(
            "amqp connection",
            messaging.system = "rabbitmq",
            server.address = %host,
            server.port = address.port(),
            network.peer.address = %address.ip(),
            network.peer.port = address.port(),
        );
        self.open(stream, name, share, span).await
    }

    async fn open<T>(
        &self,
        transport: T,
        name: Option<Name>,
        share: Share,
        span: tracing::Span,
    ) -> Result<Arc<ConnectionCore>, AttemptError>
    where
        T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let (Some(tls), Some(name)) = (&self.tls, name) else {
            return open_amqp(transport, self.options.clone(), share, span).await;
        };
        let after = self.options.deadlines.handshake;
        let handshake = tokio::time::timeout(after, tls.connect(transport, name));
        let Secured { stream, hints } = match share.with_timeout(Phase::Tls, handshake).await? {
            Ok(secured) => secured?,
            Err(_) => {
                return Err(AttemptError::Timeout {
                    phase: Phase::Tls,
                    after,
                });
            }
        };
        let opened = open_amqp(stream, self.options.clone(), share, span).await;
        opened.map_err(|error| match late_tls_error(&error, hints) {
            Some(tls) => tls.into(),
            None => error,
        })
    }
}

/// Returns the TLS error, if any, that explains why the connection ended during the AMQP handshake.
fn late_tls_error(error: &AttemptError, hints: tls::Hints) -> Option<crate::error::TlsError> {
    match error {
        AttemptError::Handshake(HandshakeError::Closed {
            step: Step::Start,
            closed,
        }) => tls::post_handshake_error(closed.cause.as_ref()?, hints),
        _ => None,
    }
}

/// Performs the AMQP handshake. The connection's task enforces the deadline. If this function used its own timer, it
/// could report a timeout even though the reply had arrived and was only waiting to be read.
async fn open_amqp<T>(
    transport: T,
    mut options: ConnectOptions,
    share: Share,
    span: tracing::Span,
) -> Result<Arc<ConnectionCore>, AttemptError>
where
    T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let id = NEXT_CONNECTION_ID.fetch_add(1, Ordering::Relaxed);
    let now = Instant::now();
    let deadlines = options.deadlines;
    let left = share.until.map(|until| until - now);
    let share_expires_first = left.is_some_and(|left| left < deadlines.handshake);
    options.deadlines.handshake = left.unwrap_or(Duration::MAX).min(deadlines.handshake);
    let authenticator = proto::Authenticator::new(&options);
    let shared = Arc::new(Shared::new(proto::Connection::with_valid_options(
        id,
        options,
        now.into_std(),
    )));
    let task = Task::new(shared.clone(), transport, authenticator);
    tokio::spawn(task.instrument(span.clone()));
    // From here on, dropping this future drops the core, which closes the connection.
    let core = Arc::new(ConnectionCore::new(shared, deadlines, span));
    let handshake = poll_fn(|cx| core.shared().poll(cx, State::poll_handshake));
    let Err(error) = handshake.await else {
        tracing::info!(connection = id, "connection open");
        return Ok(core);
    };
    if share_expires_first && is_timeout(&error) {
        let (phase, after) = (Phase::Handshake, share.length);
        return Err(AttemptError::Timeout { phase, after });
    }
    // Waits for the task to close the transport, but not beyond the time limit for this address.
    let _ = share.with_timeout(Phase::Handshake, core.ended()).await;
    Err(error.into())
}

fn is_timeout(error: &HandshakeError) -> bool {
    match error {
        HandshakeError::Closed { closed, .. } => {
            matches!(closed.cause, Some(CloseCause::HandshakeTimeout(_)))
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests;
