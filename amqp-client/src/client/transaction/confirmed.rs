//! Sends the messages of a commit with confirms.
//!
//! A tx.commit cannot be trusted with them: RabbitMQ answers commit-ok although a quorum queue has
//! rejected a message, or has no running member. Nothing takes a confirmed message back, so a
//! commit comes here only after its checks have passed, and its queues have room.

use super::commit::{Commit, Way};
use super::failed::Failed;
use super::held::Held;
use crate::api::Committed;
use crate::client::publish::decision::{Policy, lacks_exchange};
use crate::client::publish::failure::{FailureReason, PublishFailure};
use crate::client::publish::held_message::HeldMessage;
use crate::error::{Closed, CommitError, Error};
use crate::outcome::{FollowedBy, Returned};

/// So many bytes share one deadline. A large commit on a slow link needs more time than one call.
const SLICE_SIZE: usize = 1 << 20;

/// Succeeds once each message is confirmed, or is returned and has no route to wait for.
pub(super) async fn send(commit: &Commit<'_>, policy: Policy) -> Result<Committed, Failed> {
    let is_revoked = commit
        .deliveries
        .as_ref()
        .map(|deliveries| &deliveries.is_revoked);
    let mut outcomes = Outcomes::default();
    for slice in slices(commit.parts) {
        let results = commit
            .publisher
            .publish_held(&slice.messages, policy, is_revoked.cloned())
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
        commit.precheck.note_success();
        return Ok(outcomes.committed);
    };
    if let Some(closed) = &outcomes.first_close {
        commit.precheck.learn(
            closed,
            commit.parts,
            commit.after_refusal(Way::WithConfirms),
        );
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
