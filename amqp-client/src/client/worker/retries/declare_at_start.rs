//! Declares the queues for failed messages. Other messages do not wait for one that is down.

use std::future::pending;
use std::sync::Arc;

use tokio::time::{Instant, timeout};

use super::retry_or_park::RetryOrPark;
use super::retry_queues::{FailureQueues, Schedule};
use crate::api::Consume;
use crate::boxed::Boxed;
use crate::client::consume::client_context::ClientContext;
use crate::client::topology::facts::Fact;
use crate::client::worker::ensure_queue::SILENT_QUEUE_WAIT;
use crate::error::Error;
use crate::proto::Behaviour;

pub(in crate::client) enum Setup {
    Running {
        declaring: Boxed<'static, Result<(), Error>>,
        failures: Arc<RetryOrPark>,
        began: Instant,
    },
    Ended(Result<(), Error>),
}

impl Setup {
    /// Waits for the queues, unless one of them is slow.
    pub(in crate::client) async fn begin(
        failures: Arc<RetryOrPark>,
        consume: Consume,
        broker: Behaviour,
    ) -> Result<Self, Error> {
        let began: Instant = Instant::now();
        let mut declaring = Box::pin(declare_queues(failures.clone(), consume, broker));
        match timeout(SILENT_QUEUE_WAIT, &mut declaring).await {
            Ok(result) => result.map(|()| Setup::Ended(Ok(()))),
            Err(_) => Ok(Setup::Running {
                declaring,
                failures,
                began,
            }),
        }
    }

    /// Goes on declaring. Returns only if the broker refuses a queue. Is cancel safe.
    pub(in crate::client) async fn refused(&mut self) {
        if let Setup::Running { declaring, .. } = self {
            *self = Setup::Ended(declaring.await);
        }
        if let Setup::Ended(Ok(())) = self {
            pending().await
        }
    }

    /// A program may use the queues after the worker has stopped. So this waits for the retry
    /// queues until the deadline of a call, and briefly for the parked queue.
    pub(in crate::client) fn finish(self) -> Boxed<'static, Result<(), Error>> {
        Box::pin(async move {
            let (mut declaring, failures, began) = match self {
                Setup::Ended(result) => return result,
                Setup::Running {
                    declaring,
                    failures,
                    began,
                } => (declaring, failures, began),
            };
            let client: &ClientContext = &failures.client.consume;
            while began.elapsed() < client.options.call_deadline()
                && *client.connections.consuming.borrow()
            {
                let is_last: bool = failures
                    .queues
                    .as_ref()
                    .and_then(FailureQueues::retries)
                    .is_some();
                match timeout(SILENT_QUEUE_WAIT, &mut declaring).await {
                    Ok(result) => return result,
                    Err(_) if is_last => break,
                    Err(_) => {}
                }
            }
            Ok(())
        })
    }
}

/// Declares or finds the queues for failed messages.
async fn declare_queues(
    failures: Arc<RetryOrPark>,
    consume: Consume,
    broker: Behaviour,
) -> Result<(), Error> {
    let Some(queues) = &failures.queues else {
        return Ok(());
    };
    let client: &ClientContext = &failures.client.consume;
    let is_stream: bool = client.topology.states_stream(&consume) == Fact::Yes;
    let in_queues: bool = broker.keeps_dead_letters && failures.schedule.retries > 0 && !is_stream;
    let schedule: Option<&Schedule> = in_queues.then_some(&failures.schedule);
    queues.declare(client, &failures.queue, schedule).await
}
