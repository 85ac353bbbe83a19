//! Runs the application's handler concurrently for the deliveries from a queue.

use std::fmt::Display;
use std::pin::pin;
use std::sync::Arc;

use tokio::task::JoinSet;

use super::delivery::Delivery;
use crate::api::Consume;
use crate::client::{Client, user_code};
use crate::error::Error;

/// Consumes from `queue` and spawns a task for each delivery. At most `concurrency` tasks run at the same time. When
/// `stop` completes, stops taking deliveries and waits for the running tasks and the end of the consumer.
///
/// # Errors
/// Fails if the consumer cannot be started, or if the broker refuses to restart it for longer than
/// `ClientOptions::give_up_consuming` allows.
pub(in crate::client) async fn each<F>(
    client: &Client,
    queue: &str,
    concurrency: u16,
    handle: impl Fn(Delivery) -> F,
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
        let mut closing = pin!(client.handle.stopped_consuming());
        loop {
            tokio::select! {
                // `stop` is polled first, so that no delivery is taken after it has completed.
                biased;
                () = &mut stop => break,
                () = &mut closing => break,
                Some(_) = running.join_next() => {}
                // The prefetch alone does not limit the number of tasks, because old tasks may still be running when
                // the broker delivers `concurrency` more messages after a reconnect.
                delivery = subscription.next(), if running.len() < concurrency.into() => match delivery {
                    Some(delivery) => _ = running.spawn(handle(delivery)),
                    None => break,
                },
            }
        }
    }
    subscription
        .stop(async { while running.join_next().await.is_some() {} })
        .await
}

/// Runs the handler for a delivery. If it fails or panics, even before it returns a future, returns the error as text.
pub(in crate::client) async fn run<H, F, T, E>(
    handle: &Arc<H>,
    delivery: &Arc<Delivery>,
) -> Result<T, String>
where
    H: Fn(Arc<Delivery>) -> F + Send + Sync + 'static,
    F: Future<Output = Result<T, E>> + Send + 'static,
    T: Send + 'static,
    E: Display + Send + 'static,
{
    let (handle, delivery) = (handle.clone(), delivery.clone());
    user_code::run(async move { handle(delivery).await }).await
}
