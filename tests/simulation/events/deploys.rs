//! Workers with `ordered_by` replace each other, each with a graceful stop. Each order has one
//! result, whose queue may be full.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use amqp_broker::Version;
use amqp_client::prelude::*;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use crate::random::Random;
use crate::stage::{Stage, durable, number};

pub(super) const RESULTS_WAIT: &str = "a stop while results wait";
pub(super) const STOPPED_AT_TAKEOVER: &str = "a stop within a second of the first call";
pub(super) const MANY_STOPS: &str = "more stops than the delivery limit";

const ORDERS: usize = 200;
/// That of `work_queue`.
const DELIVERY_LIMIT: u64 = 20;
/// The time from the start of one worker to that of the next.
const PERIOD: Duration = Duration::from_secs(4);

#[derive(Debug)]
struct Plan {
    kind: QueueType,
    /// Without it, each worker ends before the next begins.
    is_single_active: bool,
    keys: usize,
    prefetch: u16,
    call: Duration,
    stops: u32,
    /// Whether the queue of the results is full until the last stop.
    is_full: bool,
}

pub(super) async fn play(stage: Stage) {
    let journal = &stage.journal;
    let mut random = Random::of(journal.seed, "deploys", 0);
    let plan = &Plan {
        kind: random.pick(&[QueueType::Classic, QueueType::Quorum, QueueType::Quorum]),
        is_single_active: random.chance(750),
        keys: random.pick(&[1, 5, 40]),
        prefetch: random.pick(&[1, 20, 100, 500]),
        call: Duration::from_millis(random.pick(&[20, 500, 1500])),
        stops: random.pick(&[1, 4, 10, 30]),
        is_full: random.chance(500),
    };
    journal.note(format_args!("{plan:?}"));

    let reader = stage.client(plan.topology()).await;
    stage.fill("orders", ORDERS);
    let mut packed = Vec::new();
    let read = async {
        sleep(PERIOD * if plan.is_full { plan.stops + 2 } else { 0 }).await;
        let mut parcels = reader.consume(Consume::new("parcels")).await.unwrap();
        while let Some(parcel) = parcels.next().await {
            packed.push(number(parcel.body()));
            parcel.ack();
        }
    };
    let work = async {
        deploy(&stage, plan, &mut random).await;
        stage.until_empty("parcels").await;
    };
    tokio::select! {
        biased;
        () = work => {}
        () = read => unreachable!(),
    }
    reader.close().await.unwrap();

    // Before 4.3 each stop counts, so no client can keep the messages from their limit.
    let has_many_stops = u64::from(plan.stops) > DELIVERY_LIMIT;
    let mut kept = BTreeSet::from_iter(packed.iter().copied());
    if has_many_stops && stage.version == Version::V4_0 {
        kept.extend(stage.ready("orders.dead"));
    }
    if kept.len() < ORDERS {
        journal.fault(format_args!("only {} orders: {plan:?}", kept.len()));
    }
    if has_many_stops {
        journal.saw(MANY_STOPS);
    }
    if plan.keeps_order(stage.version) {
        check_order(&stage, plan, &packed);
    }
}

impl Plan {
    /// Whether the stops leave the counts low enough for that.
    fn keeps_order(&self, version: Version) -> bool {
        match (self.kind, self.is_single_active, version) {
            (QueueType::Quorum, true, _) => u64::from(self.stops) <= DELIVERY_LIMIT / 2,
            // With a higher count, the next worker looks for a message that crashes the process.
            (QueueType::Quorum, false, Version::V4_0) => self.stops <= 5,
            _ => true,
        }
    }

    /// Before 4.3, a message that has not begun goes back to a quorum queue only once.
    fn stops_quickly(&self, version: Version) -> bool {
        let goes_back_once = (self.kind, version) == (QueueType::Quorum, Version::V4_0);
        self.keeps_order(version) && (!goes_back_once || self.stops == 1)
    }

    fn topology(&self) -> Topology {
        let orders = durable("orders", self.kind);
        let orders = orders.when(self.is_single_active, QueueDeclare::single_active_consumer);
        let parcels = QueueDeclare::new("parcels").when(self.is_full, |queue| queue.max_length(9));
        match self.kind {
            QueueType::Quorum => Topology::new().work_queue(orders),
            _ => Topology::new().queue(orders),
        }
        .work_queue(parcels)
    }
}

/// The last worker runs until all orders are handled.
async fn deploy(stage: &Stage, plan: &Plan, random: &mut Random) {
    let last = work(stage, plan, stage.until_empty("orders"));
    if !plan.is_single_active {
        for _ in 0..plan.stops {
            work(stage, plan, sleep(random.millis(3000))).await;
        }
        return last.await;
    }

    // Each worker has a standby by its stop, which may get its own stop soon after.
    let stopped = (0..plan.stops).map(|index| {
        let life = PERIOD * 2 + Duration::from_millis(random.pick(&[0, 3000, 3900]));
        async move {
            sleep(PERIOD * index).await;
            work(stage, plan, sleep(life)).await;
        }
    });
    let last = async {
        sleep(PERIOD * plan.stops).await;
        last.await;
    };
    tokio::join!(biased; join_all(stopped), last);
}

async fn work(stage: &Stage, plan: &Plan, stop: impl Future<Output = ()>) {
    let journal = &stage.journal;
    let client = stage.client(plan.topology()).await;
    let first_call = Arc::new(AtomicU64::new(u64::MAX));
    let Plan { call, keys, .. } = *plan;
    let pack = {
        let stage = stage.clone();
        let first_call = first_call.clone();
        move |order: Arc<Delivery>| {
            first_call.fetch_min(stage.journal.now(), Relaxed);
            let id = number(order.body());
            let count = order
                .header("x-delivery-count")
                .and_then(|count| count.as_u64());
            let count = count.unwrap_or(0);
            stage
                .journal
                .note(format_args!("order {id} has failed {count} times"));
            if stage.version == Version::V4_3 && count > DELIVERY_LIMIT / 2 {
                stage
                    .journal
                    .fault(format_args!("order {id} has passed half of its limit"));
            }
            async move {
                sleep(call).await;
                let parcel = Message::new(order.body().to_vec());
                Ok::<_, HandlerError>([Publication::new("", "parcels", parcel)?])
            }
        }
    };

    let mut stopped_at = Instant::now();
    let stop = async {
        stop.await;
        stopped_at = Instant::now();
        journal.note(format_args!("a worker stops"));
        if journal
            .now()
            .checked_sub(first_call.load(Relaxed))
            .is_some_and(|ran| ran < 1000)
        {
            journal.saw(STOPPED_AT_TAKEOVER);
        }
        if client.metrics().retries > 0 {
            journal.saw(RESULTS_WAIT);
        }
    };
    let worker = client.worker("orders").prefetch(plan.prefetch);
    let worker = worker.ordered_by(move |order| number(order.body()) % keys);
    worker.run_with_results(pack, stop).await.unwrap();

    let took = stopped_at.elapsed();
    if took > call + Duration::from_secs(1) && plan.stops_quickly(stage.version) {
        journal.fault(format_args!("a stop takes {took:?}: {plan:?}"));
    }
    client.close().await.unwrap();
}

/// Duplicates do not count.
fn check_order(stage: &Stage, plan: &Plan, packed: &[usize]) {
    let mut seen = BTreeSet::new();
    let mut newest = vec![0; plan.keys];
    for &order in packed.iter().filter(|order| seen.insert(**order)) {
        let newest = &mut newest[order % plan.keys];
        if order < *newest {
            let fault = format_args!("order {order} comes after {newest}: {plan:?}");
            return stage.journal.fault(fault);
        }
        *newest = order;
    }
}
