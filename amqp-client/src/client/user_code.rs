//! Runs application code that may panic.

use std::fmt::Display;

use tokio::task::JoinSet;
use tracing::Instrument;

/// Runs an application future in its own task. If the future fails or panics, returns the error as text.
pub(super) async fn run<T, E>(
    future: impl Future<Output = Result<T, E>> + Send + 'static,
) -> Result<T, String>
where
    T: Send + 'static,
    E: Display + Send + 'static,
{
    // A `JoinSet` reports a panic in the task, and aborts the task when the `JoinSet` is dropped.
    let mut running = JoinSet::new();
    let future = async { future.await.map_err(|error| error.to_string()) };
    running.spawn(future.in_current_span());
    match running.join_next().await {
        Some(Ok(result)) => result,
        Some(Err(error)) => Err(error.to_string()),
        None => Err("the task was not started".to_owned()),
    }
}
