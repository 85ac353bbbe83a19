//! The jobs of the part `rates` with `Client`. An option is set only if the command line names it.

use std::future::pending;
use std::sync::Arc;

use amqp_client::client::Delivery;
use amqp_client::{Client, Message, Publication};

use super::{QUEUE, RESULTS_QUEUE, Role, Run, body, topology};
use crate::load::Failure;

/// Does the job of the options, until the program ends.
///
/// # Errors
/// When anything fails.
pub async fn run(run: &'static Run) -> Result<(), Failure> {
    let options = &run.options;
    let client = Client::connect(run.uri().as_str()).await?;
    client
        .declare(topology(options.role, options.queue))
        .await?;
    let worker = || match options.prefetch {
        Some(prefetch) => client.worker(QUEUE).prefetch(prefetch),
        None => client.worker(QUEUE),
    };

    match options.role {
        Role::Worker => {
            let handle = move |order: Arc<Delivery>| async move {
                run.handle(order.body()).await;
                Ok::<_, !>(())
            };
            worker().run(handle, pending()).await?;
        }
        Role::WorkerWithResults => {
            let handle = move |order: Arc<Delivery>| async move {
                run.handle(order.body()).await;
                Publication::new("", RESULTS_QUEUE, Message::new(body())).map(|result| [result])
            };
            worker().run_with_results(handle, pending()).await?;
        }
        Role::Server => {
            let answer = move |request: Arc<Delivery>| async move {
                run.handle(request.body()).await;
                Ok::<_, !>(Message::new(body()))
            };
            let server = match options.prefetch {
                Some(prefetch) => client.server(QUEUE).prefetch(prefetch),
                None => client.server(QUEUE),
            };
            server.run(answer, pending()).await?;
        }
        Role::Publisher => {
            let publisher = &match options.channels {
                1 => client.publisher(),
                channels => client.publisher().channels(channels.into()),
            };
            let publish = |_| async move {
                publisher.publish("", QUEUE, Message::new(body())).await?;
                Ok(())
            };
            run.keep_publishing(publish).await?;
        }
    }
    Ok(())
}
