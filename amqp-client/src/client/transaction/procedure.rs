//! The steps of each commit: route, check, room, send.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::check::check;
use super::commit::{Commit, Way};
use super::confirmed;
use super::earlier::Earlier;
use super::failed::Failed;
use super::full_queues::Part;
use super::kind::Kind;
use crate::api::Committed;
use crate::client::session::pool::Pool;

pub(super) async fn run(commit: &Commit<'_>, kind: &mut impl Kind) -> Result<Committed, Failed> {
    // The broker refuses a transaction with too many messages.
    let is_too_large = commit.held_count() > commit.precheck.transaction_limit();
    match is_too_large || kind.needs_confirms(commit).await {
        true => Box::pin(with_confirms(commit, kind)).await,
        false => in_transaction(commit, kind).await,
    }
}

async fn in_transaction(commit: &Commit<'_>, kind: &mut impl Kind) -> Result<Committed, Failed> {
    before_sending(commit, kind, Way::InTransaction).await?;
    Ok(kind.commit_channel(commit).await?)
}

async fn with_confirms(commit: &Commit<'_>, kind: &mut impl Kind) -> Result<Committed, Failed> {
    let _delays_close = kind.switch_to_confirms();
    match &commit.deliveries {
        // The checks would wait for the next connection, on which no delivery can be settled.
        Some(deliveries) => tokio::select! {
            biased;
            checked = before_sending(commit, kind, Way::WithConfirms) => checked?,
            _ = deliveries.channel.closed() => {}
        },
        None => before_sending(commit, kind, Way::WithConfirms).await?,
    }

    commit.is_sent.store(true, Ordering::Relaxed);
    let mut committed = kind.before_confirms().await?;
    let outcome = confirmed::send(commit, kind.policy(commit)).await;
    let confirmed = kind.after_confirms(commit, outcome).await?;
    committed.returned.extend(confirmed.returned);
    Ok(committed)
}

/// Room comes last, because the messages that pass count as sent from then on.
async fn before_sending(commit: &Commit<'_>, kind: &mut impl Kind, way: Way) -> Result<(), Failed> {
    let pool = check(commit, kind, way).await?;
    kind.set_pool(&pool);
    look_for_room(commit, kind, &pool).await
}

/// Fails if a queue is known to be full. It would drop the messages of a transaction. With
/// confirms, its nacks would hold up the commit until the deadline, and the other messages would be
/// stored again with each attempt.
async fn look_for_room(
    commit: &Commit<'_>,
    kind: &mut impl Kind,
    pool: &Arc<Pool>,
) -> Result<(), Failed> {
    let client = commit.client();
    let earlier = kind.earlier().and_then(Earlier::take_limited);
    if earlier.is_none() && !client.topology.has_rejecting_queue() {
        return Ok(());
    }

    let held = commit.parts.iter().map(|held| Part::of(client, held));
    let parts = Vec::from_iter(earlier.into_iter().chain(held));
    match parts.iter().any(Part::needs_room) {
        true => kind.take_room(pool, &parts).await,
        false => Ok(()),
    }
}
