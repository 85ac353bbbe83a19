//! Lets other tasks see the application's `stop` future in time.
//!
//! That future need not be `Send`, so only the caller of `run` polls it. If it has been woken, it
//! may be ready. Other tasks then wait until the caller has polled it.
//!
//! The dispatcher waits in this way before it takes a delivery, because no handler should start
//! after the stop. So does a task before it judges a failed batch or a requeue, because the handler
//! may have seen the stop first.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use tokio::sync::{Notify, watch};

pub(super) struct Wakes {
    /// How often the future has been woken. Its first poll counts as one.
    count: AtomicU64,
    woken: Notify,
    /// After how many wakes the future was last found pending.
    pending_after: watch::Sender<u64>,
}

impl Wakes {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Wakes {
            count: AtomicU64::new(1),
            woken: Notify::new(),
            pending_after: watch::Sender::new(0),
        })
    }

    /// Awaits `stop`.
    pub(super) async fn watch(self: &Arc<Self>, stop: impl Future<Output = ()>) {
        let (mut stop, waker) = (pin!(stop), Waker::from(self.clone()));
        loop {
            let wakes = self.count.load(Ordering::SeqCst);
            if (stop.as_mut().poll(&mut Context::from_waker(&waker))).is_ready() {
                return;
            }
            self.pending_after.send_replace(wakes);
            // The budget makes this task yield if the future wakes itself.
            tokio::task::consume_budget().await;
            self.woken.notified().await;
        }
    }

    /// Awaits `poll`, but calls it only after each wake so far has turned out not to be the stop.
    pub(super) async fn unless_stopped<T>(
        &self,
        mut poll: impl FnMut(&mut Context<'_>) -> Poll<T>,
    ) -> T {
        loop {
            // Later wakes do not count, or a future that wakes itself all the time would keep the
            // dispatcher from running.
            let wakes = self.count.load(Ordering::SeqCst);
            if *self.pending_after.borrow() < wakes {
                let mut pending_after = self.pending_after.subscribe();
                let _ = pending_after.wait_for(|checked| *checked >= wakes).await;
            }
            let mut is_polled = false;
            let polled = poll_fn(|cx| match std::mem::replace(&mut is_polled, true) {
                false => poll(cx).map(Some),
                true => Poll::Ready(None),
            });
            if let Some(value) = polled.await {
                return value;
            }
        }
    }
}

impl Wake for Wakes {
    fn wake(self: Arc<Self>) {
        self.count.fetch_add(1, Ordering::SeqCst);
        self.woken.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::{sleep, timeout};

    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    #[tokio::test(start_paused = true)]
    async fn nothing_is_taken_between_the_wake_of_the_stop_and_its_poll() {
        let stop = Wakes::new();
        let signal = Notify::new();
        let mut watch = pin!(stop.watch(signal.notified()));
        let take = || timeout(LONG, stop.unless_stopped(|_| Poll::Ready(())));
        assert!(
            take().await.is_err(),
            "the stop may be ready from the start"
        );
        assert!(timeout(LONG, &mut watch).await.is_err());
        assert!(take().await.is_ok());
        let mut delivery = pin!(sleep(3 * LONG / 2));
        let mut waiting = pin!(stop.unless_stopped(|cx| delivery.as_mut().poll(cx)));
        assert!(timeout(LONG, &mut waiting).await.is_err());
        signal.notify_one();
        assert!(timeout(LONG, waiting).await.is_err());
        assert!(timeout(LONG, watch).await.is_ok());
    }

    #[tokio::test]
    async fn a_stop_that_wakes_itself_holds_nothing_up() {
        let stop = Wakes::new();
        let restless = poll_fn(|cx| {
            cx.waker().wake_by_ref();
            Poll::Pending
        });
        let dispatcher = stop.clone();
        let take =
            tokio::spawn(async move { dispatcher.unless_stopped(|_| Poll::Ready(())).await });
        tokio::select! {
            () = stop.watch(restless) => unreachable!(),
            taken = timeout(LONG, take) => assert!(matches!(taken, Ok(Ok(()))), "{taken:?}"),
        }
    }
}
