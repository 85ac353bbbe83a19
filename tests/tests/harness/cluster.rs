//! What a test can do to a cluster has its effect.

use std::time::{Duration, Instant};

use amqp_client::{Connection, QueueDeclare, QueueType};
use amqp_tests::{Cluster, Version};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

const STOPPED_REPLICAS: &str = "[Queue] = rabbit_amqqueue:list_by_type(rabbit_stream_queue), \
    #{name := Id} = amqqueue:get_type_state(Queue), \
    {ok, Members} = rabbit_stream_coordinator:members(Id), \
    [Node || {Node, {undefined, _}} <- maps:to_list(Members)]";

#[tokio::test]
async fn v3_10() {
    leaders_move_and_nodes_leave(Version::V3_10).await;
}

#[tokio::test]
async fn v4_0() {
    leaders_move_and_nodes_leave(Version::V4_0).await;
}

#[tokio::test]
async fn v4_3() {
    leaders_move_and_nodes_leave(Version::V4_3).await;
}

async fn leaders_move_and_nodes_leave(version: Version) {
    let began = Instant::now();
    let cluster = Cluster::start(version).await;
    println!("{version}: started in {:.1?}", began.elapsed());
    let connection = Connection::open(cluster.node(2).uri()).await.unwrap();
    let channel = connection.open_channel().await.unwrap();
    for (name, kind) in [("quorum", QueueType::Quorum), ("stream", QueueType::Stream)] {
        let declare = QueueDeclare::new(name).durable().queue_type(kind);
        channel.queue_declare(declare).await.unwrap();
        assert_eq!(cluster.leader(2, "/", name).await, 2);
        if (version, name) == (Version::V3_10, "stream") {
            continue;
        }
        for to in [0, 1, 2] {
            cluster.move_leader("/", name, to).await;
            assert_eq!(cluster.leader(to, "/", name).await, to);
        }
    }

    let elections = async {
        // The replicas of a stream start after its declaration.
        while cluster.node(0).eval(STOPPED_REPLICAS).await != "[]" {}
        cluster.cut_off(2).await;
        for name in ["quorum", "stream"] {
            while cluster.leader(0, "/", name).await == 2 {
                sleep(Duration::from_millis(100)).await;
            }
        }
    };
    let elected = timeout(Duration::from_secs(60), elections).await;
    assert!(
        elected.is_ok(),
        "{}{}",
        cluster.node(0).log(),
        cluster.node(1).log()
    );
    assert_eq!(cluster.node(2).eval("nodes()").await, "[]");
    cluster.heal(2).await;
    if version != Version::V4_3 {
        cluster.node(2).restart().await;
    }
    cluster.until_whole().await;

    cluster.drain(1).await;
    assert!(TcpStream::connect(cluster.addresses()[1]).await.is_err());
    cluster.revive(1).await;
    Connection::open(cluster.node(1).uri()).await.unwrap();
    println!("{version}: done after {:.1?}", began.elapsed());
}
