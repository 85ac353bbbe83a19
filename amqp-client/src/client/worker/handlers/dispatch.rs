//! The loop that takes deliveries from a queue, and starts a handler for each while one is free.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};
use tracing::Instrument;

use super::calls::Calls;
use super::permits::InProgress;
use super::stop::{Running, StopSignal};
use super::task_pool::{SWEEP_INTERVAL, Start, Tasks};
use super::waiting_retries::RetryScheduler;
use crate::api::Consume;
use crate::client::consume::handlers::Handlers;
use crate::client::consume::reader::Reader;
use crate::client::consume::state::WhoAcks;
use crate::client::consume::state::reserve::{self, Obstacle};
use crate::client::consume::subscription::Subscription;
use crate::client::worker::worker_state::WorkerState;
use crate::error::Error;

/// The options that a worker and a server have in common.
#[derive(Debug)]
pub(in crate::client) struct Handling {
    pub(in crate::client) queue: String,
    /// A prefetch of 0 stands for the concurrency, and a reserve.
    pub(in crate::client) consume: Consume,
    pub(in crate::client) concurrency: u16,
    pub(in crate::client) time_limit: Option<Duration>,
    pub(in crate::client) in_progress: Arc<InProgress>,
}

impl Handling {
    pub(in crate::client) fn new(queue: String) -> Self {
        Handling {
            consume: Consume::new(&queue).prefetch(0),
            queue,
            concurrency: 10,
            time_limit: None,
            in_progress: Arc::default(),
        }
    }

    pub(in crate::client) fn calls(&self, client: &WorkerState) -> Arc<Calls> {
        let label = client.consume.label(&self.consume.method.queue);
        Calls::new(self.time_limit, client.consume.recorder.clone(), label)
    }

    /// Lets the prefetch follow the work, unless the program has set one.
    pub(in crate::client) fn follow_work(&self, obstacle: Option<Obstacle>) {
        if self.consume.prefetch == 0 {
            let obstacle = (self.concurrency == 1)
                .then_some(Obstacle::Order)
                .or(obstacle);
            let handlers = || Arc::new(Handlers::new(self.concurrency, obstacle));
            self.in_progress.handlers.get_or_init(handlers);
        }
    }

    /// How many deliveries can do without a handler while their results or replies are under way.
    /// With a concurrency of 1, a later message must not overtake them.
    pub(in crate::client) fn most_under_way(&self) -> usize {
        match self.consume.prefetch {
            _ if self.concurrency == 1 => 0,
            0 => reserve::MAX_MESSAGES.into(),
            prefetch => prefetch.saturating_sub(self.concurrency).into(),
        }
    }

    /// Checks all options, and returns those of the consumer.
    pub(in crate::client) fn consume(&self) -> Result<Consume, Error> {
        let method = self.consume.method()?;
        if method.no_ack {
            let error = "a worker or server needs acks: with no_ack, a stop would lose messages";
            return Err(Error::other(error));
        }
        if self.time_limit == Some(Duration::ZERO) {
            let error = "a time limit of zero leaves a handler no time: for no limit, set none";
            return Err(Error::other(error));
        }
        if method.queue.as_bytes() != self.queue.as_bytes() {
            let error = "the consume options of a worker or server must keep its queue";
            return Err(Error::other(error));
        }
        Ok(match self.consume.prefetch {
            0 => self.consume.clone().prefetch(self.concurrency),
            _ => self.consume.clone(),
        })
    }
}

/// How [`each`] gets deliveries, and how many it takes at a time.
pub(in crate::client) struct Dispatch {
    pub(in crate::client) consume: Consume,
    pub(in crate::client) acks: WhoAcks,
    /// The most deliveries in progress, apart from the retries and results that wait.
    pub(in crate::client) limit: u16,
    pub(in crate::client) in_progress: Arc<InProgress>,
    pub(in crate::client) scheduler: RetryScheduler,
    pub(in crate::client) signal: Arc<StopSignal>,
    pub(in crate::client) calls: Arc<Calls>,
}

/// Consumes, and calls `start` for each delivery. When `stop` completes, takes no more deliveries,
/// and waits for those in progress and for the end of the consumer.
///
/// # Errors
/// Fails if the consumer cannot be started, or if the broker refuses to restart it for longer than
/// `ClientOptions::give_up_consuming` allows.
pub(in crate::client) async fn each(
    client: &WorkerState,
    options: Dispatch,
    start: Start,
    stop: impl Future<Output = ()>,
) -> Result<(), Error> {
    let subscription = Subscription::start_with(
        client.handle.clone(),
        client.consume.clone(),
        options.consume.clone(),
        options.acks,
        options.in_progress.handlers.get().cloned(),
    );
    let subscription = subscription.await?;
    let queue = options.consume.method.queue.to_string();
    let calls = options.calls.clone();
    let running = start_dispatcher(subscription, options, start);
    tokio::select! {
        biased;
        result = running.until(stop) => result,
        never = Box::pin(calls.warn_of_standstills(&queue)) => match never {},
    }
}

fn start_dispatcher(subscription: Subscription, options: Dispatch, start: Start) -> Running {
    let signal = options.signal.clone();
    let in_progress = options.in_progress.clone();

    // The caller may be outside of the runtime's threads, as the body of `main` is. From there,
    // each delivery would wake another thread.
    let (end, dispatching) = oneshot::channel();
    let reader = subscription.reader();
    let dispatcher = dispatch(reader, options, start, end);
    Running {
        subscription,
        signal,
        in_progress,
        dispatcher: tokio::spawn(dispatcher.in_current_span()),
        dispatching,
    }
}

/// Starts deliveries until `end` is closed or the subscription ends. Returns their tasks.
async fn dispatch(
    reader: Reader,
    options: Dispatch,
    mut start: Start,
    mut end: oneshot::Sender<()>,
) -> Tasks {
    let Dispatch {
        limit,
        in_progress,
        mut scheduler,
        signal: stop,
        ..
    } = options;
    let mut tasks = Tasks::default();
    let mut sweep = pin!(sleep(SWEEP_INTERVAL));
    loop {
        let has_room = scheduler.has_room(in_progress.occupying(), limit.into());
        tokio::select! {
            biased;
            () = end.closed() => return tasks,
            () = scheduler.changed() => {}
            // While there is room, the end of a delivery need not wake this task, which may be on another thread.
            () = in_progress.one_is_over(), if !has_room => {}
            // The prefetch alone is no limit, because old deliveries may still be in progress when
            // the broker delivers more messages after a reconnect.
            delivery = stop.unless_stopped(|cx| reader.poll_next(cx)), if has_room => match delivery {
                Some(delivery) => start(&mut tasks, delivery, in_progress.add()),
                None => return tasks,
            },
            () = &mut sweep, if !tasks.is_empty() => {
                tasks.sweep();
                sweep.as_mut().reset(Instant::now() + SWEEP_INTERVAL);
            }
        }
    }
}
