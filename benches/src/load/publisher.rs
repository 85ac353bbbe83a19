//! Counts what `Publisher` adds to a publish on a bare channel: the same messages, awaited in the same way.

use std::ops::Range;

use amqp_client::client::Batch;
use amqp_client::{Client, Message, Publication, Publisher};
use futures_util::{SinkExt, StreamExt};
use metrics_exporter_prometheus::PrometheusBuilder;

use super::messages::Messages;
use super::window::in_flight;
use super::{Failure, Meter, Options, Work};
use crate::workload::{CONFIRM_TIMEOUT, Kind};

/// Publishes standard messages, or those of a [worker](super::follow_ups), or uses another
/// [interface](super::interfaces).
///
/// # Errors
/// When anything fails.
pub async fn run(options: &'static Options, meter: &'static Meter) -> Result<(), Failure> {
    if let Some(interface) = options.interface {
        return super::interfaces::run(interface, options, meter).await;
    }
    if options.work == Work::Worker {
        return super::follow_ups::run(options, meter).await;
    }
    if options.work != Work::Confirmed || options.message != Kind::Standard {
        return options.not_done();
    }
    if options.metrics {
        PrometheusBuilder::new().install_recorder()?;
    }
    let client = Client::connect(options.uri().as_str()).await?;
    let publisher = client.publisher().deadline(CONFIRM_TIMEOUT);
    let limit: usize = options.window / if options.waiting { 2 } else { 1 };
    let publisher = publisher
        .in_flight(limit, usize::MAX)
        .when(options.ordered, Publisher::ordered);
    // Opens the channel, so that what follows is published in order.
    publisher.publish("", "first", Message::new("")).await?;
    let mut messages = Messages::new(options.message, options.messages())?;
    for numbers in meter.phases() {
        if options.batch {
            let add = |batch: &mut Batch, _| {
                let (key, message) = messages.next_for_publisher();
                batch.add("", key, message);
            };
            in_batches(&publisher, options.window, numbers, add).await?;
        } else if options.sink {
            let next = || {
                let (key, message) = messages.next_for_publisher();
                Publication::new("", key, message)
            };
            through_sink(&publisher, options.window, numbers, next).await?;
        } else {
            let publish = || {
                let (key, message) = messages.next_for_publisher();
                publisher.publish("", key, message)
            };
            in_flight(options.window, numbers.end - numbers.start, publish).await?;
        }
    }
    Ok(client.close().await?)
}

/// Finishes one batch of `size` messages after another. `add` adds the message of a number.
pub(super) async fn in_batches(
    publisher: &Publisher,
    size: usize,
    mut numbers: Range<u64>,
    mut add: impl FnMut(&mut Batch, u64),
) -> Result<(), Failure> {
    if size == 0 {
        return Err("a batch needs a window of at least 1".into());
    }
    while !numbers.is_empty() {
        let mut batch = publisher.batch();
        for number in numbers.by_ref().take(size) {
            add(&mut batch, number);
        }
        for outcome in batch.finish().await {
            outcome?;
        }
    }
    Ok(())
}

/// Feeds a sink, and reads one outcome for each message that exceeds the window.
async fn through_sink<E: Into<Failure>>(
    publisher: &Publisher,
    window: usize,
    numbers: Range<u64>,
    mut next: impl FnMut() -> Result<Publication, E>,
) -> Result<(), Failure> {
    let mut sink = publisher.sink(window);
    for (fed, _) in numbers.enumerate() {
        if fed >= window {
            sink.next().await.ok_or("an outcome is missing")??;
        }
        sink.feed(next().map_err(Into::into)?).await?;
    }

    sink.close().await?;
    while let Some(outcome) = sink.next().await {
        outcome?;
    }
    Ok(())
}
