//! Results on a topic exchange, whose subscribers are missing or full. The simulation of events has
//! the number of copies, and the order across stops.

use amqp_client::QueueType::{Classic, Quorum};
use amqp_client::prelude::*;
use amqp_tests::Log;
use tokio::time::sleep;
use tracing::Level;

use super::batches::simulated::{SECOND, Simulated};
use super::results::{Results, rejecting, serve};
use crate::fixtures::queue::sorted;

const BEGINS: &str = "the broker refuses the result";
const ENDS: &str = "no longer waits with the result";

/// The exchange `shop`. `open` gets the keys `open.*`, and `full` the keys `full.*`.
async fn shop() -> Simulated {
    let stage = Simulated::new(Quorum).await;
    let classic = |name| QueueDeclare::new(name).durable().queue_type(Classic);
    let topology = Topology::new()
        .exchange(ExchangeDeclare::new("shop", ExchangeKind::Topic).durable())
        .queue(classic("open"))
        .queue(rejecting(classic("full")))
        .binding(Binding::queue("open").to("shop").key("open.*"))
        .binding(Binding::queue("full").to("shop").key("full.*"));
    stage.client.declare(topology).await.unwrap();
    assert!(stage.broker.queue("full").put("99"));
    stage
}

fn event(key: &str, number: u32) -> Results {
    let message = Message::new(number.to_string());
    Ok(vec![Publication::new("shop", key, message)?])
}

async fn bind(stage: &Simulated, queue: &str, key: &str) {
    let binding = Binding::queue(queue).to("shop").key(key);
    let topology = Topology::new().binding(binding);
    stage.client.declare(topology).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_gap_is_waited_out_with_two_lines_in_the_log() {
    let log = Log::of_this_thread(Level::INFO);
    let stage = shop().await;
    stage.fill(0..50);
    let results_of = |number| Ok([event("open.a", number)?, event("late", number)?].concat());
    let (running, calls) = serve(stage.worker(), results_of).await;
    sleep(3 * SECOND).await;
    let health = stage.client.health().to_string();
    assert!(health.contains("'shop' with the key 'late'"), "{health}");

    bind(&stage, "work.dead", "late").await;
    sleep(3 * SECOND).await;
    assert_eq!(stage.client.health().not_ready(), []);
    sleep(12 * SECOND).await;
    for numbers in [calls.all(), stage.ready("open"), stage.ready("work.dead")] {
        assert_eq!(sorted(numbers), Vec::from_iter(0..50));
    }
    let counts = [BEGINS, ENDS, "not confirmed"].map(|text| log.count(text));
    assert_eq!(counts, [1, 1, 0], "{}", log.text());
    let published = stage.client.metrics().published;
    assert_eq!((published.confirmed, published.unroutable), (100, 0));
    running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn tenants_without_a_queue_cost_the_others_half_a_minute_in_ten() {
    let stage = shop().await;
    let results_of = |number: u32| match number % 1000 {
        tenant @ ..100 => event(&format!("gone.{tenant}"), number),
        tenant => event(&format!("open.{tenant}"), number),
    };
    let (running, _) = serve(stage.worker(), results_of).await;

    // The second and the third thousand come in the same ten minutes, and the last one later.
    for (thousand, (wait, idle)) in (0..).zip([(31, 0), (1, 560), (1, 40), (31, 0)]) {
        stage.fill(thousand * 1000..(thousand + 1) * 1000);
        let before = stage.broker.queue("open").ready();
        sleep((wait - 1) * SECOND * 9 / 10).await;
        assert!(wait == 1 || stage.broker.queue("open").ready() == before);
        sleep((wait + 9) * SECOND / 10).await;
        assert_eq!(stage.broker.queue("open").ready(), before + 900);
        sleep(idle * SECOND).await;
    }
    let metrics = stage.client.metrics();
    assert_eq!((metrics.parked, metrics.published.unroutable), (400, 400));
    running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn tenants_with_a_full_queue_hold_up_others_only_once_the_prefetch_is_full() {
    // A concurrency of 1 stands for an order.
    for (concurrency, prefetch, sent) in [(10, 50, 441), (10, 0, 81), (1, 50, 0)] {
        let stage = shop().await;
        stage.fill(0..1000);
        let results_of = |number| match number % 10 {
            0 => event(&format!("full.{number}"), number),
            _ => event("open.a", number),
        };
        let worker = stage.worker().concurrency(concurrency).prefetch(prefetch);
        let (running, _) = serve(worker, results_of).await;
        sleep(20 * SECOND).await;
        assert_eq!(stage.broker.queue("open").ready(), sent);
        if prefetch > concurrency && sent > 0 {
            let health = stage.client.health();
            assert_eq!(health.not_ready().len(), 9, "{health}");
            assert!(health.to_string().contains("42 more keys"), "{health}");
        }
        running.stop().await;
        assert_eq!(stage.broker.queue("work").ready(), 1000 - sent);
    }
}

#[tokio::test(start_paused = true)]
async fn neither_a_full_subscriber_nor_a_stop_floods_the_others() {
    let log = Log::of_this_thread(Level::INFO);
    let stage = shop().await;
    bind(&stage, "open", "full.*").await;
    let worker = stage.worker().prefetch(200);
    let (running, calls) = serve(worker, |number| event("full.a", number)).await;
    stage.fill(0..1);
    sleep(SECOND).await;
    stage.fill(1..200);

    sleep(55 * SECOND).await;
    let health = stage.client.health().to_string();
    assert!(health.contains("the queue 'full' is full"), "{health}");
    running.stop().await;
    assert_eq!((calls.all().len(), stage.ready("open")), (200, vec![0]));
    assert_eq!(stage.broker.queue("work").ready(), 200);
    assert_eq!([BEGINS, "WARN"].map(|text| log.count(text)), [1, 1]);
}

#[tokio::test(start_paused = true)]
async fn health_says_that_a_worker_waits_for_its_own_queue() {
    for (exchange, key) in [("", "full"), ("shop", "full.a")] {
        let stage = shop().await;
        let result = Publication::new(exchange, key, Message::new("1")).unwrap();
        let worker = stage.client.worker("full").prefetch(1);
        // Two results for one message fill the queue.
        let (running, _) = serve(worker, move |_| Ok(vec![result.clone(); 2])).await;
        sleep(10 * SECOND).await;
        let health = stage.client.health().to_string();
        assert!(health.contains("waits for its own queue"), "{health}");
        running.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_repeats_for_many_keys_share_one_rate() {
    let stage = shop().await;
    // A limit in bytes allows no question for the length.
    let small = QueueDeclare::new("small").durable().queue_type(Classic);
    let small = small
        .max_length_bytes(0)
        .overflow(QueueOverflow::RejectPublish);
    stage
        .client
        .declare(Topology::new().queue(small))
        .await
        .unwrap();
    bind(&stage, "small", "open.*").await;
    stage.fill(0..200);
    let results_of = |number| event(&format!("open.{number}"), number);
    let (running, _) = serve(stage.worker().prefetch(200), results_of).await;

    sleep(300 * SECOND).await;
    let before = stage.broker.queue("open").ready();
    sleep(300 * SECOND).await;
    // Ten keys have a repeat every 5 seconds each.
    let copies = stage.broker.queue("open").ready() - before;
    assert!((450..750).contains(&copies), "{copies}");
    running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn on_a_headers_exchange_a_full_tenant_holds_up_no_other() {
    let stage = shop().await;
    let tenant = |name| Binding::queue(name).to("tenants").argument("tenant", name);
    let tenants = ExchangeDeclare::new("tenants", ExchangeKind::Headers);
    let topology = Topology::new().exchange(tenants).binding(tenant("open"));
    stage
        .client
        .declare(topology.binding(tenant("full")))
        .await
        .unwrap();
    let results_of = |number: u32| {
        let name = if number < 5 { "full" } else { "open" };
        let message = Message::new(number.to_string()).header("tenant", name);
        Ok(vec![Publication::new("tenants", "", message)?])
    };
    let (running, _) = serve(stage.worker(), results_of).await;
    stage.fill(0..5);
    sleep(30 * SECOND).await;

    stage.fill(5..105);
    sleep(SECOND).await;
    assert_eq!(stage.broker.queue("open").ready(), 100);
    running.stop().await;
}
