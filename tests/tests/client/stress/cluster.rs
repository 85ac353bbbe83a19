//! A queue of a cluster loses members, its node or a consumer. The random workload has the other
//! outages.
//!
//! `AMQP_CLUSTER_OUTAGE_SECONDS` (default 10) says for how long a queue has no majority. RabbitMQ
//! needs 65 seconds to answer with an error.

use std::sync::Arc;
use std::time::{Duration, Instant};

use amqp_client::client::{Delivery, FailureReason, Item, NotSentReason};
use amqp_client::{
    Binding, ConfirmChannel, Connection, Consume, Outcome, QueueDeclare, QueueType, StreamOffset,
    Topology,
};
use amqp_test_support::live::confirm_channel;
use amqp_test_support::wait;
use amqp_tests::proxy::Ending;
use amqp_tests::{Broker, Cluster, Proxy, Version};
use tokio::sync::watch;

use crate::fixtures::environment::number;
use crate::fixtures::queue::{Queue, ack};
use crate::support::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_queue_is_down_v4_0() {
    one_queue_is_down(Version::V4_0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_queue_is_down_v4_3() {
    one_queue_is_down(Version::V4_3).await;
}

/// The cases share a cluster, because it takes long to start.
async fn one_queue_is_down(version: Version) {
    let cluster = Cluster::start(version).await;
    one_queue_loses_its_majority(&cluster).await;
    a_classic_queue_loses_its_node(&cluster).await;
}

fn quorum(name: &'static str) -> QueueDeclare {
    QueueDeclare::new(name)
        .durable()
        .queue_type(QueueType::Quorum)
}

/// Stops two members of one queue. The nodes run on, so the metadata store keeps its own majority.
async fn one_queue_loses_its_majority(cluster: &Cluster) {
    let nodes = cluster.nodes();
    let proxy = Proxy::start(nodes[0].address()).await;
    let client = connect(options(proxy.address())).await;
    let topology = Topology::new().queue(quorum("sick")).queue(quorum("well"));
    client.declare(topology).await.unwrap();
    let (mut sick, mut well) = (
        consume(&client, "sick").await,
        consume(&client, "well").await,
    );
    let members = async |verb: &str| {
        let call = format!("ok = ra:{verb}_server(quorum_queues, {{'%2F_sick', node()}})");
        tokio::join!(nodes[1].eval(&call), nodes[2].eval(&call));
    };
    members("stop").await;
    // A running consumer only waits. The error comes when it starts again.
    proxy.cut_all(Ending::Reset);
    let mut state = client.state();
    soon("the loss", state.wait_for(|it| !it.is_ready()))
        .await
        .unwrap();
    let (publisher, began) = (client.publisher(), Instant::now());
    let outage = Duration::from_secs(number("AMQP_CLUSTER_OUTAGE_SECONDS", 10));
    let (mut handled, mut slowest) = (0_u32, Duration::ZERO);
    while began.elapsed() < outage {
        let sent = Instant::now();
        publisher.publish("", "well", message("tea")).await.unwrap();
        next(&mut well).await.ack();
        (handled, slowest) = (handled + 1, slowest.max(sent.elapsed()));
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let (health, reconnects) = (client.health(), client.metrics().reconnects);
    println!("{handled} messages, the slowest in {slowest:.1?}; {reconnects} reconnects; {health}");
    assert!(!health.is_ready() && reconnects <= 2, "{health}");
    members("restart").await;
    publisher
        .publish("", "sick", message("milk"))
        .await
        .unwrap();
    assert_eq!(
        soon("the sick queue", sick.next()).await.unwrap().body(),
        b"milk"
    );
    until("health", || client.health().is_ready()).await;
}

/// The queue `near` gets all messages, and `far`, whose node stops, only those with the key `both`.
async fn a_classic_queue_loses_its_node(cluster: &Cluster) {
    let [first, home, _] = cluster.nodes();
    let classic = |name| {
        QueueDeclare::new(name)
            .durable()
            .queue_type(QueueType::Classic)
    };
    let owner = confirming(cluster, 1).await;
    owner.queue_declare(classic("far")).await.unwrap();
    let proxy = Proxy::start(first.address()).await;
    let client = connect(options(proxy.address())).await;
    let topology = Topology::new()
        .queue(classic("near"))
        .queue(classic("far"))
        .binding(Binding::queue("near").to("amq.topic").key("#"))
        .binding(Binding::queue("far").to("amq.topic").key("both"));
    client.declare(topology).await.unwrap();

    home.stop().await;
    reconnected(&client, || proxy.cut_all(Ending::Reset)).await;
    let hasty = client.publisher().deadline(Duration::from_secs(3));
    let failed = hasty.publish("amq.topic", "both", message("failed")).await;
    let reason = failed.unwrap_err().reason;
    assert!(
        matches!(reason, FailureReason::NotSent(NotSentReason::NotRestored)),
        "{reason:?}"
    );

    let publisher = client.publisher().deadline(Duration::from_secs(180));
    let held = publisher.publish("amq.topic", "both", message("held"));
    let outage = async {
        let other = publisher.publish("amq.topic", "other", message("other"));
        soon("another route", other).await.unwrap();
        home.start_again().await;
    };
    let (held, ()) = tokio::join!(held, outage);
    held.unwrap();

    let mut near = consume(&client, "near").await;
    assert_eq!(next(&mut near).await.body(), b"other");
    assert_eq!(next(&mut near).await.body(), b"held");
    let mut far = consume(&client, "far").await;
    assert_eq!(next(&mut far).await.body(), b"held");
    until("health", || client.health().is_ready()).await;
}

#[tokio::test]
async fn a_stream_continues_when_another_node_loses_its_replica_on_v4_3() {
    let cluster = Cluster::start(Version::V4_3).await;
    let [first, second, _] = cluster.nodes();
    let queue = Queue::on(first.clone(), QueueType::Stream, |it| it).await;
    let client = queue.client().await;
    let mut subscription = client.consume(queue.consume()).await.unwrap();
    queue.fill(0..100).await;
    ack(&mut subscription, 100).await;
    let delete = format!(
        "ok = rabbit_stream_queue:delete_replica(<<\"/\">>, <<\"{}\">>, node())",
        queue.name
    );
    second.eval(&delete).await;
    let item = soon("the cancel", subscription.next_item()).await;
    assert!(matches!(item, Some(Item::Interrupted(_))), "{item:?}");
    queue.fill(100..101).await;
    assert_eq!(ack(&mut subscription, 1).await, [100]);
}

/// When the old leader restarts as a replica, `rabbit_stream_queue` keeps what a consumer has read
/// ahead. That can include messages which the new leader has replaced.
#[tokio::test]
async fn a_stream_delivers_discarded_messages_after_a_partition_on_v4_3() {
    let cluster = Cluster::start(Version::V4_3).await;
    // The first stream makes this node the leader of the coordinator.
    let majority = confirming(&cluster, 0).await;
    majority.queue_declare(stream("first")).await.unwrap();
    for (reads_ahead, expected) in [(true, "discarded"), (false, "confirmed")] {
        let setting = format!("application:set_env(rabbit, stream_read_ahead, {reads_ahead})");
        let victim = cluster.node(2);
        victim.eval(&setting).await;
        let minority = confirming(&cluster, 2).await;
        minority.queue_declare(stream(expected)).await.unwrap();
        let publish = async |channel: &ConfirmChannel, body| {
            channel.publish("", expected, message(body)).await
        };
        let before = publish(&minority, "before").await.unwrap();
        assert_eq!(before.await, Outcome::Acked);

        cluster.cut_off(2).await;
        let confirmed = publish(&majority, "confirmed").await.unwrap();
        assert_eq!(confirmed.await, Outcome::Acked);
        drop(publish(&minority, "discarded").await.unwrap());
        // The consumer must start before the restart, which this delays.
        victim.eval("sys:suspend(osiris_server_sup)").await;
        cluster.heal(2).await;
        let consume = Consume::new(expected).stream_offset(StreamOffset::First);
        let mut consumer = minority.consume(consume).await.unwrap();
        let mut next = async || soon("a delivery", consumer.next()).await.unwrap().unwrap();
        assert_eq!(next().await.body(), b"before");

        victim.eval("sys:resume(osiris_server_sup)").await;
        assert_eq!(next().await.body(), expected.as_bytes());
    }
}

fn stream(name: &str) -> QueueDeclare {
    QueueDeclare::new(name)
        .durable()
        .queue_type(QueueType::Stream)
}

async fn confirming(cluster: &Cluster, node: usize) -> ConfirmChannel {
    let uri = format!("amqp://{}", cluster.node(node).address());
    confirm_channel(&Connection::open(uri.as_str()).await.unwrap()).await
}

/// `rabbit_fifo` gives up only the active consumers of a lost node. A new leader looks at all.
#[tokio::test]
async fn a_cancelled_consumer_of_a_lost_node_keeps_its_messages_on_v4_0() {
    let cluster = Cluster::start(Version::V4_0).await;
    let client = connect(options(cluster.node(0).address())).await;
    client
        .declare(Topology::new().queue(quorum("q")))
        .await
        .unwrap();
    client
        .publisher()
        .publish("", "q", message("held"))
        .await
        .unwrap();
    let uri = format!("amqp://{}", cluster.node(1).address());
    let connection = Connection::open(uri.as_str()).await.unwrap();
    let channel = connection.open_channel().await.unwrap();
    let mut consumer = channel.consume(Consume::new("q")).await.unwrap();
    let _held = soon("a delivery", consumer.next()).await.unwrap().unwrap();
    consumer.cancel().await.unwrap();

    cluster.node(1).sync().await;
    cluster.node(1).kill().await;
    cluster.node(1).start_again().await;
    cluster.until_whole().await;
    client
        .publisher()
        .publish("", "q", message("later"))
        .await
        .unwrap();
    let mut subscription = consume(&client, "q").await;
    let later = next(&mut subscription).await;
    assert_eq!(later.body(), b"later");

    cluster.move_leader("/", "q", 2).await;
    assert_eq!(next(&mut subscription).await.body(), b"held");
}

/// `rabbit_fifo_dlx_worker` does not notice that its target is back. It waits for its own timer.
#[tokio::test]
async fn a_retry_outlasts_the_outage_of_a_classic_queue_on_v4_0() {
    let cluster = Cluster::start(Version::V4_0).await;
    let [home, other, _] = cluster.nodes();
    for node in cluster.nodes() {
        node.repeat_dead_letters_after(Duration::from_millis(500))
            .await;
    }
    let owner = connect(options(home.address())).await;
    let topology = Topology::new().queue(QueueDeclare::new("q").durable());
    owner.declare(topology).await.unwrap();
    let client = connect(options(other.address())).await;
    let publisher = client.publisher();
    publisher.publish("", "q", message("tea")).await.unwrap();

    let (attempt, fail) = (watch::Sender::new(0), watch::Sender::new(false));
    let (mut attempts, may_fail) = (attempt.subscribe(), fail.subscribe());
    let handle = move |delivery: Arc<Delivery>| {
        attempt.send_replace(delivery.attempt());
        let mut may_fail = may_fail.clone();
        async move {
            may_fail.wait_for(|may| *may).await.unwrap();
            Err::<(), _>("no")
        }
    };
    let outage = async {
        let forwarders =
            "[Pid || {_, Pid, _, _} <- supervisor:which_children(rabbit_fifo_dlx_sup)]";
        let each_forwarder = async |call| {
            other
                .eval(&format!("[{call} || Pid <- {forwarders}]"))
                .await
        };
        wait::until("the retry queue", async || {
            each_forwarder("sys:suspend(Pid)").await == "[ok]"
        })
        .await;
        fail.send_replace(true);
        let due = "{ok, #{machine := Machine}, _} = ra:member_overview({'%2F_q.retry.101', node()}), \
                   maps:get(num_discard_checked_out, Machine)";
        wait::until("the retry", async || other.eval(due).await == "1").await;
        home.stop().await;
        each_forwarder("sys:resume(Pid)").await;
        home.start_again().await;
        let retry = attempts.wait_for(|attempt| *attempt == 2);
        soon("the second attempt", retry).await.unwrap();
    };
    let worker = client.worker("q").retries(1, Duration::from_millis(10));
    worker.run(handle, outage).await.unwrap();
    assert_eq!(*attempts.borrow(), 2);
}

/// `rabbit_quorum_queue:start_cluster` first stores the queue, and then starts its members. If that
/// fails in a partition, it deletes the queue only on its own side.
#[tokio::test]
async fn a_partition_leaves_a_new_quorum_queue_without_members_on_v4_0() {
    let cluster = Cluster::start(Version::V4_0).await;
    let [first, second, third] = cluster.nodes();
    let on_others = async |call| tokio::join!(second.eval(call), third.eval(call));
    // The requests to start a member get lost, as they do when the partition begins just then.
    on_others(
        "persistent_term:put(starter, whereis(ra_server_sup_sup)), unregister(ra_server_sup_sup), \
         register(ra_server_sup_sup, spawn(timer, sleep, [infinity]))",
    )
    .await;
    let uri = format!("amqp://{}", first.address());
    let connection = Connection::open(uri.as_str()).await.unwrap();
    let channel = connection.open_channel().await.unwrap();
    let partition = async {
        let is_stored = async || second.eval("rabbit_amqqueue:count()").await == "1";
        wait::until("the queue", is_stored).await;
        cluster.cut_off(0).await;
    };
    let (declared, ()) = tokio::join!(channel.queue_declare(quorum("q")), partition);
    declared.unwrap_err();
    on_others(
        "unregister(ra_server_sup_sup), register(ra_server_sup_sup, persistent_term:get(starter))",
    )
    .await;
    first.restart().await;
    cluster.until_whole().await;

    assert_confirms_nothing_until_deleted(first).await;
}

/// `ra:start_cluster` first starts the members, and then calls an election. A member with an empty
/// log never calls one itself.
#[tokio::test]
async fn a_crash_leaves_a_new_quorum_queue_without_a_leader_on_v4_3() {
    let cluster = Cluster::start(Version::V4_3).await;
    let [first, _, third] = cluster.nodes();
    let has_member = async |node: &Broker| node.eval("is_pid(whereis('%2F_q'))").await == "true";
    // This delays the last member, and so the election, until the crash.
    third.eval("sys:suspend(ra_server_sup_sup)").await;
    let channel = confirming(&cluster, 0).await;
    let crash = async {
        wait::until("the first member", async || has_member(first).await).await;
        first.sync().await;
        first.kill().await;
    };
    let (declared, ()) = tokio::join!(channel.queue_declare(quorum("q")), crash);
    declared.unwrap_err();
    third.eval("sys:resume(ra_server_sup_sup)").await;
    first.start_again().await;
    cluster.until_whole().await;
    for node in cluster.nodes() {
        wait::until("each member", async || has_member(node).await).await;
    }

    assert_confirms_nothing_until_deleted(first).await;
}

async fn assert_confirms_nothing_until_deleted(node: &Broker) {
    let client = connect(options(node.address())).await;
    client
        .declare(Topology::new().queue(quorum("q")))
        .await
        .unwrap();
    let publisher = client.publisher().deadline(Duration::from_secs(10));
    let failure = publisher
        .publish("", "q", message("tea"))
        .await
        .unwrap_err();
    assert!(
        matches!(failure.reason, FailureReason::Unknown(_)),
        "{failure}"
    );

    node.ctl(&["delete_queue", "q"]).await;
    let publisher = client.publisher();
    let is_repaired = async || publisher.publish("", "q", message("tea")).await.is_ok();
    wait::until("the new queue", is_repaired).await;
}
