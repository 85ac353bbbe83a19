//! A cluster of three nodes with quorum queues under [load](crate::load). Again and again the node to which the client is connected is
//! killed, each time when all three are in sync.
//!
//! `AMQP_CLUSTER_KILLS` (default 2) says how often. In the end one queue loses its majority, for
//! `AMQP_CLUSTER_OUTAGE_SECONDS` (default 10). RabbitMQ needs 65 seconds to answer with an error.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use amqp_client::client::{Client, ClientOptions, Item};
use amqp_client::codec::basic;
use amqp_client::{ConnectOptions, QueueDeclare, QueueType, Topology};
use amqp_tests::proxy::Ending;
use amqp_tests::{Broker, Cluster, Proxy, RawClient, Version};

use crate::consuming::queue::{Queue, ack};
use crate::load::{Load, number};
use crate::support::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn v4_0() {
    run(Version::V4_0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn v4_3() {
    run(Version::V4_3).await;
}

fn quorum(name: &'static str) -> QueueDeclare {
    QueueDeclare::new(name)
        .durable()
        .queue_type(QueueType::Quorum)
}

async fn run(version: Version) {
    let nodes = Cluster::start(version).await.nodes().clone();
    let first = nodes[0].clone();
    let options = nodes.iter().fold(ConnectOptions::new(), |options, node| {
        let address = node.address();
        options.address(address.ip().to_string(), address.port())
    });
    let client = connect(ClientOptions::new(options)).await;
    client
        .declare(Topology::new().queue(quorum("probed")))
        .await
        .unwrap();
    let load = Load::start(&client, quorum).await;
    let mut longer = Vec::new();
    for _ in 0..number("AMQP_CLUSTER_KILLS", 2) {
        in_sync(&nodes).await;
        let lost = node_of_client(&nodes).await;
        let began = Instant::now();
        lost.kill().await;
        let others = nodes.iter().filter(|node| node.is_running());
        let probes = others.map(|node| (node, tokio::spawn(probe(node.address()))));
        let probes: Vec<_> = probes.collect();
        let published = republish(&client).await - began;
        let next = node_of_client(&nodes).await;
        for (node, probe) in probes {
            let probed = soon("the probe", probe).await.unwrap() - began;
            if node.address() == next.address() {
                println!(
                    "{version}: first confirm after {published:.1?}, of the probe after {probed:.1?}"
                );
                longer.push(published.saturating_sub(probed));
            }
        }
        lost.start_again().await;
    }
    in_sync(&nodes).await;
    load.end(&first).await;
    one_queue_loses_its_majority(&nodes).await;
    // One kill may take longer: unlike the probe, the client also waits for the queues of its consumers.
    longer.sort_unstable();
    let median = longer[(longer.len() - 1) / 2];
    assert!(
        median <= Duration::from_secs(1),
        "longer than the probe: {longer:.1?}"
    );
}

/// Stops two members of one queue. The nodes run on, so the metadata store keeps its own majority.
async fn one_queue_loses_its_majority(nodes: &[Broker; 3]) {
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

/// Waits until each node has all messages that the leader of each queue has now.
async fn in_sync(nodes: &[Broker]) {
    let is_in_sync = "Nodes = rabbit_nodes:list_running(), \
         Last = fun(Key, {Name, Node}) -> maps:get(Key, ra:key_metrics({Name, Node})) end, \
         Leaders = [amqqueue:get_pid(Queue) || Queue <- rabbit_amqqueue:list()], \
         Indices = [{Name, Last(last_index, {Name, Node})} || {Name, Node} <- Leaders], \
         timer:sleep(200), \
         length(Nodes) =:= 3 andalso \
             lists:all(fun({Name, Index}) -> \
                 lists:all(fun(Node) -> Last(last_applied, {Name, Node}) >= Index end, Nodes) \
             end, Indices)";
    soon("the nodes to be in sync", async {
        while nodes[0].try_eval(is_in_sync).await.ok().as_deref() != Some("true") {}
    })
    .await;
}

async fn node_of_client(nodes: &[Broker]) -> &Broker {
    soon("the client's connection", async {
        loop {
            for node in nodes.iter().filter(|node| node.is_running()) {
                if node.eval("rabbit_networking:local_connections()").await != "[]" {
                    return node;
                }
            }
        }
    })
    .await
}

/// The time at which the client's first publish after the loss of its connection was confirmed.
async fn republish(client: &Client) -> Instant {
    let mut state = client.state();
    let lost = state.wait_for(|state| !state.is_ready());
    soon("the loss", async { drop(lost.await.unwrap()) }).await;
    let publisher = client.publisher();
    let publish = publisher.publish("", "probed", message("tea"));
    soon("a publish", publish).await.unwrap();
    Instant::now()
}

/// The time at which the same publish was confirmed on a connection in raw frames to this node.
async fn probe(node: SocketAddr) -> Instant {
    let mut client = RawClient::open(node, "/").await;
    client.open_confirm_channel(1).await;
    client.publish(1, "", "probed", b"tea").await;
    client.expect::<basic::Ack>(1).await;
    let confirmed = Instant::now();
    client.close().await;
    confirmed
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
