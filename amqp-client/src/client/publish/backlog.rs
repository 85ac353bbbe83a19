//! Keeps the order of the publishes that cannot be sent at once, for example because their channel is opening or full.
//!
//! A task of the client sends them one after the other. If the callers took turns themselves, one future that is not
//! polled would hold up all the others.

use std::collections::{BTreeMap, HashMap};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::runtime;
use tokio::sync::oneshot;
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
    /// cancels the job.
    pub(super) async fn in_turn<T: Send + 'static>(
        self: &Arc<Self>,
        runtime: &runtime::Handle,
        key: u64,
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
        result.await.ok()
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
