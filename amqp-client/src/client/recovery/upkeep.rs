//! What every open connection needs, and the connections beside the main one.
//!
//! Nobody awaits the outcome of a `FireAndForget` message. If the broker returns one, or its
//! exchange is missing, this file notices that, and has the topology restored.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::disk_probe::watch_disk;
use crate::client::broker_errors::{ErrorClass, missed_exchanges};
use crate::client::event::ClientEvent;
use crate::client::expiry::SHORT_QUEUE;
use crate::client::options::Role;
use crate::client::parts::Parts;
use crate::client::session::links::{Session, Side, SideState};
use crate::client::session::pool::Pool;
use crate::client::topology::key::Key;
use crate::config::ConnectOptions;
use crate::driver::Event;
use crate::error::reason::{Denial, Reason};
use crate::error::{Closed, Error, ErrorKind, Initiator};

/// How often unused channels and connections are closed. What is used now and then stays open.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// On a stalled connection, the broker's confirms are stuck behind deliveries. Publishes wait this
/// long for them, and are then sent again. If the time is too short, that costs duplicates.
const LAST_CONFIRMS: Duration = Duration::from_secs(1);

/// How often a question on the main connection checks whether a stall keeps its answer out of
/// reach. A dead connection that is stalled gives no sign, but a reset comes within this time.
const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Looks after a connection until it ends. `expires` is when its secret does.
pub(super) async fn tend(parts: &Parts, session: &Session, pool: &Pool, expires: Option<Instant>) {
    let (connection, options) = (&pool.connection, &parts.connections.options);
    let note_blocked = || {
        let mut pools = session.publishing_pools();
        parts.recorder.blocked(pools.any(|pool| pool.is_blocked()));
    };
    let (doubt, stall) = (Notify::new(), Notify::new());
    let watch = async {
        let mut events = connection.events();
        note_blocked();
        while let Some(event) = events.next().await {
            // A lagging subscriber can miss `Blocked` or `Unblocked`.
            note_blocked();
            // No caller waits for the outcome of this message.
            if let Event::Returned {
                exchange,
                routing_key,
                ..
            } = &event
            {
                parts.topology.check_route(exchange, routing_key);
            }
            if let Event::Stalled { .. } = event {
                session.note_stall();
                stall.notify_one();
            }
            let Event::ChannelClosed { channel, closed } = event else {
                continue;
            };
            pool.channel_closed(channel, &closed);
            // Not every way to publish waits for an outcome.
            let used =
                || (pool.exchanges_of(channel)).unwrap_or_else(|| parts.topology.exchanges());
            for exchange in missed_exchanges(&closed, used) {
                parts.topology.check(&Key::Exchange(exchange));
            }
            if let Reason::Denied { cause, is_cut } = closed.reason {
                match cause {
                    Denial::TokenExpired if !is_cut => close_as_expired(pool, &closed).await,
                    Denial::TokenExpired | Denial::Unknown => doubt.notify_one(),
                    Denial::NoPermission | Denial::BackendFailed => {}
                }
            }
        }
    };
    let ask = async {
        loop {
            doubt.notified().await;
            probe_secret(pool).await;
        }
    };
    let leave = async {
        loop {
            stall.notified().await;
            sleep(LAST_CONFIRMS).await;
            if std::ptr::eq(pool, &*session.main) {
                pool.leave_after_stall();
            }
        }
    };
    let renew = async {
        let Some((provider, expires)) = options.provider.as_ref().zip(expires) else {
            return std::future::pending().await;
        };
        let report = |error| {
            let error = Arc::new(error);
            options.report(ClientEvent::NotRenewed { error });
        };
        (provider.keep_fresh(connection, expires, options.call_deadline(), report)).await
    };
    let tidy = async {
        loop {
            sleep(IDLE_CHECK_INTERVAL).await;
            pool.trim(IDLE_CHECK_INTERVAL);
            pool.discard_silent_channels();
            parts.connections.quarantine.forget_old();
        }
    };
    tokio::select! {
        biased;
        () = watch => {}
        never = renew => match never {},
        never = watch_disk(pool, note_blocked) => match never {},
        never = pool.close_lingering() => match never {},
        () = ask => {}
        () = leave => {}
        () = tidy => {}
    }
    note_blocked();
    let closed: Arc<Closed> = connection.closed().await;
    parts.connections.note_violation(&closed);
    parts.connections.channel_budget.learn(&closed);
}

/// Provokes an error that no name can falsify, and closes the connection if its secret has expired.
async fn probe_secret(pool: &Pool) {
    if let Ok(channel) = pool.channel().await
        && let Err(error) = channel.get(SHORT_QUEUE).await
        && let Some(closed) = error.closed()
        && ErrorClass::of_close(closed) == ErrorClass::Expired
    {
        close_as_expired(pool, closed).await;
    }
}

async fn close_as_expired(pool: &Pool, closed: &Closed) {
    if pool.connection.is_open() {
        tracing::warn!(%closed, "closing the connection: its secret has expired");
        // The connection is closed even if `close` returns an error.
        let _ = pool.connection.close().await;
    }
}

/// Opens the second connection when it is wanted, and keeps it. `connect` leads to the node of the main connection.
pub(super) async fn keep_second(parts: &Parts, session: &Session, connect: &ConnectOptions) -> ! {
    let mut backoff = parts.connections.options.connect_backoff();
    let mut was_lost: bool = false;
    loop {
        if !parts.connections.options.publishes_separately() {
            session.second.wanted().await;
        }
        let delay = backoff.next();
        if let Some((pool, expires)) = open(parts, session, &session.second, connect, delay).await {
            if was_lost {
                wait_for_main(&session.main).await;
            }
            session.second.set(SideState::Open(pool.clone()));
            let began = Instant::now();
            tend(parts, session, &pool, expires).await;
            was_lost = true;
            if parts.connections.options.publishes_separately() {
                let closed: Arc<Closed> = pool.connection.closed().await;
                parts.connections.note_end(&pool, &closed);
            }
            backoff.reset_if_lasted(began.elapsed());
            sleep(backoff.next()).await;
        }
        session.second.set(SideState::Unused);
    }
}

/// Waits until the main connection answers, and for ever if it ends.
///
/// Whatever has ended the second connection may have ended the main one unnoticed. The broker may
/// then lack our bindings, and would confirm messages that miss their queues.
async fn wait_for_main(main: &Pool) {
    // A silence ends with its alarm, or with the connection. The owner of a channel may close it
    // before the answer.
    let is_unanswered = |error: Error| match error.closed() {
        Some(closed) => closed.initiator != Initiator::Server && main.connection.is_open(),
        None => error.kind() == ErrorKind::Timeout,
    };
    let answer = async { while main.round_trip().await.is_err_and(is_unanswered) {} };
    // The handler that would end a stall may wait for a confirm.
    let out_of_reach = async {
        sleep(STALL_CHECK_INTERVAL).await;
        while !main.connection.is_deaf() {
            sleep(STALL_CHECK_INTERVAL).await;
        }
        // Only another write can notice the reset that the question may have drawn.
        drop(timeout(Duration::ZERO, main.round_trip()).await);
    };
    tokio::select! {
        biased;
        () = answer => {}
        () = out_of_reach => {}
    }
    if !main.connection.is_open() {
        std::future::pending().await
    }
}

/// Opens the spare connection when it is wanted, and closes it when nobody uses it.
pub(super) async fn keep_spare(parts: &Parts, session: &Session, connect: &ConnectOptions) -> ! {
    let mut backoff = parts.connections.options.connect_backoff();
    let losses = &parts.connections.quarantine.losses;
    loop {
        session.spare.wanted().await;
        sleep(losses.delay(Instant::now())).await;
        if let Some((pool, expires)) =
            open(parts, session, &session.spare, connect, backoff.next()).await
        {
            session.spare.set(SideState::Open(pool.clone()));
            let unused = async {
                sleep(IDLE_CHECK_INTERVAL).await;
                while pool.is_in_use() {
                    sleep(IDLE_CHECK_INTERVAL).await;
                }
                let _ = pool.connection.close().await;
            };
            tokio::select! {
                biased;
                () = tend(parts, session, &pool, expires) => losses.count(Instant::now()),
                () = unused => {}
            }
            // This connection is there to be lost. Those who use it have their own backoff.
            backoff.reset();
            sleep(backoff.next()).await;
        }
        session.spare.set(SideState::Unused);
    }
}

/// Makes one attempt. After a failure, waits for `retry_in`.
async fn open(
    parts: &Parts,
    session: &Session,
    side: &Side,
    connect: &ConnectOptions,
    retry_in: Duration,
) -> Option<(Arc<Pool>, Option<Instant>)> {
    let (connections, options) = (&parts.connections, &parts.connections.options);
    let role = match std::ptr::eq(side, &session.second) {
        true => Role::Second,
        false => Role::Spare,
    };
    let attempt = options
        .attempt(connect.clone(), role)
        .await
        .map_err(Arc::new);
    // In all other cases, calls do without this connection.
    if options.publishes_separately() && role == Role::Second {
        connections.set_last_failure(attempt.as_ref().err().cloned());
    }
    match attempt {
        Ok(link) => Some((connections.new_pool(link.connection), link.expires)),
        Err(error) => {
            side.set(SideState::Failed);
            options.report(ClientEvent::AttemptFailed { error, retry_in });
            sleep(retry_in).await;
            None
        }
    }
}
