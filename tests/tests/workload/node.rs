//! The RabbitMQ node of a run. It is not the shared one, because its processes crash.

use amqp_tests::{Broker, Version};

/// A crashing process first logs its state. With large bodies in it, that takes so long that the
/// crash looks like a hang.
const SKIP_LARGE_REPORTS: &str = "logger:add_primary_filter(large, {fun(Event, _) -> \
    case erlang:external_size(Event) > 10000 of true -> stop; false -> ignore end end, []})";

pub(crate) async fn start(version: Version) -> Broker {
    let broker = Broker::start(version).await;
    broker.eval(SKIP_LARGE_REPORTS).await;
    broker
}
