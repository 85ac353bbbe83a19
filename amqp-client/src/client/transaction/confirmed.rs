//! Sends the messages of a commit with confirms.
//!
//! A tx.commit cannot be trusted with them: RabbitMQ answers commit-ok although a quorum queue has
//! rejected a message, or has no running member. Nothing takes a confirmed message back, so a commit
//! first [checks](WithConfirms::check) all its messages, then looks for room, and only then
//! [sends](WithConfirms::send) them.

use std::sync::Arc;

use tokio::time::{Instant, timeout_at};

use super::held::Held;
use super::precheck::{AfterRefusal, Failed, Precheck};
use super::questions::Questions;
use crate::api::Committed;
use crate::client::publish::decision::{Policy, lacks_exchange};
use crate::client::publish::failure::{FailureReason, PublishFailure};
use crate::client::publish::held_message::HeldMessage;
use crate::client::publish::publisher::{IsRevoked, Publisher};
use crate::client::publish::state::PublishState;
use crate::client::session::connections::Route;
use crate::client::session::pool::Pool;
use crate::client::topology::commit_route::{CommitRoute, Scope};
use crate::client::topology::hold_for::HoldFor;
use crate::error::{Closed, CommitError, Error};
use crate::outcome::{FollowedBy, Returned};

/// So many bytes share one deadline. A large commit on a slow link needs more time than one call.
const SLICE_SIZE: usize = 1 << 20;

/// Whether the results of deliveries get confirms. Their deliveries come again after a failure, so
/// that costs at most duplicates.
pub(in crate::client) async fn is_needed_for_results(
    client: &PublishState,
    precheck: &Precheck,
    results: &[Held],
) -> bool {
    if exceeds_transaction(precheck, results) {
        return true;
    }
    let mut questions = Questions::default();
    let mut route = CommitRoute::NoQuorum;
    for result in results.iter().flat_map(Held::publications) {
        route = route.max(questions.route(client, result, Scope::Topology).await);
        if route == CommitRoute::StatedQuorum {
            return true;
        }
    }
    let pool = client.connections.pool_now();
    route != CommitRoute::NoQuorum && pool.is_none_or(|pool| pool.has_free_channel())
}

/// Whether the broker would refuse so many messages in one transaction.
pub(super) fn exceeds_transaction(precheck: &Precheck, parts: &[Held]) -> bool {
    count(parts) > precheck.transaction_limit()
}

fn count(parts: &[Held]) -> usize {
    parts.iter().map(|held| held.messages().len()).sum()
}

/// The messages of one commit that get confirms.
pub(in crate::client) struct WithConfirms<'c> {
    pub(in crate::client) publisher: &'c Publisher,
    pub(in crate::client) precheck: &'c Precheck,
    pub(in crate::client) parts: &'c [Held],
    /// Whether other messages of the commit go first, in a transaction.
    pub(in crate::client) has_earlier: bool,
}

impl WithConfirms<'_> {
    /// Fails if the broker would refuse a message, or if its route is not restored in time. Returns
    /// the channels of the connection that publishes.
    pub(in crate::client) async fn check(&self) -> Result<Arc<Pool>, Failed> {
        let client = &self.publisher.client;
        let until = Instant::now() + client.rpc_deadline();
        let pool = timeout_at(until, client.connections.pool(Route::Publishing)).await;
        let no_connection = || CommitError::not_sent(Error::other(client.why_no_connection()));
        let pool = pool.ok().flatten().ok_or_else(no_connection)?;
        let trials = self
            .precheck
            .run(&pool, &client.topology, self.parts, self.after_refusal());
        trials.await?;

        for (index, held) in self.parts.iter().enumerate() {
            for publication in held.publications() {
                let repaired = client.repaired(publication, until, HoldFor::MissingOrDown);
                repaired.await.map_err(|reason| Failed {
                    error: CommitError::not_sent(Error::other(reason)),
                    culprits: vec![index],
                })?;
            }
        }
        Ok(pool)
    }

    /// Succeeds once each message is confirmed, or is returned and has no route to wait for.
    pub(in crate::client) async fn send(
        &self,
        policy: Policy,
        is_revoked: Option<IsRevoked>,
    ) -> Result<Committed, Failed> {
        let mut outcomes = Outcomes::default();
        for slice in slices(self.parts) {
            let results = self
                .publisher
                .publish_held(&slice.messages, policy, is_revoked.clone())
                .await;
            for (index, result) in slice.parts.into_iter().zip(results) {
                let result = result.map_err(|failure| *failure);
                // The exchange may have been deleted between two of these messages.
                let has_missed = |failure: &PublishFailure| lacks_exchange(&failure.reason);
                outcomes.may_have_stored |=
                    slice.messages.len() > 1 && result.as_ref().is_err_and(has_missed);
                outcomes.add(index, result);
            }
            if outcomes.first_failure.is_some() {
                break;
            }
        }

        let Some(failure) = outcomes.first_failure else {
            self.precheck.note_success();
            return Ok(outcomes.committed);
        };
        if let Some(closed) = &outcomes.first_close {
            self.precheck
                .learn(closed, self.parts, self.after_refusal());
        }
        let error = match &failure.reason {
            _ if outcomes.may_have_stored => CommitError::unknown(Error::other(failure)),
            FailureReason::Invalid(error) => CommitError::NotCommitted(error.clone()),
            _ => CommitError::not_sent(Error::other(failure)),
        };
        Err(Failed {
            error,
            culprits: outcomes.failed_parts,
        })
    }

    fn after_refusal(&self) -> AfterRefusal {
        match self.has_earlier || count(self.parts) > 1 {
            true => AfterRefusal::EarlierStored,
            false => AfterRefusal::NothingLost,
        }
    }
}

/// Messages that are sent together.
#[derive(Default)]
struct Slice<'h> {
    messages: Vec<&'h HeldMessage>,
    /// For each message, the index of its part.
    parts: Vec<usize>,
    size: usize,
}

fn slices(parts: &[Held]) -> Vec<Slice<'_>> {
    let mut slices = Vec::new();
    let mut slice = Slice::default();
    for (index, held) in parts.iter().enumerate() {
        for message in held.messages() {
            if slice.size >= SLICE_SIZE {
                slices.push(std::mem::take(&mut slice));
            }
            slice.messages.push(message);
            slice.parts.push(index);
            slice.size += message.size();
        }
    }
    slices.push(slice);
    slices
}

/// What has become of the messages of a commit.
#[derive(Default)]
struct Outcomes {
    committed: Committed,
    may_have_stored: bool,
    first_failure: Option<PublishFailure>,
    first_close: Option<Closed>,
    /// The indices, in their order.
    failed_parts: Vec<usize>,
}

impl Outcomes {
    fn add(&mut self, part: usize, result: Result<(), PublishFailure>) {
        let Err(failure) = result else {
            self.may_have_stored = true;
            return;
        };
        let closed = match &failure.reason {
            FailureReason::Unroutable { code, text } => {
                return self.committed.returned.push(Returned {
                    code: *code,
                    text: text.clone(),
                    publication: *failure.publication,
                    number: None,
                    followed_by: FollowedBy::Ack,
                });
            }
            FailureReason::Invalid(error) => error.closed(),
            FailureReason::Unknown(reason) => reason.closed(),
            FailureReason::Rejected | FailureReason::NotSent(_) => None,
        };
        self.may_have_stored |= matches!(
            failure.reason,
            FailureReason::Rejected | FailureReason::Unknown(_)
        );
        self.first_close = self.first_close.take().or_else(|| closed.cloned());
        self.first_failure.get_or_insert(failure);
        if self.failed_parts.last() != Some(&part) {
            self.failed_parts.push(part);
        }
    }
}
