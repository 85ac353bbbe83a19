//! A handler that stores all of a batch or nothing, and records its calls.

use std::sync::Arc;
use std::time::Duration;

use amqp_client::prelude::*;

use crate::fixtures::queue::{Running, Seen, number};

pub(super) type Deliveries = Vec<Arc<Delivery>>;

#[derive(Clone, Default)]
pub(super) struct Database {
    pub(super) calls: Seen<Vec<u32>>,
    pub(super) rows: Seen<u32>,
}

impl Database {
    /// Starts a worker whose handler stores a batch if `step` succeeds.
    pub(super) async fn serve<F>(
        worker: Worker,
        size: u16,
        wait: Duration,
        step: impl Fn(Deliveries) -> F + Send + Sync + 'static,
    ) -> (Database, Running)
    where
        F: Future<Output = Result<(), HandlerError>> + Send + 'static,
    {
        let database = Database::default();
        let handle = database.handler(step);
        let running = Running::spawn(|stop| worker.run_batches(size, wait, handle, stop)).await;
        (database, running)
    }

    pub(super) fn handler<F, S>(&self, step: S) -> impl Fn(Deliveries) -> Call + use<F, S>
    where
        S: Fn(Deliveries) -> F,
        F: Future<Output = Result<(), HandlerError>> + Send + 'static,
    {
        let database = self.clone();
        move |batch| {
            let numbers = numbers(&batch);
            database.calls.push(numbers.clone());
            let step = step(batch);
            let rows = database.rows.clone();
            Box::pin(async move {
                step.await?;
                numbers.into_iter().for_each(|number| rows.push(number));
                Ok(())
            })
        }
    }

    pub(super) fn sizes(&self) -> Vec<usize> {
        self.calls.all().iter().map(Vec::len).collect()
    }

    /// The rows in ascending order, without duplicates.
    pub(super) fn distinct_rows(&self) -> Vec<u32> {
        let mut rows = self.rows.all();
        rows.sort();
        rows.dedup();
        rows
    }
}

pub(super) type Call = futures_util::future::BoxFuture<'static, Result<(), HandlerError>>;

pub(super) fn numbers(batch: &Deliveries) -> Vec<u32> {
    batch.iter().map(|message| number(message.body())).collect()
}

pub(super) async fn succeed(_: Deliveries) -> Result<(), HandlerError> {
    Ok(())
}

pub(super) async fn fail(_: Deliveries) -> Result<(), HandlerError> {
    Err("the database is down".into())
}

pub(super) fn refuse(batch: &Deliveries, bad: u32) -> Result<(), HandlerError> {
    match numbers(batch).contains(&bad) {
        true => Err("a bad row".into()),
        false => Ok(()),
    }
}

/// The numbers below `end`, except these.
pub(super) fn all_but(bad: &[u32], end: u32) -> Vec<u32> {
    (0..end).filter(|number| !bad.contains(number)).collect()
}
