//! Each test has a node of its own, and may do anything to it.

use std::time::Duration;

use amqp_tests::{Broker, Version};
use tokio::time::timeout;

/// How long one test may take, at its full size on a busy machine. It only ends tests that hang.
const TEST_TIMEOUT: Duration = Duration::from_secs(1500);

/// Runs a test on a node of this version.
pub(crate) async fn run(version: Version, test: impl AsyncFnOnce(&Broker)) {
    let node = Broker::start(version).await;
    if timeout(TEST_TIMEOUT, test(&node)).await.is_err() {
        panic!("not over after {TEST_TIMEOUT:?}");
    }
}

/// Sets one of the node's own settings, for new connections and channels.
pub(crate) async fn set(node: &Broker, name: &str, value: &str) {
    // RabbitMQ 4.x keeps a copy of settings that it reads for each message.
    let persistent = match name {
        "max_message_size" => "persistent_term:put(max_message_size, V)",
        _ => "ok",
    };
    node.eval(&format!(
        "V = {value}, ok = application:set_env(rabbit, {name}, V), {persistent}"
    ))
    .await;
}
