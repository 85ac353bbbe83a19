//! Runs the application's handlers for the deliveries of a queue, several at the same time, until it is told to stop.

use std::pin::pin;
use std::sync::Arc;

use tokio::task::JoinSet;
use tracing::Instrument;

use super::Client;
use super::subscription::Delivery;
use crate::api::Consume;
use crate::error::Error;

/// Starts a task for each delivery, and runs at most `at_once` of them at the same time. When `stop` is ready, it takes no
/// more deliveries, and waits for the running tasks.
///
/// # Errors
/// The broker refused the consumer for too long.
pub(super) async fn each<F>(
    client: &Client,
    queue: &str,
    at_once: u16,
    handle: impl Fn(Arc<Delivery>) -> F,
    stop: impl Future<Output = ()>,
) -> Result<(), Error>
where
    F: Future<Output = ()> + Send + 'static,
{
    let consume = Consume::new(queue).prefetch(at_once);
    let mut subscription = client.consume(consume).await?;
    let mut running = JoinSet::new();
    // `stop` must be dropped before the tasks are joined. Dropping it tells a worker's tasks to stop retrying refused
    // publishes (see `Worker::run`). Otherwise the join could wait for ever.
    {
        let mut stop = pin!(stop);
        loop {
            tokio::select! {
                // Takes no message when `stop` is ready.
                biased;
                () = &mut stop => break,
                Some(_) = running.join_next() => {}
                // The prefetch alone does not limit the tasks: after a reconnect, old tasks may still run while the
                // broker delivers `at_once` more messages.
                delivery = subscription.next(), if running.len() < at_once.into() => match delivery {
                    Some(delivery) => {
                        let span = delivery.process_span();
                        let handled = span.in_scope(|| handle(Arc::new(delivery)));
                        running.spawn(handled.instrument(span));
                    }
                    None => break,
                },
            }
        }
    }
    // Cancels the consumer. The deliveries can still be settled.
    let error = subscription.into_error();
    while running.join_next().await.is_some() {}
    error.map_or(Ok(()), Err)
}

/// The handler's future. Calls `handle` at the first poll, so that a panic in the call is caught like a panic in the
/// future.
pub(super) fn start<H, F>(
    handle: &Arc<H>,
    delivery: &Arc<Delivery>,
) -> impl Future<Output = F::Output> + use<H, F>
where
    H: Fn(Arc<Delivery>) -> F,
    F: Future,
{
    let (handle, delivery) = (handle.clone(), delivery.clone());
    async move { handle(delivery).await }
}
