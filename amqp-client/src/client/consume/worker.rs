//! Handles several messages of a queue concurrently, with retries. If the last retry fails, the worker *parks* the
//! message, which means that it moves the message to a separate queue for manual inspection.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use amqp_codec::ShortStr;
use tokio::sync::watch;
use tracing::Instrument;

use super::delivery::Delivery;
use super::handling;
use super::retries::Failures;
use crate::client::Client;
use crate::error::Error;

/// Handles the messages of a queue. Returned by [`Client::worker`].
///
/// A message is acked when its handler succeeds. If the handler fails or panics, the message waits in the queue
/// `NAME.retry`, and is then handled again. `NAME` is the name of the worker's queue. If the last retry fails, the
/// worker *parks* the message by moving it to the queue `NAME.parked` for manual inspection. The worker declares both
/// queues.
///
/// To move a failed message, the worker publishes a copy, and acks the original only after the broker has confirmed the
/// copy. A message may therefore be handled twice, but is never lost. A failed message counts towards
/// [`concurrency`](Self::concurrency) until it has been moved.
///
/// The handler sees the first exchange and routing key at each attempt. If the handler settles a delivery itself, the
/// worker makes no copy, whatever the handler returns. A message from a stream waits for its retries in the worker. The
/// [guide](crate::guide::retries) has the details.
///
/// The worker may be unable to publish the headers of a failed message, for example if they leave no room in a frame
/// for the worker's own headers. In that case the worker logs an error and parks the message at once, without its
/// headers. The parked message keeps its body and its other properties, and gets the header `x-headers-dropped`.
///
/// A worker does not handle [server-named queues](crate::Topology::server_named_queue), because retries need a fixed name.
///
/// ```no_run
/// use std::sync::Arc;
/// use amqp_client::{Client, client::Delivery};
///
/// async fn bill(order: Arc<Delivery>) -> Result<(), std::io::Error> {
///     println!("{} bytes", order.body().len());
///     Ok(())
/// }
///
/// # async fn example() -> Result<(), amqp_client::error::Error> {
/// let client = Client::connect("amqp://localhost").await?;
/// let stop = async { drop(tokio::signal::ctrl_c().await) };
/// client.worker("billing").concurrency(20).run(bill, stop).await?;
/// client.close().await
/// # }
/// ```
#[derive(Debug)]
#[must_use = "nothing is consumed until it runs"]
pub struct Worker {
    client: Client,
    queue: String,
    concurrency: u16,
    retries: i64,
    delay: Duration,
}

impl Client {
    /// Returns a worker, which handles several messages of a queue at the same time, with retries and a graceful stop.
    pub fn worker(&self, queue: impl Into<String>) -> Worker {
        Worker {
            client: self.clone(),
            queue: queue.into(),
            concurrency: 10,
            retries: 5,
            delay: Duration::from_secs(30),
        }
    }
}

impl Worker {
    /// Sets the maximum number of messages that are handled at the same time. Default: 10.
    pub fn concurrency(mut self, messages: u16) -> Self {
        self.concurrency = messages.max(1);
        self
    }

    /// Sets how many times a failed message is retried, and the delay before each retry. Default: 5 retries, each after
    /// 30 seconds. The delay is an argument of the queue `NAME.retry`, so delete that queue before you change the
    /// delay.
    pub fn retries(mut self, retries: u32, delay: Duration) -> Self {
        self.retries = retries.into();
        self.delay = delay;
        self
    }

    /// Handles messages until `stop` completes. The worker then takes no more messages, and this method returns once
    /// the running handlers have finished and their acks are in effect. The
    /// [guide](crate::guide::consuming#how-a-consumer-ends) says when other consumers take over.
    ///
    /// # Errors
    /// Fails if the queue is server-named, if a queue could not be declared or consumed from, or if the broker has
    /// refused the consumer for [too long](crate::client::ClientOptions::give_up_consuming).
    ///
    /// # Cancel safety
    /// Dropping the future stops the handlers. The broker redelivers the messages that were being handled.
    pub async fn run<F, E>(
        self,
        handle: impl Fn(Arc<Delivery>) -> F + Send + Sync + 'static,
        stop: impl Future<Output = ()>,
    ) -> Result<(), Error>
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Display + Send + 'static,
    {
        let local = ShortStr::try_from(&self.queue);
        if local.is_ok_and(|local| self.client.handle.topology.server_named(&local).is_some()) {
            let error = "a worker cannot handle a queue that the server names";
            return Err(Error::other(error));
        }
        let (running, stopped) = watch::channel(());
        let stop = async move {
            stop.await;
            drop(running);
        };
        let failures = Arc::new(Failures::new(
            &self.client,
            &self.queue,
            self.retries,
            self.delay,
            stopped,
        ));
        failures.declare().await?;
        let handle = Arc::new(handle);
        let handle = |mut delivery: Delivery| {
            delivery.keep_if_from_stream();
            failures.restore_route(&mut delivery);
            let span = delivery.process_span();
            process(Arc::new(delivery), handle.clone(), failures.clone()).instrument(span)
        };
        handling::each(&self.client, &self.queue, self.concurrency, handle, stop).await
    }
}

async fn process<H, F, E>(delivery: Arc<Delivery>, handle: Arc<H>, failures: Arc<Failures>)
where
    H: Fn(Arc<Delivery>) -> F + Send + Sync + 'static,
    F: Future<Output = Result<(), E>> + Send + 'static,
    E: Display + Send + 'static,
{
    let mut retried: i64 = 0;
    while let Err(error) = handling::run(&handle, &delivery).await {
        if !failures.retries_in_place(&delivery, &error, retried).await {
            failures.retry_or_park(&delivery, &error, retried).await;
            break;
        }
        retried += 1;
    }
    // This sends nothing if the delivery is settled already.
    delivery.ack();
}
