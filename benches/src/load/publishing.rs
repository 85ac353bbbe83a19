//! The ways in which a service awaits many publishes: in one task, or in a task each.

use std::collections::VecDeque;
use std::ops::Range;

use futures_util::{FutureExt, StreamExt, stream};
use tokio::task::JoinSet;

use super::{Failure, Meter, Options, Work};

/// A client that publishes.
pub trait Publish: Send + Sync + 'static {
    /// Publishes the message of this number. Fails unless it is acked.
    fn publish(&self, number: u64) -> impl Future<Output = Result<(), Failure>> + Send;
}

/// Publishes all messages in the way that the options name.
///
/// # Errors
/// When a publish fails.
pub async fn run(
    client: &'static impl Publish,
    options: &Options,
    meter: &'static Meter,
) -> Result<(), Failure> {
    let window = options.window;
    let publish = move |number: u64| async move {
        meter.begin(number);
        client.publish(number).await?;
        meter.end(number);
        Ok::<_, Failure>(())
    };
    for numbers in meter.phases() {
        if options.work == Work::Confirmed {
            let mut outcomes = stream::iter(numbers).map(publish).buffer_unordered(window);
            while let Some(outcome) = outcomes.next().await {
                outcome?;
            }
            continue;
        }
        let mut tasks = JoinSet::new();
        for task in 0..window {
            let numbers = numbers.clone().skip(task).step_by(window);
            tasks.spawn(async move {
                for number in numbers {
                    publish(number).await?;
                }
                Ok::<_, Failure>(())
            });
        }
        while let Some(done) = tasks.join_next().await {
            done??;
        }
    }
    Ok(())
}

/// Keeps a window of publishes in flight from one task, and awaits the oldest confirm. It is the cheapest way for a
/// client that returns the confirm of a publish as a future of its own.
pub struct Pipeline<F> {
    meter: &'static Meter,
    window: usize,
    phases: Box<dyn Iterator<Item = Range<u64>> + Send>,
    numbers: Range<u64>,
    pending: VecDeque<(u64, F)>,
}

impl<F: Future<Output = Result<(), Failure>>> Pipeline<F> {
    /// For all messages of the options.
    pub fn new(options: &Options, meter: &'static Meter) -> Self {
        Pipeline {
            meter,
            window: options.window,
            phases: Box::new(meter.phases()),
            numbers: 0..0,
            pending: VecDeque::with_capacity(options.window),
        }
    }

    /// Waits for room, and returns the number of the message to publish. `None` once all are acked.
    ///
    /// # Errors
    /// When a confirm fails.
    pub async fn next(&mut self) -> Result<Option<u64>, Failure> {
        loop {
            if self.pending.len() < self.window
                && let Some(number) = self.numbers.next()
            {
                self.meter.begin(number);
                return Ok(Some(number));
            }
            if let Some((number, confirm)) = self.pending.pop_front() {
                confirm.await?;
                self.meter.end(number);
            } else if let Some(numbers) = self.phases.next() {
                self.numbers = numbers;
            } else {
                return Ok(None);
            }
        }
    }

    /// Adds the confirm of a message that is published.
    pub fn push(&mut self, number: u64, confirm: F) {
        self.pending.push_back((number, confirm));
    }
}

/// The next item of a queue, if it is there already.
pub fn now<T>(next: impl Future<Output = Option<T>>) -> Option<T> {
    tokio::task::unconstrained(next).now_or_never().flatten()
}
