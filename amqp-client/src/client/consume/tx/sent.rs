//! Lets a commit that was sent come to its end, even if its caller stops waiting.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::runtime;

/// Awaits `commit`. If the future is dropped after `is_sent` was set, a task goes on with it.
/// Otherwise nobody would learn its effect, and the consumer's channel would have to close.
pub(super) async fn finish_if_sent<F>(
    runtime: runtime::Handle,
    is_sent: Arc<AtomicBool>,
    commit: F,
) -> F::Output
where
    F: Future<Output: Send> + Send + 'static,
{
    let mut guard = Guard {
        runtime,
        is_sent,
        commit: None,
    };
    let output: F::Output = guard.commit.insert(Box::pin(commit)).await;
    guard.commit = None;
    output
}

struct Guard<F: Future<Output: Send> + Send + 'static> {
    runtime: runtime::Handle,
    is_sent: Arc<AtomicBool>,
    commit: Option<Pin<Box<F>>>,
}

impl<F: Future<Output: Send> + Send + 'static> Drop for Guard<F> {
    fn drop(&mut self) {
        if let Some(commit) = self.commit.take()
            && self.is_sent.load(Ordering::Relaxed)
            && !std::thread::panicking()
        {
            self.runtime.spawn(commit);
        }
    }
}
