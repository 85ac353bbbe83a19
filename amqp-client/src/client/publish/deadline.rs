//! A deadline for the steps of a publish, most of which do not wait at all.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

use tokio::time::{Instant, timeout_at};

/// Like [`timeout_at`], but makes no timer for a step that is ready at once. Returns `None` if the
/// deadline comes first.
pub(in crate::client) async fn before<F: Future>(
    until: Instant,
    mut step: Pin<&mut F>,
) -> Option<F::Output> {
    match poll_once(step.as_mut()).await {
        Poll::Ready(output) => Some(output),
        Poll::Pending => timeout_at(until, step).await.ok(),
    }
}

pub(in crate::client) fn poll_once<F: Future>(
    mut step: Pin<&mut F>,
) -> impl Future<Output = Poll<F::Output>> {
    poll_fn(move |cx| Poll::Ready(step.as_mut().poll(cx)))
}
