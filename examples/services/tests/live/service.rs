//! The example `production` as a process, and the record of what became of each shipment.

use std::collections::BTreeSet;
use std::process::{ExitStatus, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use amqp_test_support::wait::soon;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};
use tokio::sync::Notify;
use tokio::task::{JoinHandle, JoinSet};

/// The item whose handler stops the process, for the test to kill it.
pub(crate) const POISON: &str = "poison";

/// The ids of shipments, over all runs of the service.
#[derive(Default)]
pub(crate) struct Record {
    last_id: AtomicU64,
    pub(crate) confirmed: Mutex<BTreeSet<u64>>,
    pub(crate) shipped: Mutex<Vec<u64>>,
}

impl Record {
    /// Returns the id and the body of a new shipment.
    pub(crate) fn new_shipment(&self, item: &str) -> (u64, String) {
        let id = self.last_id.fetch_add(1, Ordering::Relaxed);
        (id, format!(r#"{{"id": {id}, "item": "{item}"}}"#))
    }

    pub(crate) fn not_shipped(&self) -> BTreeSet<u64> {
        let shipped = self.shipped.lock().unwrap().iter().copied().collect();
        &*self.confirmed.lock().unwrap() - &shipped
    }
}

pub(crate) struct Service {
    process: Child,
    address: String,
    record: Arc<Record>,
    reader: JoinHandle<()>,
    pub(crate) is_poisoned: Arc<Notify>,
}

impl Service {
    pub(crate) async fn start(url: &str, record: &Arc<Record>) -> Service {
        let mut process = Command::new(env!("CARGO_BIN_EXE_production"))
            .env("AMQP_URL", url)
            .env("STOP_AT", POISON)
            .env("SHORT_DELAYS", "1")
            .env_remove("LISTEN")
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(process.stdout.take().unwrap()).lines();
        let first = soon("the address", lines.next_line()).await.unwrap();
        let first = first.expect("the service starts");

        let is_poisoned = Arc::new(Notify::new());
        let reader = tokio::spawn({
            let record = record.clone();
            let is_poisoned = is_poisoned.clone();
            async move {
                while let Some(line) = lines.next_line().await.unwrap() {
                    match line.strip_prefix("shipped ") {
                        Some(id) => record.shipped.lock().unwrap().push(id.parse().unwrap()),
                        None => is_poisoned.notify_one(),
                    }
                }
            }
        });
        Service {
            process,
            address: first.strip_prefix("http://").unwrap().to_owned(),
            record: record.clone(),
            reader,
            is_poisoned,
        }
    }

    pub(crate) async fn get(&self, path: &str) -> String {
        let request = format!("GET {path}");
        http(&self.address, &request, "").await.unwrap()
    }

    /// Returns the shipment's id if the service has confirmed it.
    pub(crate) async fn post(&self, item: &str) -> Option<u64> {
        post(&self.address, &self.record, item).await.unwrap()
    }

    /// Posts shipments from several tasks, until the process ends or the set is dropped.
    pub(crate) fn load(&self) -> JoinSet<()> {
        let caller = |_| {
            let address = self.address.clone();
            let record = self.record.clone();
            async move { while post(&address, &record, "tea").await.is_ok() {} }
        };
        (0..8).map(caller).collect()
    }

    /// Sends a signal, and waits until the process has ended and its output is recorded.
    pub(crate) async fn end(mut self, signal: &str) -> ExitStatus {
        let process = self.process.id().unwrap().to_string();
        let sent = Command::new("kill").args([signal, &process]).status().await;
        assert!(sent.unwrap().success());
        let status = soon("the exit", self.process.wait()).await.unwrap();
        self.reader.await.unwrap();
        status
    }
}

async fn post(address: &str, record: &Record, item: &str) -> std::io::Result<Option<u64>> {
    let (id, body) = record.new_shipment(item);
    let response = http(address, "POST /shipments", &body).await?;
    if !response.starts_with("HTTP/1.1 202") {
        return Ok(None);
    }
    record.confirmed.lock().unwrap().insert(id);
    Ok(Some(id))
}

async fn http(address: &str, request: &str, body: &str) -> std::io::Result<String> {
    let length = body.len();
    let headers = format!("host: {address}\r\nconnection: close\r\ncontent-length: {length}");
    let request = format!("{request} HTTP/1.1\r\n{headers}\r\n\r\n{body}");
    let mut socket = TcpStream::connect(address).await?;
    socket.write_all(request.as_bytes()).await?;
    let mut response = String::new();
    socket.read_to_string(&mut response).await?;
    Ok(response)
}
