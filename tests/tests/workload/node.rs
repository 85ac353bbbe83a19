//! The RabbitMQ nodes of a run. They are not shared, because their processes crash.

use std::time::Duration;

use amqp_tests::{Broker, Cluster, Version};

/// A crashing process first logs its state. With large bodies in it, that takes so long that the
/// crash looks like a hang.
const SKIP_LARGE_REPORTS: &str = "logger:add_primary_filter(large, {fun(Event, _) -> \
    case erlang:external_size(Event) > 10000 of true -> stop; false -> ignore end end, []})";
/// A retry for a classic queue that is down waits for up to twice this time, which must not look
/// like a hang. A time shorter than a freeze would make copies.
const DEAD_LETTER_DELAY: Duration = Duration::from_secs(25);

pub(crate) async fn start(version: Version) -> Broker {
    let broker = Broker::start(version).await;
    broker.eval(SKIP_LARGE_REPORTS).await;
    broker
}

pub(crate) async fn start_cluster(version: Version) -> Cluster {
    let cluster = Cluster::start(version).await;
    for node in cluster.nodes() {
        configure_member(node).await;
    }
    cluster
}

pub(crate) async fn start_again(node: &Broker) {
    node.start_again().await;
    configure_member(node).await;
}

async fn configure_member(node: &Broker) {
    node.eval(SKIP_LARGE_REPORTS).await;
    node.repeat_dead_letters_after(DEAD_LETTER_DELAY).await;
}
