//! A worker that commits each call of its handler to a SQLite file, with `run` and with batches.
//!
//! `cargo bench -p amqp-examples --bench batches` starts RabbitMQ 4.3, and prints the rates. It
//! fails if batches miss their goal with SQLite's default settings.
#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "a benchmark")]

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use amqp_client::prelude::*;
use amqp_tests::{Broker, Version};
use rusqlite::Connection;
use tokio::sync::{Mutex, watch};

const MESSAGES: usize = 10_000;
const ROUNDS: usize = 5;
const GOAL: f64 = 10.0;

/// The pragmas of SQLite, from the most expensive commit to the cheapest.
const DEFAULT: &str = "journal_mode = DELETE; PRAGMA synchronous = FULL";
const WAL: &str = "journal_mode = WAL; PRAGMA synchronous = FULL";
const WAL_WITHOUT_SYNC: &str = "journal_mode = WAL; PRAGMA synchronous = NORMAL";

#[derive(Clone, Copy)]
enum Calls {
    OneByOne,
    InBatches,
}

#[derive(Clone)]
struct Database {
    connection: Arc<Mutex<Connection>>,
    rows: watch::Sender<usize>,
}

impl Database {
    fn open(folder: &Path, pragmas: &str) -> Self {
        let connection = Connection::open(folder.join("readings.db")).unwrap();
        let table = "CREATE TABLE readings (message_id BLOB PRIMARY KEY, body BLOB NOT NULL)";
        let setup = format!("PRAGMA {pragmas}; {table}");
        connection.execute_batch(&setup).unwrap();
        Database {
            connection: Arc::new(Mutex::new(connection)),
            rows: watch::Sender::new(0),
        }
    }

    async fn insert(self, batch: Vec<Arc<Delivery>>) -> Result<(), HandlerError> {
        let mut connection = self.connection.lock_owned().await;
        let commit = move || {
            let transaction = connection.transaction()?;
            for reading in &batch {
                let id = reading.properties().message_id.unwrap();
                let sql = "INSERT INTO readings VALUES (?1, ?2)";
                transaction.execute(sql, (id.as_bytes(), reading.body()))?;
            }
            transaction.commit()?;
            self.rows.send_modify(|rows| *rows += batch.len());
            Ok(())
        };
        tokio::task::spawn_blocking(commit).await?
    }
}

async fn fill(client: &Client) {
    let mut readings = client.publisher().batch();
    for _ in 0..MESSAGES {
        readings.add("", "readings", Message::new(vec![0; 100]));
    }
    assert!(readings.finish().await.iter().all(Result::is_ok));
}

/// Returns the messages per second, from the start of the worker to its last commit.
async fn rate(client: &Client, pragmas: &str, calls: Calls) -> f64 {
    fill(client).await;
    // The folder for temporary files may be in memory, where a commit costs little.
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let database = Database::open(folder.path(), pragmas);

    let mut rows = database.rows.subscribe();
    let began = Instant::now();
    let mut took = Duration::ZERO;
    let stop = async {
        rows.wait_for(|rows| *rows == MESSAGES).await.unwrap();
        took = began.elapsed();
    };
    // Both get the prefetch that batches have by default.
    let worker = client.worker("readings").prefetch(500);
    let result = match calls {
        Calls::OneByOne => {
            let handle = move |reading| database.clone().insert(vec![reading]);
            worker.run(handle, stop).await
        }
        Calls::InBatches => {
            let handle = move |batch| database.clone().insert(batch);
            let wait = Duration::from_millis(200);
            worker.run_batches(250, wait, handle, stop).await
        }
    };
    result.unwrap();
    MESSAGES as f64 / took.as_secs_f64()
}

fn median(mut rates: Vec<f64>) -> f64 {
    rates.sort_by(f64::total_cmp);
    rates[rates.len() / 2]
}

#[tokio::main]
async fn main() {
    let node = Broker::start(Version::V4_3).await;
    let client = Client::connect(node.uri()).await.unwrap();
    let queue = QueueDeclare::new("readings")
        .durable()
        .queue_type(QueueType::Quorum);
    client.declare(Topology::new().queue(queue)).await.unwrap();

    for pragmas in [DEFAULT, WAL, WAL_WITHOUT_SYNC] {
        let mut one_by_one = Vec::new();
        let mut in_batches = Vec::new();
        for _ in 0..ROUNDS {
            one_by_one.push(rate(&client, pragmas, Calls::OneByOne).await);
            in_batches.push(rate(&client, pragmas, Calls::InBatches).await);
        }

        let one_by_one = median(one_by_one);
        let in_batches = median(in_batches);
        let gain = in_batches / one_by_one;
        println!("{pragmas}: run {one_by_one:.0}/s, batches {in_batches:.0}/s, {gain:.1} times");
        assert!(pragmas != DEFAULT || gain >= GOAL, "the goal is {GOAL}");
    }
}
