//! Nodes that are killed, stopped, frozen or out of memory, and consumers that are not read. Every call ends with an
//! error that says what happened, and acked messages exist.
#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "tests")]

/// Makes a test of each of these functions for each version of RabbitMQ. The functions take the node.
macro_rules! on_each_broker {
    ($($name:ident),+ $(,)?) => { $(
        mod $name {
            use amqp_tests::Version;

            #[tokio::test]
            async fn v3_10() {
                crate::node::run(Version::V3_10, async |node| super::$name(node).await).await;
            }

            #[tokio::test]
            async fn v4_0() {
                crate::node::run(Version::V4_0, async |node| super::$name(node).await).await;
            }

            #[tokio::test]
            async fn v4_3() {
                crate::node::run(Version::V4_3, async |node| super::$name(node).await).await;
            }
        }
    )+ };
}

mod alarm;
mod events;
mod limits;
mod lost;
mod node;
mod stalled;
mod traffic;

use amqp_test_support::{broker, live as support};
