//! Runs each delivery in a task of its own, and keeps that task for a later delivery.
//!
//! A task has room for the handler's future and for a retry, so a new one for each delivery would
//! cost as much as receiving the delivery. There are never more tasks than permits were in use at
//! one time, and an idle one ends within [`SWEEP_INTERVAL`].

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use slab::Slab;
use tokio::task::{AbortHandle, JoinSet};

use super::permits::Permit;
use crate::client::consume::delivery::Delivery;
use crate::mutex::Mutex;

pub(super) const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// Begins the work on a delivery, and keeps the permit until that is over. The box keeps the
/// dispatcher from being generic: see `boxed`.
pub(in crate::client) type Start = Box<dyn FnMut(&mut Tasks, Delivery, Permit) + Send + Sync>;

/// Dropping the tasks aborts them in the order of their deliveries, which a quorum queue then gets
/// back in that order.
#[derive(Default)]
pub(in crate::client) struct Tasks {
    all: JoinSet<()>,
    /// For each task, the number of its latest job.
    jobs: Slab<(u64, AbortHandle)>,
    started: u64,
    idle: Arc<Idle>,
}

/// The index in [`Tasks::jobs`] and the waker of each task that waits for a job.
type Idle = Mutex<Vec<(usize, Waker)>>;

/// Where a task gets its next job.
type Inbox<J> = Mutex<Option<(J, Permit)>>;

/// Calls `prepare` for each delivery, in their order, and passes the job that it returns to `run`
/// in a task.
pub(in crate::client) fn in_tasks<J, F>(
    mut prepare: impl FnMut(Delivery) -> J + Send + Sync + 'static,
    run: impl Fn(J) -> F + Clone + Send + Sync + 'static,
) -> Start
where
    J: Send + 'static,
    F: Future<Output = ()> + Send + 'static,
{
    let mut inboxes: Vec<Arc<Inbox<J>>> = Vec::new();
    Box::new(move |tasks, delivery, permit| {
        let job = (prepare(delivery), permit);
        tasks.started += 1;
        let task = tasks.idle.lock().pop();
        if let Some((index, waker)) = task {
            if let Some((number, _)) = tasks.jobs.get_mut(index) {
                *number = tasks.started;
            }
            *inboxes[index].lock() = Some(job);
            return waker.wake();
        }

        tasks.spawn(|index, idle| {
            inboxes.resize_with(inboxes.len().max(index + 1), Arc::default);
            serve(index, job, run.clone(), inboxes[index].clone(), idle)
        });
    })
}

async fn serve<J, F: Future<Output = ()>>(
    index: usize,
    (mut job, mut permit): (J, Permit),
    run: impl Fn(J) -> F,
    inbox: Arc<Inbox<J>>,
    idle: Arc<Idle>,
) {
    loop {
        run(job).await;

        // The task always yields, because its thread may have to write the ack before the next job.
        let mut last_permit = Some(permit);
        let next = poll_fn(|cx| {
            let Some(permit) = last_permit.take() else {
                return inbox.lock().take().map_or(Poll::Pending, Poll::Ready);
            };
            let task = (index, cx.waker().clone());
            idle.lock().push(task);
            // The dispatcher now finds this task, and so spawns no other.
            drop(permit);
            Poll::Pending
        });
        (job, permit) = next.await;
    }
}

impl Tasks {
    /// `task` gets its index.
    fn spawn<F>(&mut self, task: impl FnOnce(usize, Arc<Idle>) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.forget_ended();
        let entry = self.jobs.vacant_entry();
        let task = self.all.spawn(task(entry.key(), self.idle.clone()));
        entry.insert((self.started, task));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Ends the idle tasks. The next sweep frees their memory.
    pub(super) fn sweep(&mut self) {
        self.forget_ended();
        let idle = std::mem::take(&mut *self.idle.lock());
        for (index, _) in idle {
            if let Some((_, task)) = self.jobs.get(index) {
                task.abort();
            }
        }
    }

    /// A task keeps its index and its inbox until it has ended, by a sweep or by a panic.
    fn forget_ended(&mut self) {
        if std::iter::from_fn(|| self.all.try_join_next()).count() > 0 {
            self.jobs.retain(|_, (_, task)| !task.is_finished());
        }
    }

    /// Waits until the tasks are dropped, and the handler with them. They must be idle.
    pub(super) async fn shut_down(mut self) {
        self.all.shutdown().await;
    }
}

impl Drop for Tasks {
    fn drop(&mut self) {
        let mut jobs = Vec::from_iter(self.jobs.drain());
        jobs.sort_unstable_by_key(|(number, _)| *number);
        jobs.iter().for_each(|(_, task)| task.abort());
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::sync::mpsc;
    use tokio::task::yield_now;

    use super::*;
    use crate::client::worker::handlers::permits::InProgress;
    use crate::message::Message;

    /// Reports the body of its delivery when it is dropped.
    struct Job(Delivery, mpsc::UnboundedSender<Vec<u8>>);

    impl Drop for Job {
        fn drop(&mut self) {
            self.1.send(self.0.body().to_vec()).unwrap();
        }
    }

    #[tokio::test]
    async fn tasks_are_used_again_and_are_aborted_in_the_order_of_their_deliveries() {
        let (report, mut dropped) = mpsc::unbounded_channel();
        let run = |job: Job| async move {
            if job.0.body() != b"quick" {
                pending().await
            }
            drop(job);
        };
        let mut start = in_tasks(move |delivery| Job(delivery, report.clone()), run);
        let (mut tasks, in_progress) = (Tasks::default(), Arc::<InProgress>::default());
        for bodies in [["quick"; 3], ["1", "2", "3"]] {
            for body in bodies {
                let delivery = Delivery::builder(Message::new(body)).build().unwrap();
                start(&mut tasks, delivery, in_progress.add());
            }
            yield_now().await;
        }
        assert_eq!((tasks.all.len(), in_progress.count()), (3, 3));

        // A sweep ends the task of this message alone.
        let quick = Delivery::builder(Message::new("quick")).build().unwrap();
        start(&mut tasks, quick, in_progress.add());
        for _ in 0..2 {
            yield_now().await;
            tasks.sweep();
        }
        assert_eq!((tasks.all.len(), in_progress.count()), (3, 3));

        drop(tasks);
        in_progress.all_are_over().await;
        for body in ["quick", "quick", "quick", "quick", "1", "2", "3"] {
            assert_eq!(dropped.try_recv().unwrap(), body.as_bytes());
        }
    }
}
