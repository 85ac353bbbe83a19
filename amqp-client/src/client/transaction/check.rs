//! The checks before a commit, for both kinds of transaction and both ways to commit.
//!
//! No held message has been sent yet, so a commit that fails here has no effect. The held messages
//! are in [`Commit::parts`], and [`Kind::earlier`] has what is known of the others. A check names
//! the parts that fail it as [culprits](Failed), so that the other deliveries go ahead.

use std::sync::Arc;

use tokio::time::{Instant, timeout_at};

use super::commit::{Commit, Way};
use super::failed::Failed;
use super::kind::Kind;
use crate::client::session::pool::Pool;
use crate::client::topology::hold_for::HoldFor;
use crate::error::{CommitError, Error};

/// Returns the pool of the connection that will send the held messages.
pub(super) async fn check(
    commit: &Commit<'_>,
    kind: &mut impl Kind,
    way: Way,
) -> Result<Arc<Pool>, Failed> {
    let client = commit.client();
    let until = Instant::now() + client.rpc_deadline();
    let pool = match way {
        Way::InTransaction => kind.pool().clone(),
        Way::WithConfirms => publishing_pool(commit, until).await?,
    };

    // A transaction without acks is its own trial: a refusal discards all of it, and nothing else.
    if way == Way::WithConfirms || commit.deliveries.is_some() {
        let after_refusal = commit.after_refusal(way);
        let precheck = commit.precheck;
        precheck
            .run(&pool, &client.topology, commit.parts, after_refusal)
            .await?;
    }
    if way == Way::WithConfirms {
        wait_for_repairs(commit, until).await?;
    }
    Ok(pool)
}

async fn publishing_pool(commit: &Commit<'_>, until: Instant) -> Result<Arc<Pool>, CommitError> {
    let client = commit.client();
    let pool = timeout_at(
        until,
        client
            .connections
            .pool_in_time(commit.publisher.options.route, Some(until)),
    )
    .await;
    let no_connection = || CommitError::not_sent(Error::other(client.why_no_connection()));
    pool.ok().flatten().ok_or_else(no_connection)
}

/// Fails unless the route of each held message is restored in time. Nothing would take back the
/// confirmed messages before one that has to wait.
async fn wait_for_repairs(commit: &Commit<'_>, until: Instant) -> Result<(), Failed> {
    let client = commit.client();
    for (index, held) in commit.parts.iter().enumerate() {
        for publication in held.publications() {
            let repaired = client.repaired(publication, until, HoldFor::MissingOrDown);
            repaired.await.map_err(|reason| Failed {
                error: CommitError::not_sent(Error::other(reason)),
                culprits: vec![index],
            })?;
        }
    }
    Ok(())
}
