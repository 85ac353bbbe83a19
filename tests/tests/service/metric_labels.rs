//! The label that tells queues and exchanges apart. In virtual time.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use amqp_broker::{Broker, Version};
use amqp_client::prelude::*;
use metrics_util::debugging::{DebugValue, DebuggingRecorder};
use tokio::time::sleep;

use crate::support::*;

const SECOND: Duration = Duration::from_secs(1);

/// The change of each counter and gauge since the last call, by its name and its destination.
fn changes(recorder: &DebuggingRecorder) -> BTreeMap<(String, String), f64> {
    let mut changes = BTreeMap::new();
    for (key, _, _, value) in recorder.snapshotter().snapshot().into_vec() {
        let change = match value {
            DebugValue::Counter(count) => count as f64,
            DebugValue::Gauge(state) => state.0,
            DebugValue::Histogram(_) => continue,
        };
        let mut labels = key.key().labels();
        if let Some(label) = labels.find(|label| label.key() == "messaging.destination.name") {
            let name = key.key().name().rsplit('.').next().unwrap();
            let series = (name.to_owned(), label.value().to_owned());
            *changes.entry(series).or_default() += change;
        }
    }
    changes
}

async fn in_memory() -> (Arc<Broker>, Client) {
    let broker = Broker::builder().version(Version::V4_3).start().await;
    let broker = Arc::new(broker.unwrap());
    let options = over_pipes(quick(ConnectOptions::new()), broker.clone());
    (broker, connect(options).await)
}

#[tokio::test(start_paused = true)]
async fn two_workers_are_apart() {
    let recorder = DebuggingRecorder::new();
    let _guard = metrics::set_default_local_recorder(&recorder);
    let (broker, client) = in_memory().await;
    let topology = Topology::new().work_queue("hangs").work_queue("parks");
    client.declare(topology.work_queue("quick")).await.unwrap();
    for (queue, count) in [("hangs", 3), ("parks", 2), ("quick", 20_000)] {
        (0..count).for_each(|_| assert!(broker.queue(queue).put("tea")));
    }

    let hang = |_| pending::<Result<(), String>>();
    let hangs = client.worker("hangs").concurrency(5).run(hang, pending());
    let fail = async |_| Err::<(), _>("no");
    let parks = client
        .worker("parks")
        .retries(1, SECOND)
        .run(fail, pending());
    let work = |_| async {
        sleep(SECOND / 100).await;
        Ok::<_, String>(())
    };
    let quick = client.worker("quick").run(work, pending());
    let (during, prefetched) = tokio::select! {
        _ = async { tokio::join!(hangs, parks, quick) } => unreachable!(),
        () = sleep(4 * SECOND) => {
            client.metrics();
            (changes(&recorder), broker.queue("quick").unacked())
        }
    };
    let value = |name: &str, queue: &str| during[&(name.to_owned(), queue.to_owned())];
    let of_both = |name| [value(name, "hangs"), value(name, "parks")];
    assert_eq!(of_both("running_calls"), [3.0, 0.0]);
    assert_eq!(of_both("unacked"), [3.0, 0.0]);
    assert_eq!(of_both("oldest_call").map(f64::round), [4.0, 0.0]);
    assert_eq!(of_both("retried"), [0.0, 2.0]);
    assert_eq!(of_both("parked"), [0.0, 2.0]);
    assert_eq!(of_both("prefetch"), [5.0, 10.0]);
    assert!(prefetched > 100, "no reserve");
    assert_eq!(value("prefetch", "quick"), prefetched as f64);

    client.close().await.unwrap();
    sleep(60 * SECOND).await;
    client.metrics();
    for (series, change) in changes(&recorder) {
        if ["running_calls", "unacked", "oldest_call", "prefetch"].contains(&series.0.as_str()) {
            assert_eq!(during[&series] + change, 0.0, "{series:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn server_named_queues_share_a_label() {
    let recorder = DebuggingRecorder::new();
    let _guard = metrics::set_default_local_recorder(&recorder);
    let (_broker, client) = in_memory().await;
    for number in 0..1000 {
        let local = format!("events-{number}");
        let queue = QueueDeclare::new("").exclusive().auto_delete();
        let topology = Topology::new().server_named_queue(&local, queue);
        client.declare(topology).await.unwrap();
        drop(client.consume(Consume::new(&local)).await.unwrap());
    }
    let labels = changes(&recorder).into_keys().map(|(_, label)| label);
    assert_eq!(Vec::from_iter(BTreeSet::from_iter(labels)), ["(anonymous)"]);
}
