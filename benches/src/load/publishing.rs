//! The two ways in which a service awaits many publishes: in one task, or in a task each.

use futures_util::{StreamExt, stream};
use tokio::task::JoinSet;

use super::{Failure, Meter, Options, Work};

/// A client that publishes.
pub(super) trait Publish: Send + Sync + 'static {
    /// Publishes the message of this number. Fails unless it is acked.
    fn publish(&self, number: u64) -> impl Future<Output = Result<(), Failure>> + Send;
}

/// Publishes all messages in the way that the options name.
pub(super) async fn run(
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
