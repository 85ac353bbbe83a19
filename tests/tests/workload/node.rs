//! The RabbitMQ nodes of a run. They are not shared, because their processes crash.

use amqp_tests::{Broker, Cluster, Version};

/// A crashing process first logs its state. With large bodies in it, that takes so long that the
/// crash looks like a hang.
const SKIP_LARGE_REPORTS: &str = "logger:add_primary_filter(large, {fun(Event, _) -> \
    case erlang:external_size(Event) > 10000 of true -> stop; false -> ignore end end, []})";

pub(crate) async fn start(version: Version) -> Broker {
    let broker = Broker::start(version).await;
    broker.eval(SKIP_LARGE_REPORTS).await;
    broker
}

pub(crate) async fn start_cluster(version: Version) -> Cluster {
    let cluster = Cluster::start(version).await;
    for node in cluster.nodes() {
        node.eval(SKIP_LARGE_REPORTS).await;
    }
    cluster
}

pub(crate) async fn start_again(node: &Broker) {
    node.start_again().await;
    node.eval(SKIP_LARGE_REPORTS).await;
}
