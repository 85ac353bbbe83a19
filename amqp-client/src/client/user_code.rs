//! Runs application code that may panic.

use std::any::Any;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::task::Poll;

use tokio::task::JoinSet;
use tracing::Instrument;

use crate::error::Error;

/// Runs an application future in its own task. Returns a panic as an error.
pub(super) async fn run<T: Send + 'static>(
    future: impl Future<Output = Result<T, Error>> + Send + 'static,
) -> Result<T, Error> {
    // A `JoinSet` reports a panic in the task, and aborts the task when the `JoinSet` is dropped.
    let mut running = JoinSet::new();
    running.spawn(future.in_current_span());
    match running.join_next().await {
        Some(Ok(result)) => result,
        Some(Err(error)) => Err(Error::other(error.to_string())),
        None => Err(Error::other("the task was not started")),
    }
}

/// Runs a handler's future in this task. Returns a panic as text. Pass an `async` block: it drops what it holds
/// while it is polled, so a panic in a drop is caught too.
pub(super) async fn catch<F: Future>(mut future: Pin<&mut F>) -> Result<F::Output, String> {
    poll_fn(|cx| match call(|| future.as_mut().poll(cx)) {
        Ok(polled) => polled.map(Ok),
        Err(text) => Poll::Ready(Err(text)),
    })
    .await
}

/// Calls the application's code. Returns a panic as text.
#[inline]
pub(super) fn call<T>(code: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(code)).map_err(|panic| describe(&*panic))
}

fn describe(panic: &(dyn Any + Send)) -> String {
    let message: Option<&str> = panic.downcast_ref::<String>().map(String::as_str);
    match message.or_else(|| panic.downcast_ref::<&str>().copied()) {
        Some(message) => format!("the handler panicked with message {message:?}"),
        None => "the handler panicked".to_owned(),
    }
}
