//! Publishes the messages that a handler returns, before their delivery is acked.
//!
//! Most calls have one result, which is confirmed at the first attempt, without a timer or an
//! allocation. All others go on in [`retry_until_confirmed`]. The handler's time limit and attempts do not count.
//!
//! The results go out in the task of their delivery. The publisher finds a refused one among the
//! others, and the worker repeats those that are nacked or in doubt.

mod retry_until_confirmed;

use std::future::ready;
use std::iter::once;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;

use self::retry_until_confirmed::{Wait, Waiters};
use super::handlers::error::{Blame, Failed};
use super::retries::attempt_loop::Completion;
use super::retries::retry_or_park::RetryOrPark;
use crate::boxed::Boxed;
use crate::client::consume::control::Control;
use crate::client::consume::delivery::{Delivery, Verdict};
use crate::client::publish::deadline::poll_once;
use crate::client::publish::failure::{FailureReason, PublishFailure};
use crate::client::publish::publisher::Publisher;
use crate::client::user_code;
use crate::driver::Revocation;
use crate::error::{Chain, OneLine, UsageError};
use crate::message::Publication;
use crate::names::placeholder_error;

/// The results that an attempt has not got confirmed.
type Unconfirmed = Vec<PublishFailure>;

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
    /// `room` is the number of messages that the worker can handle at a time. The future has to be
    /// polled for as long as the worker runs.
    pub(super) fn new(publisher: &Publisher, room: u16) -> (Self, impl Future<Output = !> + use<>) {
        let waiters = Arc::new(Waiters::new(room));
        let publisher = publisher.clone().for_results();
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
        // The block keeps the messages out of the future.
        let mut publish = pin!({
            // An iterator runs the application's code.
            let (first, others) = match user_code::call(|| split_first(output)) {
                Ok(Some(results)) if needs_results(delivery) => results,
                Ok(_) => return Some(Ok(())),
                Err(text) => return Some(Err(Failed::panic(text))),
            };
            if !others.is_empty() {
                let results = once(first).chain(others).collect();
                return Box::pin(self.complete_many(results, delivery, failures)).await;
            }
            self.until_revoked.publish_again(first)
        });
        let attempt: Boxed<'_, Unconfirmed> = tokio::select! {
            biased;
            published = &mut publish => match published {
                Ok(_) => return Some(Ok(())),
                Err(failure) => Box::pin(ready(vec![failure])),
            },
            () = self.waiters.next_tick() => Box::pin(async { Vec::from_iter(publish.await.err()) }),
        };
        // The box keeps the task of each message small.
        let result = Box::pin(self.keep_sending(attempt, delivery, failures)).await?;
        Some(result.map_err(|fault| match &fault.reason {
            FailureReason::Invalid(error) if error.closed().is_none() => {
                failure_of(&fault.publication, &fault.reason, Blame::Unknown)
            }
            _ => parking_failure(fault),
        }))
    }
}

impl Sender {
    async fn complete_many(
        &self,
        results: Vec<Publication>,
        delivery: &Delivery,
        failures: &RetryOrPark,
    ) -> Option<Result<(), Failed>> {
        if let Some(failed) = find_invalid(&results, failures) {
            return Some(Err(failed));
        }
        let attempt = Box::pin(send(&self.until_revoked, results));
        let result = self.keep_sending(attempt, delivery, failures).await?;
        Some(result.map_err(parking_failure))
    }

    /// Repeats the unconfirmed results, unless one can never be published. Returns `None` if the
    /// delivery has gone back to its queue.
    async fn keep_sending(
        &self,
        mut attempt: Boxed<'_, Unconfirmed>,
        delivery: &Delivery,
        failures: &RetryOrPark,
    ) -> Option<Result<(), PublishFailure>> {
        let mut wait = Wait::new(&self.waiters, delivery, failures);
        loop {
            let mut unconfirmed = wait.during(attempt).await?;
            if let Some(index) = unconfirmed.iter().position(is_fault) {
                return Some(Err(unconfirmed.swap_remove(index)));
            }
            let Some(first) = unconfirmed.first() else {
                return Some(Ok(()));
            };
            Box::pin(wait.pause_after(first)).await?;

            // A message of a stream, or one that its handler has acked, outlives its consumer.
            let publisher = match Control::of(delivery).is_revoked() && needs_results(delivery) {
                true => &self.publisher,
                false => &self.until_revoked,
            };
            let results = unconfirmed.into_iter().map(|failure| *failure.publication);
            attempt = Box::pin(send(publisher, results.collect()));
        }
    }
}

/// Most calls have one result, which then needs no allocation.
fn split_first<T>(items: impl IntoIterator<Item = T>) -> Option<(T, Vec<T>)> {
    let mut items = items.into_iter();
    Some((items.next()?, items.collect()))
}

/// A delivery that has gone back, or was rejected, has no results.
fn needs_results(delivery: &Delivery) -> bool {
    delivery.is_outstanding() || delivery.verdict() == Some(Verdict::Ack)
}

/// Makes one attempt for each result, all at the same time.
async fn send(publisher: &Publisher, results: Vec<Publication>) -> Unconfirmed {
    let mut unconfirmed = Vec::new();
    let mut under_way = Vec::with_capacity(results.len());
    for result in results {
        let mut publish = Box::pin(publisher.publish_again(result));
        // The first poll sends the message.
        match poll_once(Pin::new(&mut publish)).await {
            Poll::Ready(published) => unconfirmed.extend(published.err()),
            Poll::Pending => under_way.push(publish),
        }
    }
    for publish in under_way {
        unconfirmed.extend(publish.await.err());
    }
    unconfirmed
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

/// Whether waiting cannot help.
fn is_fault(failure: &PublishFailure) -> bool {
    match failure.reason {
        FailureReason::Invalid(_) | FailureReason::Unroutable { .. } => true,
        FailureReason::Rejected | FailureReason::Unknown(_) | FailureReason::NotSent(_) => false,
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
