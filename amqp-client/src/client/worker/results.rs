//! Publishes the messages that a handler returns, before their delivery is acked.
//!
//! Nearly all results are confirmed at the first attempt, which has no timer of its own. The others
//! go on in [`waiting`], where the handler's time limit and attempts do not count.

mod waiting;

use std::future::ready;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;

use self::waiting::{Wait, Waiters};
use super::attempts::Completion;
use super::failure::{Blame, Failed};
use super::retries::Failures;
use crate::boxed::Boxed;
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
        let is_same = |revocation| delivery.has_revocation(revocation);
        if !self.revocation.as_ref().is_some_and(is_same)
            && let Some(revocation) = delivery.revocation()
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
        failures: &Failures,
    ) -> Option<Result<(), Failed>> {
        // An iterator runs the application's code.
        let results = match user_code::catch(pin!(async { Vec::from_iter(output) })).await {
            Ok(results) => results,
            Err(text) => return Some(Err(Failed::panic(text))),
        };
        if results.is_empty() || !needs_results(delivery) {
            return Some(Ok(()));
        }
        let is_single = results.len() == 1;
        if !is_single && let Some(failed) = find_invalid(&results, failures) {
            return Some(Err(failed));
        }

        let mut attempt = pin!(send(&self.until_revoked, results));
        let ended = tokio::select! {
            biased;
            unconfirmed = &mut attempt => Some(unconfirmed),
            () = self.waiters.next_tick() => None,
        };
        let first: Boxed<'_, Unconfirmed> = match ended {
            Some(unconfirmed) if unconfirmed.is_empty() => return Some(Ok(())),
            Some(unconfirmed) => Box::pin(ready(unconfirmed)),
            None => Box::pin(attempt),
        };
        // The box keeps the task of each message small.
        let result = Box::pin(self.keep_sending(first, delivery, failures)).await?;
        Some(result.map_err(|fault| {
            let is_found_by_client = matches!(&fault.reason, FailureReason::Invalid(error)
                if error.closed().is_none());
            // A retry would give other queues their results once more.
            let blame = match is_single && is_found_by_client {
                true => Blame::Unknown,
                false => Blame::Message,
            };
            failure_of(&fault.publication, &fault.reason, blame)
        }))
    }
}

impl Sender {
    /// Repeats the unconfirmed results, unless one can never be published. Returns `None` if the
    /// delivery has gone back to its queue.
    async fn keep_sending(
        &self,
        mut attempt: Boxed<'_, Unconfirmed>,
        delivery: &Delivery,
        failures: &Failures,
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
            wait.pause_after(first).await?;

            // A message of a stream, or one that its handler has acked, outlives its consumer.
            let publisher = match delivery.is_revoked() && needs_results(delivery) {
                true => &self.publisher,
                false => &self.until_revoked,
            };
            let results = unconfirmed.into_iter().map(|failure| *failure.publication);
            attempt = Box::pin(send(publisher, results.collect()));
        }
    }
}

/// A delivery that has gone back, or was rejected, has no results.
fn needs_results(delivery: &Delivery) -> bool {
    delivery.is_outstanding() || delivery.verdict() == Some(Verdict::Ack)
}

/// Makes one attempt for each result, all at the same time.
async fn send(publisher: &Publisher, mut results: Vec<Publication>) -> Unconfirmed {
    if results.len() == 1
        && let Some(only) = results.pop()
    {
        return Vec::from_iter(publisher.publish_again(only).await.err());
    }
    Box::pin(send_many(publisher, results)).await
}

async fn send_many(publisher: &Publisher, results: Vec<Publication>) -> Unconfirmed {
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
fn find_invalid(results: &[Publication], failures: &Failures) -> Option<Failed> {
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
