//! Lets a commit that was sent come to its end, even if its caller stops waiting.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::runtime;

/// Awaits a commit, which gets a flag. If the future is dropped after the commit has set that flag,
/// a task goes on with it.
/// Otherwise only a part of it might take effect, and a consumer's channel would have to close.
pub(super) async fn finish_if_sent<F>(
    runtime: runtime::Handle,
    commit: impl FnOnce(Arc<AtomicBool>) -> F,
) -> F::Output
where
    F: Future<Output: Send> + Send + 'static,
{
    let is_sent = Arc::<AtomicBool>::default();
    let commit = commit(is_sent.clone());
    let mut running = FinishOnDrop {
        runtime,
        is_sent,
        commit: None,
    };
    let output = running.commit.insert(Box::pin(commit)).await;
    running.commit = None;
    output
}

/// Spawns the rest of a commit that was sent.
struct FinishOnDrop<F: Future<Output: Send> + Send + 'static> {
    runtime: runtime::Handle,
    is_sent: Arc<AtomicBool>,
    commit: Option<Pin<Box<F>>>,
}

impl<F: Future<Output: Send> + Send + 'static> Drop for FinishOnDrop<F> {
    fn drop(&mut self) {
        if let Some(commit) = self.commit.take()
            && self.is_sent.load(Ordering::Relaxed)
            && !std::thread::panicking()
        {
            self.runtime.spawn(commit);
        }
    }
}
