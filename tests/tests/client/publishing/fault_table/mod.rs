//! Every way to publish against every fault. [`table`] has the results.

mod guide;
mod run;
mod sender;
mod stage;
mod table;

use std::panic::AssertUnwindSafe;
use std::rc::Rc;

use amqp_tests::Version;
use futures_util::FutureExt;
use futures_util::future::join_all;

use stage::{Broker, Stage};
use table::{Cell, Fault, Row, TABLE};

#[test]
fn each_cell_holds_in_memory() {
    check_table(async |_| Broker::InMemory(amqp_broker::Broker::start().await.unwrap()));
}

#[test]
fn each_cell_holds_on_v4_3() {
    check_table(async |fault| {
        Broker::RabbitMq(match fault {
            Fault::Alarm => amqp_tests::Broker::start(Version::V4_3).await,
            _ => amqp_tests::Broker::shared(Version::V4_3).await,
        })
    });
}

/// Each row has its own runtime, and so its own clock.
fn check_table(broker_for: impl AsyncFn(Fault) -> Broker + Sync) {
    let check = |row: &Row| {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().build().unwrap();
        runtime.block_on(async { wrong_cells(Rc::new(broker_for(row.fault).await), row).await })
    };
    let wrong: Vec<String> = std::thread::scope(|scope| {
        let rows = Vec::from_iter(TABLE.iter().map(|row| scope.spawn(|| check(row))));
        rows.into_iter()
            .flat_map(|row| row.join().unwrap())
            .collect()
    });
    assert!(wrong.is_empty(), "wrong cells:\n{}", wrong.join("\n"));
}

async fn wrong_cells(broker: Rc<Broker>, row: &Row) -> Vec<String> {
    let at_once = match row.fault {
        // These cells move the clock.
        Fault::Alarm | Fault::NoFreeChannel => 1,
        _ => row.cells.len(),
    };
    let mut wrong = Vec::new();
    for cells in row.cells.chunks(at_once) {
        let checks = cells
            .iter()
            .map(|cell| check_cell(broker.clone(), row.fault, *cell));
        wrong.extend(join_all(checks).await.into_iter().filter_map(Result::err));
    }
    wrong
}

async fn check_cell(broker: Rc<Broker>, fault: Fault, cell: Cell) -> Result<(), String> {
    let (way, result, copies, notes) = cell;
    let expected = (result.to_owned(), copies, notes.to_vec());
    let stage = Stage::new(broker, fault).await;
    let run = AssertUnwindSafe(Box::pin(run::run(&stage, way, fault)));
    let problem = match run.catch_unwind().await {
        Ok(seen) if seen == expected => return Ok(()),
        Ok(seen) => format!("expected {expected:?}, but saw {seen:?}"),
        Err(panic) => panic.downcast_ref().cloned().unwrap_or_default(),
    };
    Err(format!("{fault:?}, {way:?}: {problem}"))
}
