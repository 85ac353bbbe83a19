//! Takes one message through its attempts, until it is acked, moved or left to the next worker.

use std::slice;
use std::sync::Arc;

use super::logs_and_metrics::attempt_number;
use super::retry_or_park::RetryOrPark;
use super::{headers, original_route};
use crate::client::consume::control::Control;
use crate::client::consume::delivery::{Delivery, Settled, Verdict};
use crate::client::worker::handlers::error::Failed;
use crate::client::worker::handlers::outage::Called;

/// Prepares a delivery for the handler. Returns how often its message has failed before.
pub(in crate::client) fn take_over(delivery: &mut Delivery, failures: &RetryOrPark) -> i64 {
    Control::of(delivery).keep_if_from_stream();
    let has_route = original_route::restore(delivery, &failures.queue);
    let retried = failures.earlier_failures(delivery);
    // Without queues for failures, the count is the broker's.
    let has_count = retried > 0 && failures.queues.is_some();
    if has_route || has_count {
        delivery.leave_out_of_copies(headers::of_retries(delivery, &failures.queue));
    }
    retried
}

/// What an attempt has to do with the output of the handler, before the message is acked.
pub(in crate::client) trait Completion<T>: Send + Sync + 'static {
    /// Returns `None` if the message is left as it is.
    fn complete(
        &self,
        output: T,
        delivery: &Delivery,
        failures: &RetryOrPark,
    ) -> impl Future<Output = Option<Result<(), Failed>>> + Send;
}

/// For a handler that returns no results.
impl Completion<()> for () {
    async fn complete(&self, (): (), _: &Delivery, _: &RetryOrPark) -> Option<Result<(), Failed>> {
        Some(Ok(()))
    }
}

/// Makes one attempt of a message that is in no batch.
pub(in crate::client) async fn attempt_alone<T, F: Future<Output = Result<T, Failed>>>(
    delivery: &Arc<Delivery>,
    call: impl Fn() -> F,
    completion: &impl Completion<T>,
    failures: &RetryOrPark,
) -> Option<Result<(), Failed>> {
    let output = match failures.outage.call(slice::from_ref(delivery), call).await {
        Called::AtOnce(Ok(output)) | Called::AfterOutage(Ok(output)) => output,
        Called::AtOnce(Err(failed)) | Called::AfterOutage(Err(failed)) => return Some(Err(failed)),
        // The next worker would not get a stream's message, so it fails, and the stop parks it.
        Called::Stopped(failed) if Control::of(delivery).offset_in_stream().is_some() => {
            return Some(Err(failed));
        }
        Called::Stopped(_) | Called::Gone => {
            Control::of(delivery).give_up();
            return None;
        }
    };
    completion.complete(output, delivery, failures).await
}

/// Calls `attempt` once, and again for each retry that waits in the worker. An attempt without a
/// result leaves the message as it is.
pub(in crate::client) async fn process<F: Future<Output = Option<Result<(), Failed>>>>(
    delivery: &Delivery,
    mut retried: i64,
    mut attempt: impl FnMut() -> F,
    failures: &RetryOrPark,
) {
    if retried > 0 && failures.parks_unhandled(delivery, retried).await {
        delivery.ack();
        return;
    }
    if failures.gives_up_on(delivery) {
        failures.park_spent(delivery, retried).await;
        delivery.ack();
        return;
    }
    loop {
        delivery.set_attempt(attempt_number(retried));
        let failed = match attempt().await {
            Some(Ok(())) => break,
            Some(Err(failed)) => failed,
            None => return,
        };
        delivery.record_failure(failed.kind);
        if !failures.retries_in_worker(delivery, &failed, retried).await {
            // This sends nothing if the delivery is settled already.
            delivery.ack();
            return;
        }
        retried += 1;
    }
    succeed(delivery, failures);
}

/// Ends a message whose attempt has succeeded.
pub(in crate::client) fn succeed(delivery: &Delivery, failures: &RetryOrPark) {
    if delivery.ack() == Settled::NotOutstanding && delivery.verdict() == Some(Verdict::Reject) {
        failures.reports.rejected_by_handler(delivery);
    }
}
