//! The recovery task, which reconnects when the connection is lost and restores the topology and the consumers.
//!
//! A *session* is a connection together with its sequence number, which starts at 1. The task sets `Shared::session`
//! after it has restored the topology, so that the subscriptions can restart their consumers.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout, timeout_at};

use super::backoff::Backoff;
use super::shared::{Handle, Session, Shared};
use crate::api::Connection;
use crate::client::event::{ClientEvent, State};
use crate::client::options::ClientOptions;
use crate::client::user_code;
use crate::error::{Error, ErrorKind, HandshakeError, Operation};

/// Opens the first connection. Retries for as long as [`ClientOptions::first_connect`] allows.
///
/// # Errors
/// Returns the error of the last attempt. Does not retry if the options are invalid, the credentials are wrong, or the
/// virtual host does not exist.
pub(in crate::client) async fn connect_first(options: &ClientOptions) -> Result<Connection, Error> {
    let until = Instant::now() + options.first_connect_limit();
    let mut backoff = options.connect_backoff();
    loop {
        let error = match timeout_at(until, options.attempt()).await {
            Ok(Ok(connection)) => return Ok(connection),
            Ok(Err(error)) => error,
            Err(_) => Error::timeout(Operation::Connect, options.first_connect_limit()),
        };
        let delay = backoff.next();
        if is_final(&error) || Instant::now() + delay >= until {
            return Err(error);
        }
        report_failure(options, error, delay);
        tokio::time::sleep(delay).await;
    }
}

/// Whether the error is caused by the configuration, so that retrying cannot help.
fn is_final(error: &Error) -> bool {
    match error.kind() {
        ErrorKind::Config => true,
        ErrorKind::Handshake => {
            matches!(
                error.handshake(),
                Some(
                    HandshakeError::CredentialsRefused(_)
                        | HandshakeError::VirtualHostRefused(_)
                        | HandshakeError::Authentication(_)
                        | HandshakeError::Tune(_)
                        | HandshakeError::LoginTooLarge { .. }
                )
            )
        }
        _ => false,
    }
}

fn report_failure(options: &ClientOptions, error: Error, retry_in: Duration) {
    options.report(ClientEvent::AttemptFailed {
        error: Arc::new(error),
        retry_in,
    });
}

/// Keeps the client connected until it is closed. `shared` is a guard that closes the client on drop, so the client
/// also closes if a runtime shutdown cancels this task.
pub(in crate::client) async fn run(shared: Handle, first: Option<Connection>) {
    tokio::select! {
        biased;
        () = shared.closed() => {}
        () = recover(&shared, first) => {}
        () = shared.recorder.report_regularly() => {}
    }
    shared.recorder.blocked(false);
    // `recover` may have set the session after the client was closed. Dropping the session closes its connection.
    drop(shared.session.send_replace(None));
}

async fn recover(shared: &Arc<Shared>, mut connection: Option<Connection>) {
    let options = &shared.options;
    let mut backoff = options.connect_backoff();
    for number in 1.. {
        let connection = match connection.take() {
            Some(connection) => connection,
            None => connect_again(options, &mut backoff).await,
        };
        options.report(ClientEvent::Connected);
        let began = Instant::now();
        let serving = async {
            if let Err(error) = serve(shared, &connection, number).await {
                tracing::warn!(error = %format_args!("{error:#}"), "closing the connection: the broker does not answer");
                // The connection is closed even if `close` returns an error.
                let _ = connection.close().await;
            }
        };
        tokio::select! {
            // Losing the connection cancels `serving`, even if the topology is only partly restored.
            _ = connection.closed() => {}
            _ = async { tokio::join!(serving, shared.recorder.watch(&connection)) } => {}
        }
        let closed = connection.closed().await;
        shared.recorder.blocked(false);
        drop(shared.session.send_replace(None));
        if !shared.set_state(State::Recovering(closed.clone())) {
            return;
        }
        let refused = shared.declared.record_refusal(&closed);
        options.report(ClientEvent::Disconnected(closed));
        if let Some(error) = refused {
            options.report(ClientEvent::NotRestored(Arc::new(error)));
        }
        // Only a long-lived connection resets the backoff. Otherwise the client would reconnect rapidly to a broker
        // that accepts connections and immediately drops them.
        if began.elapsed() > backoff.longest() {
            backoff.reset();
        }
        tokio::time::sleep(backoff.next()).await;
    }
}

async fn connect_again(options: &ClientOptions, backoff: &mut Backoff) -> Connection {
    loop {
        let attempt = {
            let options = options.clone();
            async move { Ok::<_, Infallible>(options.attempt().await) }
        };
        // A panic in the application's connect function counts as a failed attempt.
        let attempt = user_code::run(attempt).await;
        let error = match attempt.unwrap_or_else(|panic| Err(Error::other(panic))) {
            Ok(connection) => return connection,
            Err(error) => error,
        };
        let delay = backoff.next();
        report_failure(options, error, delay);
        tokio::time::sleep(delay).await;
    }
}

/// Restores the topology and the consumers on a new connection, and sets the state to ready. Then retries the parts of
/// the topology that could not be restored.
///
/// # Errors
/// No channel can be opened on the connection.
async fn serve(shared: &Shared, connection: &Connection, number: u64) -> Result<(), Error> {
    let options = &shared.options;
    // The first connection has nothing to restore, and the application may be declaring its topology right now.
    if number > 1 {
        shared.declared.restore(connection, options).await?;
    }
    let session = Session {
        connection: connection.clone(),
        number,
    };
    shared.session.send_replace(Some(session));
    wait_for_consume_attempts(shared, number).await;
    // The state is already ready if `Client::connect` opened this connection.
    let is_ready = shared.state.borrow().is_ready();
    if is_ready || shared.set_state(State::Ready(connection.clone())) {
        if number > 1 {
            shared.recorder.reconnected();
        }
        options.report(ClientEvent::Ready);
        shared.declared.repair(connection, options).await;
    }
    Ok(())
}

/// Waits until each subscription has tried to consume on this session. Otherwise the application could publish an RPC
/// request before the consumer of its reply queue is restored.
async fn wait_for_consume_attempts(shared: &Shared, session: u64) {
    let all_attempted = async {
        for feed in shared.subscriptions.all() {
            feed.wait_for(|status| status.tried_session.is_none_or(|tried| tried >= session))
                .await;
        }
    };
    // An unanswered basic.consume delays the recovery by at most `call_deadline`.
    let _ = timeout(shared.options.call_deadline(), all_attempted).await;
}
