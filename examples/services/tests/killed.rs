//! Kills `outbox` and `idempotent` (SIGKILL) at each of their steps, and checks that each order still takes effect
//! exactly once.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use amqp_broker::Broker;
use rusqlite::Connection;

const OUTBOX_STEPS: [&str; 6] = [
    "order written",
    "message written",
    "order taken",
    "message read",
    "message confirmed",
    "entry deleted",
];
const CONSUMER_STEPS: [&str; 5] = [
    "message received",
    "id written",
    "effect written",
    "effect committed",
    "ack sent",
];

/// A running example that keeps its databases in the test's folder. The process is killed on drop, even if the test
/// fails.
struct Program(Child);

impl Program {
    fn start(
        name: &str,
        folder: &Path,
        broker: &Broker,
        orders: &[&str],
        stop_at: &str,
    ) -> Program {
        let program = match name {
            "outbox" => env!("CARGO_BIN_EXE_outbox"),
            _ => env!("CARGO_BIN_EXE_idempotent"),
        };
        let mut command = Command::new(program);
        command
            .args(orders)
            .env("AMQP_URL", broker.url())
            .env("STOP_AT", stop_at);
        Program(
            command
                .current_dir(folder)
                .stdout(Stdio::piped())
                .spawn()
                .unwrap(),
        )
    }

    /// Waits until the program has stopped at this step, then kills the program.
    fn kill_at(mut self, step: &str) {
        let mut lines = BufReader::new(self.0.stdout.take().unwrap()).lines();
        assert!(lines.any(|line| line.unwrap() == step), "no step '{step}'");
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        // Killing fails if the program has already ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn query_strings(folder: &Path, database: &str, query: &str) -> Vec<String> {
    let database = Connection::open(folder.join(database)).unwrap();
    let mut query = database.prepare(query).unwrap();
    let rows = query.query_map([], |row| row.get(0)).unwrap();
    rows.map(Result::unwrap).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_order_takes_effect_exactly_once() {
    let broker = Broker::start().await.unwrap();
    broker.queue("orders").declare();
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    for step in OUTBOX_STEPS {
        Program::start("outbox", folder, &broker, &[step], step).kill_at(step);
    }
    // This run publishes the messages that the killed programs left in the outbox. Uncommitted orders are lost.
    assert!(
        Program::start("outbox", folder, &broker, &["last"], "")
            .0
            .wait()
            .unwrap()
            .success()
    );
    let orders = query_strings(folder, "shop.db", "SELECT item FROM orders ORDER BY item");
    assert_eq!(
        orders,
        [
            "entry deleted",
            "last",
            "message confirmed",
            "message read",
            "order taken"
        ]
    );
    // The programs that were killed after a confirm have left duplicates.
    let mut first_copies: Vec<String> = Vec::new();
    for message in broker.queue("orders").messages() {
        let item = String::from_utf8(message.body().to_vec()).unwrap();
        first_copies.extend((!first_copies.contains(&item)).then_some(item));
    }
    let as_taken = query_strings(folder, "shop.db", "SELECT item FROM orders ORDER BY id");
    assert_eq!(first_copies, as_taken);
    assert!(broker.queue("orders").ready() > orders.len());

    let queue = broker.queue("orders");
    let published = queue.ready();
    for step in CONSUMER_STEPS {
        Program::start("idempotent", folder, &broker, &[], step).kill_at(step);
        // The bills would not show an early ack, because a duplicate replaces the lost message.
        let killed = Instant::now();
        while !broker.clients().is_empty() {
            assert!(killed.elapsed() < Duration::from_secs(60), "{step}");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        if step != "ack sent" {
            assert_eq!(queue.ready(), published, "{step}");
        }
    }
    let consumer = Program::start("idempotent", folder, &broker, &[], "");
    let began = Instant::now();
    while queue.ready() + queue.unacked() > 0 {
        assert!(
            began.elapsed() < Duration::from_secs(60),
            "{} orders are left",
            queue.ready()
        );
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    drop(consumer);
    assert_eq!(
        query_strings(folder, "billing.db", "SELECT item FROM bills ORDER BY item"),
        orders
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_relay_does_not_wait_for_each_confirm() {
    let broker = Broker::start().await.unwrap();
    let held = broker.on_publish("orders").hold().always();
    let folder = tempfile::tempdir().unwrap();
    let _relay = Program::start("outbox", folder.path(), &broker, &["a", "b", "c"], "");
    assert!(held.wait_until_applied(3).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_that_no_queue_takes_is_parked_until_the_next_run() {
    let broker = Broker::start().await.unwrap();
    let returns = broker.on_publish("orders").return_message().always();
    let folder = tempfile::tempdir().unwrap();
    let relay = Program::start("outbox", folder.path(), &broker, &["tea", "milk"], "")
        .0
        .wait();
    assert!(relay.unwrap().success());
    let parked = query_strings(folder.path(), "shop.db", "SELECT parked FROM outbox");
    assert_eq!(parked.len(), 2);
    assert!(
        parked.iter().all(|why| why.contains("NO_ROUTE")),
        "{parked:?}"
    );

    returns.release();
    let relay = Program::start("outbox", folder.path(), &broker, &[], "")
        .0
        .wait();
    assert!(relay.unwrap().success());
    assert_eq!(broker.queue("orders").ready(), 2);
}

/// The publisher retries a message that is alone, so the relay sees only its first rejection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_rejection_the_relay_continues_with_one_message() {
    let broker = Broker::start().await.unwrap();
    broker.on_publish("orders").nack().times(7);
    let folder = tempfile::tempdir().unwrap();
    let mut relay = Program::start("outbox", folder.path(), &broker, &["a", "b", "c"], "");
    let output = std::io::read_to_string(relay.0.stdout.take().unwrap()).unwrap();
    let rejections = output.matches("order-1 has to wait").count();
    assert!(rejections <= 1, "{output}");
    assert_eq!(broker.queue("orders").ready(), 3);
}
