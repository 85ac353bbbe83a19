//! What an operator's policies and defaults do to the queues of workers and servers.

use std::future::{pending, ready};
use std::sync::Arc;
use std::time::Duration;

use amqp_client::QueueType::Quorum;
use amqp_client::prelude::*;
use amqp_test_support::wait;
use amqp_tests::rabbitmq::Vhost;
use amqp_tests::{Broker, Version};
use serde_json::json;
use tokio::sync::broadcast::Receiver;
use tokio::time::sleep;

use super::unavailable_queues::{SECOND, client_of, create, fill, start, typed, with_work};
use crate::fixtures::queue::{Running, Seen};
use crate::support::*;

const HOUR: Duration = Duration::from_secs(3600);

on_each_version!(v4_3 V4_3: a_new_default_queue_type_stops_no_restore);

struct Site {
    node: Broker,
    vhost: Vhost,
    client: Client,
    events: Receiver<ClientEvent>,
}

impl Site {
    async fn new(version: Version) -> Self {
        let node = Broker::shared(version).await;
        let vhost = node.vhost("policies").await;
        let options = quick(vhost.uri.as_str().try_into().unwrap());
        Site {
            node,
            vhost,
            events: options.events(),
            client: connect(options).await,
        }
    }

    /// Starts a worker that fails for each message.
    async fn worker(&self, name: &str, delays: &[Duration]) -> (Running, Seen<()>) {
        let queue = Topology::new().queue(typed(name, QueueType::Classic));
        self.client.declare(queue).await.unwrap();
        let seen = Seen::default();
        let noted = seen.clone();
        let handle = move |job: Arc<Delivery>| {
            noted.push(());
            ready(Err::<(), _>(match job.body() {
                b"park" => HandlerError::permanent("no such item"),
                _ => HandlerError::from("no price"),
            }))
        };
        let worker = self.client.worker(name).retry_delays(delays);
        let running = Running::spawn(|stop| worker.run(handle, stop));
        (running.await, seen)
    }

    /// Publishes one message that is to be retried, and one that is to be parked.
    async fn fail_twice(&self, name: &str) {
        for job in [message("retry"), message("park")] {
            let publisher = self.client.publisher();
            publisher.publish("", name, job).await.unwrap();
        }
    }

    /// `None` is for a missing queue. Unlike a declaration, the question does not count as a use.
    async fn until_length(&self, queue: &str, length: Option<u32>) {
        let question = format!(
            r#"case rabbit_amqqueue:lookup(rabbit_misc:r(<<"{}">>, queue, <<"{queue}">>)) of
               {{ok, Q}} -> catch case amqqueue:is_quorum(Q) of
                   true -> element(2, rabbit_quorum_queue:stat(Q));
                   false -> element(2, hd(rabbit_amqqueue:info(Q, [messages]))) end;
               _ -> missing end"#,
            self.vhost.name
        );
        let question = question.replace('\n', " ");
        let expected = length.map_or("missing".to_owned(), |length| length.to_string());
        wait::until(&format!("{queue}: {expected}"), async || {
            self.node.eval(&question).await == expected
        })
        .await;
    }

    async fn until_failures(&self, name: &str, length: Option<u32>) {
        self.until_length(&format!("{name}.retry.101"), length)
            .await;
        self.until_length(&format!("{name}.parked"), length).await;
    }

    /// Gives each key the value 500.
    async fn set_policy(&self, name: &str, pattern: &str, keys: &[&str]) {
        let (vhost, pattern) = (&self.vhost.name, pattern.replace("orders", name));
        let set = format!(
            r#"ok = rabbit_policy:set(<<"{vhost}">>, <<"{name}">>, <<{pattern:?}>>, [{{list_to_binary(K), 500}} || K <- {keys:?}], 0, <<"queues">>, <<"test">>)"#
        );
        self.node.eval(&set).await;
    }

    async fn reconnect(&self) {
        let before = self.client.metrics().reconnects;
        self.node.close_connections(&self.vhost.name, "test").await;
        until("a reconnect", || self.client.metrics().reconnects > before).await;
        until("health", || self.client.health().is_ready()).await;
    }

    fn losses(&mut self) -> Vec<String> {
        let mut queues = Vec::new();
        while let Ok(event) = self.events.try_recv() {
            if let ClientEvent::MessagesLost { queue, count, .. } = event {
                assert_eq!(count, None);
                queues.push(queue.to_string());
            }
        }
        queues
    }
}

async fn a_new_default_queue_type_stops_no_restore(version: Version) {
    let mut site = Site::new(version).await;
    let _one = site.worker("one", &[HOUR]).await;
    let _two = site.worker("two", &[HOUR, 2 * HOUR]).await;
    let answer = |_| ready(Ok::<_, String>(message("3")));
    tokio::spawn(site.client.server("prices").run(answer, pending()));
    for queue in ["one.parked", "two.parked", "prices"] {
        site.until_length(queue, Some(0)).await;
    }
    let requester = site.client.requester();
    let ask = || requester.request("prices", message(""));
    assert_eq!(ask().await.unwrap().body(), b"3");
    let change = format!(
        r#"ok = rabbit_vhost:update_metadata(<<"{}">>, #{{default_queue_type => <<"quorum">>}}, <<"test">>)"#,
        site.vhost.name
    );
    site.node.eval(&change).await;
    let untyped = Topology::new().queue(QueueDeclare::new("one").durable());
    let refusal = site.client.declare(untyped).await.unwrap_err();
    assert!(format!("{refusal:#}").contains("x-queue-type"));

    site.reconnect().await;
    site.fail_twice("one").await;
    site.fail_twice("two").await;
    for queue in ["one.retry.101", "one.parked", "two.retry.101", "two.parked"] {
        site.until_length(queue, Some(1)).await;
    }
    assert_eq!(ask().await.unwrap().body(), b"3");
    assert_eq!(site.losses(), [""; 0]);
}

/// The patterns of the guide's policies for queues.
fn patterns_of_the_guide() -> [&'static str; 2] {
    let lines = include_str!("../../../../amqp-client/guide/retries.md").lines();
    let commands =
        lines.filter(|line| line.starts_with("rabbitmqctl set_policy --apply-to queues"));
    let patterns = commands.map(|command| command.split('\'').nth(1).unwrap());
    Vec::from_iter(patterns).try_into().unwrap()
}

#[tokio::test(start_paused = true)]
async fn the_patterns_of_the_guide_match_no_queue_that_the_client_adds() {
    for pattern in patterns_of_the_guide() {
        let policy = json!({"vhost": "/", "name": "orders", "pattern": pattern, "priority": 0,
                            "apply-to": "queues", "definition": {"expires": 1000}});
        let definitions = json!({"policies": [policy]}).to_string();
        let builder = amqp_broker::Broker::builder().definitions(definitions);
        let broker = Arc::new(builder.unwrap().start().await.unwrap());
        let client = client_of(&broker).await;
        let (topology, delayed) = Topology::new()
            .work_queue("orders")
            .delay_queue("orders", HOUR);
        client.declare(topology).await.unwrap();
        for delays in [&[HOUR][..], &[SECOND], &[SECOND, HOUR]] {
            let worker = client.worker("orders").retry_delays(delays);
            start(worker).await.0.stop().await;
        }
        // A worker declares these while its parked queue is down, or if it may declare no exchange.
        let rare = ["orders.retry.0", "orders.retry", "orders.retry.1"];
        assert!(rare.iter().all(|name| broker.queue(name).declare()));
        client.close().await.unwrap();

        sleep(10 * SECOND).await;
        assert!(!broker.queue("orders").exists(), "{pattern}");
        let suffixes = ["dead", "parked", "retry.101", "retry.102", "retry.121"];
        let usual = suffixes.map(|suffix| format!("orders.{suffix}"));
        for name in usual
            .iter()
            .map(String::as_str)
            .chain(rare)
            .chain([&*delayed])
        {
            assert!(broker.queue(name).exists(), "{pattern} matches {name}");
        }
    }
}

mod patterns {
    use super::*;

    on_each_version!(only_a_wide_policy_removes_failed_messages);

    async fn only_a_wide_policy_removes_failed_messages(version: Version) {
        let mut site = Site::new(version).await;
        let mut workers = Vec::new();
        for (name, pattern) in ["exact", "most"].into_iter().zip(patterns_of_the_guide()) {
            workers.push(site.worker(name, &[HOUR]).await);
            site.set_policy(name, pattern, &["message-ttl", "expires"])
                .await;
            site.fail_twice(name).await;
            let policy = format!(
                r#"rabbit_policy:name(element(2, rabbit_amqqueue:lookup(rabbit_misc:r(<<"{}">>, queue, <<"{name}">>))))"#,
                site.vhost.name
            );
            assert!(site.node.eval(&policy).await.contains(name));
        }

        // The retry comes an hour early, and the parked messages go without a trace.
        let (_running, seen) = site.worker("wide", &[HOUR]).await;
        site.set_policy("wide", "^orders", &["message-ttl"]).await;
        site.fail_twice("wide").await;
        seen.at_least(3).await;
        site.until_length("wide", Some(0)).await;
        site.until_failures("wide", Some(0)).await;
        assert_eq!(site.losses(), [""; 0]);

        site.set_policy("wide", "^orders", &["max-length"]).await;
        site.fail_twice("wide").await;
        site.until_failures("wide", Some(1)).await;
        site.set_policy("wide", "^orders", &["expires"]).await;
        site.until_failures("wide", None).await;
        site.set_policy("wide", "^orders$", &["expires"]).await;
        site.fail_twice("wide").await;
        for name in ["wide", "exact", "most"] {
            site.until_failures(name, Some(1)).await;
        }
        let mut losses = site.losses();
        losses.sort();
        assert_eq!(losses, ["wide.parked", "wide.retry.101"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_vanished_queue_for_failed_messages_is_reported_once() {
    for (queue, delays, occasion) in [
        ("work.retry.101", &[SECOND][..], "failures"),
        ("work.retry.102", &[SECOND, 2 * SECOND], "failures"),
        ("work.parked", &[], "failures"),
        ("work.retry.101", &[SECOND], "reconnect"),
        ("work.parked", &[], "reconnect"),
        ("work.parked", &[], "replay"),
        ("work.parked", &[], "worker"),
        ("work.parked", &[], "declare"),
    ] {
        let (broker, client) = with_work(Quorum).await;
        let _running = start(client.worker("work").retry_delays(delays)).await;
        for (vanishes, losses) in [(false, 0), (true, 1), (false, 1), (true, 2)] {
            assert!(!vanishes || broker.queue(queue).delete());
            let parked = typed(queue, Quorum).delivery_limit(1_000_000);
            let topology = Topology::new().queue(parked);
            match occasion {
                "failures" => fill(&broker, 0..30),
                "reconnect" => reconnected(&client, || cut(&broker)).await,
                "replay" => _ = client.replay_parked("work").await.unwrap(),
                "worker" => start(client.worker("work")).await.0.stop().await,
                _ => client.declare(topology).await.unwrap(),
            }
            sleep(10 * SECOND).await;
            assert_eq!(client.metrics().losses, losses, "{queue}, {occasion}");
            assert!(broker.queue(queue).exists() && client.health().is_ready());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_outage_a_return_or_the_programs_own_deletion_is_no_loss() {
    let (broker, client) = with_work(Quorum).await;
    let _running = start(client.worker("work").retries(0, SECOND)).await;
    let parked = broker.queue("work.parked");
    let _returns = broker.on_publish("work.parked").return_message().once();
    fill(&broker, 0..1);
    sleep(SECOND).await;
    parked.make_unavailable();
    reconnected(&client, || cut(&broker)).await;
    fill(&broker, 1..2);
    sleep(5 * SECOND).await;
    parked.make_available();
    sleep(60 * SECOND).await;
    assert_eq!(parked.ready(), 2);

    let topology = Topology::new().queue(QueueDeclare::new("work.parked"));
    client.delete(topology).await.unwrap();
    fill(&broker, 2..3);
    sleep(SECOND).await;
    assert_eq!((parked.ready(), client.metrics().losses), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn a_parked_queue_of_another_type_does_not_hold_up_the_repair_of_a_retry_queue() {
    let (broker, client) = with_work(Quorum).await;
    let _running = start(client.worker("work")).await;
    broker.queue("work.parked").delete();
    create(&broker, typed("work.parked", Quorum)).await;
    broker.queue("work.retry.101").delete();
    fill(&broker, 0..1);
    sleep(SECOND / 500).await;
    assert_eq!(broker.queue("work.retry.101").ready(), 1);
}
