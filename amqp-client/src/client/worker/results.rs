//! Publishes the messages that a handler returns, before their delivery is acked.
//!
//! Most calls have one result, which is confirmed at the first attempt, without a timer or an
//! allocation. The handler's time limit and attempts do not count for the others. During the first
//! attempt, the handler is free for the next delivery.
//!
//! The results go out in the task of their delivery. The publisher finds an invalid one among the
//! others, and the worker repeats those that are nacked, returned or in doubt.
//!
//! | file | subject |
//! |---|---|
//! | [`retry_until_confirmed`] | the attempts for the results of one delivery |
//! | [`waiting_delivery`] | what that delivery needs meanwhile |
//! | [`destinations`] | the exchanges and keys that refuse, and the line of results for each |
//! | [`window`], [`room`] | when the next result of such a line is sent |
//! | [`return_budget`] | how long the worker waits for a missing subscriber |

mod destinations;
mod retry_until_confirmed;
mod return_budget;
mod room;
mod waiting_delivery;
mod window;

use std::future::ready;
use std::iter::once;
use std::pin::pin;
use std::sync::Arc;

use self::retry_until_confirmed::Results;
pub(super) use self::waiting_delivery::Capacity;
use self::waiting_delivery::Waiters;
use super::handlers::dispatch::Handling;
use super::handlers::error::{Blame, Failed};
use super::retries::attempt_loop::Completion;
use super::retries::retry_or_park::RetryOrPark;
use super::worker_state::WorkerState;
use crate::client::consume::control::Control;
use crate::client::consume::delivery::{Delivery, Verdict};
use crate::client::publish::failure::{FailureReason, PublishFailure};
use crate::client::publish::publisher::Publisher;
use crate::client::user_code;
use crate::driver::Revocation;
use crate::error::{Chain, OneLine, UsageError};
use crate::message::Publication;
use crate::names::placeholder_error;

/// Gives each delivery of a worker its [`Sender`].
pub(super) struct Senders {
    /// That of the last delivery.
    last: Arc<Sender>,
    revocation: Option<Revocation>,
}

/// Sends the results for the deliveries of one consumer.
pub(super) struct Sender {
    waiters: Arc<Waiters>,
    publisher: Publisher,
    /// Sends nothing once the broker has taken the deliveries back.
    until_revoked: Publisher,
}

impl Senders {
    /// The future has to be polled for as long as the worker runs.
    pub(super) fn new(
        client: &WorkerState,
        handling: &Handling,
        capacity: Capacity,
    ) -> (Self, impl Future<Output = !> + use<>) {
        let waiters = Arc::new(Waiters::new(client, handling, capacity));
        let publisher = client.publisher.clone().for_results();
        let last = Arc::new(Sender {
            waiters: waiters.clone(),
            until_revoked: publisher.clone(),
            publisher,
        });
        let senders = Senders {
            last,
            revocation: None,
        };
        (senders, async move { waiters.tick().await })
    }

    pub(super) fn of(&mut self, delivery: &Delivery) -> Arc<Sender> {
        let is_same = |revocation| Control::of(delivery).has_revocation(revocation);
        if !self.revocation.as_ref().is_some_and(is_same)
            && let Some(revocation) = Control::of(delivery).revocation()
        {
            self.revocation = Some(revocation.clone());
            let publisher = self.last.publisher.clone();
            let is_revoked = Arc::new(move || revocation.has_happened());
            self.last = Arc::new(Sender {
                waiters: self.last.waiters.clone(),
                until_revoked: publisher.clone().until_revoked(is_revoked),
                publisher,
            });
        }
        self.last.clone()
    }
}

impl<R: IntoIterator<Item = Publication> + Send> Completion<R> for Arc<Sender> {
    async fn complete(
        &self,
        output: R,
        delivery: &Delivery,
        failures: &RetryOrPark,
    ) -> Option<Result<(), Failed>> {
        let under_way;
        // The block keeps the messages out of the future.
        let mut publish = pin!({
            // An iterator runs the application's code.
            let (first, others) = match user_code::call(|| split_first(output)) {
                Ok(Some(results)) if needs_results(delivery) => results,
                Ok(_) => return Some(Ok(())),
                Err(text) => return Some(Err(Failed::panic(text))),
            };
            if !others.is_empty() || self.waiters.destinations.has_any() {
                let results = once(first).chain(others).collect();
                return Box::pin(self.complete_unsent(results, delivery, failures)).await;
            }
            under_way = self.waiters.under_way(delivery, size_of_result(&first));
            self.until_revoked.publish_again(first)
        });
        let result = tokio::select! {
            biased;
            published = &mut publish => match published {
                Ok(_) => return Some(Ok(())),
                Err(failure) => Results::Sent(Box::pin(ready(Err(failure)))),
            },
            () = self.waiters.next_tick() => Results::Sent(Box::pin(publish)),
        };
        // The box keeps the task of each message small.
        let sending = Box::pin(retry_until_confirmed::send(
            self, result, under_way, delivery, failures,
        ));
        Some(sending.await?.map_err(failure_of_only_result))
    }
}

impl Sender {
    async fn complete_unsent(
        &self,
        results: Vec<Publication>,
        delivery: &Delivery,
        failures: &RetryOrPark,
    ) -> Option<Result<(), Failed>> {
        if let Some(failed) = find_invalid(&results, failures) {
            return Some(Err(failed));
        }
        let failure = match results.len() {
            1 => failure_of_only_result,
            _ => parking_failure,
        };
        let under_way = self
            .waiters
            .under_way(delivery, results.iter().map(size_of_result).sum());
        let sending = retry_until_confirmed::send(
            self,
            Results::Unsent(results),
            under_way,
            delivery,
            failures,
        );
        Some(sending.await?.map_err(failure))
    }
}

/// Most calls have one result, which then needs no allocation.
fn split_first<T>(items: impl IntoIterator<Item = T>) -> Option<(T, Vec<T>)> {
    let mut items = items.into_iter();
    Some((items.next()?, items.collect()))
}

fn size_of_result(result: &Publication) -> usize {
    result.message.body().len()
}

/// A delivery that has gone back, or was rejected, has no results.
fn needs_results(delivery: &Delivery) -> bool {
    delivery.is_outstanding() || delivery.verdict() == Some(Verdict::Ack)
}

/// Whether the next worker would get the message after a stop.
fn comes_again(delivery: &Delivery) -> bool {
    delivery.verdict().is_none() && Control::of(delivery).offset_in_stream().is_none()
}

/// Looks for a result that the client itself would refuse.
fn find_invalid(results: &[Publication], failures: &RetryOrPark) -> Option<Failed> {
    let session = failures.client.consume.connections.open_session();
    let negotiated = session.and_then(|session| session.main.connection.negotiated());
    let check = |result: &Publication| match result.message.check_for_confirms(negotiated) {
        // Without a connection, the size of a frame is unknown.
        Err(UsageError::Encode(_)) if negotiated.is_none() => None,
        checked => checked.err().or_else(|| placeholder_error(result)),
    };
    results.iter().find_map(|result| {
        let reason = FailureReason::Invalid(check(result)?);
        Some(failure_of(result, &reason, Blame::Unknown))
    })
}

/// The message is retried if the client itself has found the result invalid.
fn failure_of_only_result(fault: PublishFailure) -> Failed {
    match &fault.reason {
        FailureReason::Invalid(error) if error.closed().is_none() => {
            failure_of(&fault.publication, &fault.reason, Blame::Unknown)
        }
        _ => parking_failure(fault),
    }
}

/// A retry would give other queues their results once more.
fn parking_failure(fault: PublishFailure) -> Failed {
    failure_of(&fault.publication, &fault.reason, Blame::Message)
}

fn failure_of(result: &Publication, reason: &FailureReason, blame: Blame) -> Failed {
    let text = format!("{} has failed: {}", name(result), Chain(reason));
    Failed::of_result(text, blame)
}

fn name(result: &Publication) -> String {
    let key = OneLine(&result.routing_key);
    match OneLine(&result.exchange) {
        _ if result.exchange.is_empty() => format!("the result for the queue '{key}'"),
        exchange => format!("the result for the exchange '{exchange}' with the key '{key}'"),
    }
}
