//! A worker that publishes one message for each that it gets, in both ways.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use amqp_client::client::Delivery;
use amqp_client::{Client, ClientOptions, Message, Publication};

use super::{Failure, Meter, Options};
use crate::workload::CONTENT_TYPE;

const NEXT_QUEUE: &str = "invoices";
const TIME_LIMIT: Duration = Duration::from_secs(60);

/// With `--results`, the handler returns its message. Otherwise it publishes that itself.
///
/// # Errors
/// When anything fails.
pub async fn run(options: &'static Options, meter: &'static Meter) -> Result<(), Failure> {
    let connecting = ClientOptions::try_from(options.uri())?.separate_connections();
    let client = Client::connect(connecting).await?;
    let worker = client.worker(options.source());
    let mut worker = worker
        .concurrency(options.prefetch()?)
        .prefetch(options.prefetch()?);
    if options.time_limit {
        worker = worker.time_limit(TIME_LIMIT);
    }
    let invoice_for = |order: &Delivery| {
        meter.handled();
        Message::new(order.body().to_vec()).content_type(CONTENT_TYPE)
    };

    if options.results {
        let handle = move |order: Arc<Delivery>| {
            let invoice = Publication::new("", NEXT_QUEUE, invoice_for(&order));
            ready(invoice.map(|invoice| [invoice]))
        };
        worker.run_with_results(handle, meter.ended()).await?;
    } else {
        let publisher = client.publisher();
        let handle = move |order: Arc<Delivery>| {
            let publisher = publisher.clone();
            async move {
                let publish = publisher.publish("", NEXT_QUEUE, invoice_for(&order));
                publish.await.map(drop)
            }
        };
        worker.run(handle, meter.ended()).await?;
    }

    let confirmed = client.metrics().published.confirmed;
    if confirmed != options.total() {
        return Err(format!("{confirmed} of {} are confirmed", options.total()).into());
    }
    Ok(client.close().await?)
}
