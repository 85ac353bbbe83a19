//! Keeps the order of the publishes that cannot be sent at once, for example because their channel is opening or full.
//!
//! A task of the client sends them one after the other. If the callers took turns themselves, one future that is not
//! polled would hold up all the others.

use std::collections::{BTreeMap, HashMap};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use parking_lot::Mutex;
use tokio::runtime;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};
use tracing::Instrument;

type Job = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The backlogs of a client, each under a key for its channel.
#[derive(Default)]
pub(in crate::client) struct Backlogs {
    /// The waiting jobs by their numbers. A key is here for as long as its task runs. Jobs are dropped outside of the lock.
    jobs: Mutex<HashMap<u64, BTreeMap<u64, Job>>>,
    next_number: AtomicU64,
    /// Spares most publishes the lock.
    has_any: AtomicBool,
}

impl Backlogs {
    /// Whether a new publish would overtake others.
    #[inline]
    pub(super) fn contains(&self, key: impl FnOnce() -> u64) -> bool {
        self.has_any.load(Ordering::Acquire) && self.jobs.lock().contains_key(&key())
    }

    /// Runs `send` after the earlier jobs with this key. Returns `None` if the runtime has ended. Dropping the future
    /// cancels the job. `send` may [hand the caller over](Caller::hand_over).
    pub(super) async fn in_turn<T: Send + 'static>(
        self: &Arc<Self>,
        runtime: &runtime::Handle,
        key: u64,
        caller: Arc<Caller>,
        send: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let (mut reply, result) = oneshot::channel();
        let job = async move {
            tokio::select! {
                biased;
                () = reply.closed() => {}
                sent = send => drop(reply.send(sent)),
            }
        };
        let job: Job = Box::pin(job.in_current_span());
        let number: u64 = self.next_number.fetch_add(1, Ordering::Relaxed);
        let _place = Place(self, key, number);
        let needs_task: bool = {
            let mut jobs = self.jobs.lock();
            let is_new: bool = !jobs.contains_key(&key);
            jobs.entry(key).or_default().insert(number, job);
            self.has_any.store(true, Ordering::Release);
            is_new
        };
        if needs_task {
            runtime.spawn(Task(self.clone(), Some(key)).run());
        }
        caller.wait(result).await.ok()
    }
}

/// The task that waits for a job. The end of the job wakes it, unless the job has handed it over.
pub(super) struct Caller {
    waker: Mutex<Option<Waker>>,
    until: Instant,
}

impl Caller {
    /// `until` is the deadline of the call. The caller wakes then in any case.
    pub(super) fn new(until: Instant) -> Arc<Self> {
        let waker: Mutex<Option<Waker>> = Mutex::new(None);
        Arc::new(Caller { waker, until })
    }

    /// Polls the future that the caller awaits after the job, so that this future wakes it. That spares a wake for
    /// each message, which is a fifth of the CPU time of a large publish to a full socket.
    pub(super) fn hand_over<F: Future + Unpin>(&self, next: &mut F) -> Poll<F::Output> {
        let Some(waker) = self.waker.lock().take() else {
            return Poll::Pending;
        };
        let polled: Poll<F::Output> = Pin::new(next).poll(&mut Context::from_waker(&waker));
        if polled.is_ready() || Instant::now() >= self.until {
            waker.wake();
        }
        polled
    }

    async fn wait<F: Future + Unpin>(self: Arc<Self>, mut job: F) -> F::Output {
        let relay = Waker::from(self.clone());
        let mut job = poll_fn(|cx| {
            let waker: Waker = cx.waker().clone();
            let _replaced: Option<Waker> = self.waker.lock().replace(waker);
            Pin::new(&mut job).poll(&mut Context::from_waker(&relay))
        });
        match timeout_at(self.until, &mut job).await {
            Ok(output) => output,
            // Only the job knows whether the message was sent. It has the same deadline.
            Err(_) => job.await,
        }
    }
}

impl Wake for Caller {
    fn wake(self: Arc<Self>) {
        let waker: Option<Waker> = self.waker.lock().take();
        waker.into_iter().for_each(Waker::wake);
    }
}

/// Removes a job that nobody waits for.
struct Place<'b>(&'b Backlogs, u64, u64);

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let Place(backlogs, key, number) = self;
        let job: Option<Job> = (backlogs.jobs.lock().get_mut(key)).and_then(|it| it.remove(number));
        drop(job);
    }
}

/// Works off the backlog with this key. The key is `None` when that is done.
struct Task(Arc<Backlogs>, Option<u64>);

impl Task {
    async fn run(mut self) {
        while let Some(job) = self.next() {
            job.await;
        }
    }

    fn next(&mut self) -> Option<Job> {
        let mut jobs = self.0.jobs.lock();
        let next: Option<(u64, Job)> = jobs.get_mut(&self.1?)?.pop_first();
        if next.is_none() {
            jobs.remove(&self.1.take()?);
            self.0.has_any.store(!jobs.is_empty(), Ordering::Release);
        }
        next.map(|(_, job)| job)
    }
}

/// If the runtime ends, the callers of the remaining jobs must not wait for ever.
impl Drop for Task {
    fn drop(&mut self) {
        while self.next().is_some() {}
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::time::Duration;

    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_caller_that_is_handed_over_wakes_with_its_future_or_its_deadline() {
        for (job_ends, next_ends, wakes) in [
            (1, Some(5), 5),
            (1, Some(0), 1),
            (1, None, 10),
            (12, None, 12),
        ] {
            let (began, seconds) = (Instant::now(), Duration::from_secs);
            let caller = Caller::new(began + seconds(10));
            let waiting = caller.clone();
            let job = async move {
                sleep(seconds(job_ends)).await;
                let mut next = Box::pin(async move {
                    match next_ends {
                        Some(at) => tokio::time::sleep_until(began + seconds(at)).await,
                        None => pending().await,
                    }
                });
                let _ = waiting.hand_over(&mut next);
                Some(next)
            };
            let (backlogs, runtime) = (Arc::<Backlogs>::default(), runtime::Handle::current());
            let call = backlogs.in_turn(&runtime, 0, caller, job);
            assert!(tokio::time::timeout(seconds(60), call).await.is_ok());
            assert_eq!(began.elapsed(), seconds(wakes));
        }
    }
}
