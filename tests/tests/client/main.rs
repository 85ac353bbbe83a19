//! The tests of `Client`, in one folder for each subject.
//!
//! | folder | subject |
//! |---|---|
//! | [`connections`] | configuration, the use of channels, flushes and runtimes |
//! | [`publishing`] | publishers, batches, sinks, their order, and outboxes |
//! | [`consuming`] | subscriptions, gets, deliveries and streams |
//! | [`workers`] | handlers, batches, retries, parking and stopping |
//! | [`transactions`] | `Transaction` and `consume_tx` |
//! | [`delivery_limit`] | how good messages stay below the delivery limit of a quorum queue |
//! | [`dead_letters`] | queues of dead letters, listings and replays |
//! | [`recovery`] | lost connections, channels, consumers and topology |
//! | [`errors`] | the causes that errors name, and the broker's reply texts |
//! | [`rabbitmq_4_4`] | what differs on that version |
//! | [`stress`] | restarts, disorder and load, and clusters |
//!
//! [`fixtures`] has what these folders share.
#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "tests")]

/// Makes a test of each function for each version.
macro_rules! on_each_version {
    ($($name:ident),* $(,)?) => {
        on_each_version!(v3_10 V3_10: $($name)*);
        on_each_version!(v4_0 V4_0: $($name)*);
        on_each_version!(v4_3 V4_3: $($name)*);
    };
    ($module:ident $version:ident: $($name:ident)*) => {
        mod $module {$(
            #[tokio::test]
            #[allow(clippy::useless_conversion, reason = "a function takes a version or a stage")]
            async fn $name() {
                super::$name(amqp_tests::Version::$version.into()).await;
            }
        )*}
    };
}

/// Makes a test of each function for each version, and for the broker in memory in each of its versions.
macro_rules! on_each_stage {
    ($($name:ident),* $(,)?) => {
        on_each_version!($($name),*);
        on_each_stage!(memory_4_0 V4_0: $($name)*);
        on_each_stage!(memory_4_3 V4_3: $($name)*);
    };
    ($module:ident $version:ident: $($name:ident)*) => {
        mod $module {$(
            #[tokio::test]
            async fn $name() {
                let stage = crate::fixtures::queue::Stage::in_memory(amqp_tests::Version::$version);
                super::$name(stage.await).await;
            }
        )*}
    };
}

mod connections;
mod consuming;
mod dead_letters;
mod delivery_limit;
mod errors;
mod fixtures;
mod publishing;
mod rabbitmq_4_4;
mod recovery;
mod stress;
mod transactions;
mod workers;

use amqp_test_support::client as support;
