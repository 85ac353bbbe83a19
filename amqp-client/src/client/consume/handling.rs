//! Runs the application's handler concurrently for the deliveries from a queue.

use std::pin::pin;
use std::sync::Arc;

use tokio::task::JoinSet;
use tracing::Instrument;

use super::subscription::Delivery;
use crate::api::Consume;
use crate::client::Client;
use crate::error::Error;

/// Consumes from `queue` and spawns a task for each delivery. At most `concurrency` tasks run at the same time. When
/// `stop` completes, stops taking deliveries and waits for the running tasks.
///
/// # Errors
/// Fails if the consumer cannot be started, or if the broker refuses to restart it for longer than
/// `ClientOptions::give_up_consuming` allows.
pub(in crate::client) async fn each<F>(
    client: &Client,
    queue: &str,
    concurrency: u16,
    handle: impl Fn(Arc<Delivery>) -> F,
    stop: impl Future<Output = ()>,
) -> Result<(), Error>
where
    F: Future<Output = ()> + Send + 'static,
{
    let consume = Consume::new(queue).prefetch(concurrency);
    let mut subscription = client.consume(consume).await?;
    let mut running = JoinSet::new();
    // A worker's tasks retry refused publishes until `stop` is dropped (see `Worker::run`). This block therefore drops
    // `stop` before the tasks are joined. Otherwise the join could wait for ever.
    {
        let mut stop = pin!(stop);
        loop {
            tokio::select! {
                // `stop` is polled first, so that no delivery is taken after it has completed.
                biased;
                () = &mut stop => break,
                Some(_) = running.join_next() => {}
                // The prefetch alone does not limit the number of tasks, because old tasks may still be running when
                // the broker delivers `concurrency` more messages after a reconnect.
                delivery = subscription.next(), if running.len() < concurrency.into() => match delivery {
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
    // `into_error` cancels the consumer. The running tasks can still settle their deliveries.
    let error = subscription.into_error();
    while running.join_next().await.is_some() {}
    error.map_or(Ok(()), Err)
}

/// Returns a future that runs the handler for a delivery. `handle` is not called until the first poll, so that a panic
/// in `handle` itself is caught in the same way as a panic in the future that it returns.
pub(in crate::client) fn start<H, F>(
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
