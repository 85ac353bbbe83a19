//! The recovering client: what it does in each event ([`events`], the table in its documentation),
//! its [`recovery`], its publishers ([`publishing`]), and disorder on a live RabbitMQ ([`chaos`]).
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
                let stage = crate::consuming::queue::Stage::in_memory(amqp_tests::Version::$version);
                super::$name(stage.await).await;
            }
        )*}
    };
}

mod batches;
mod chaos;
mod cluster;
mod consuming;
mod delivery_limit;
mod deployment;
mod events;
mod fault_table;
mod flood;
mod flush;
mod frugality;
mod idle_channels;
mod isolation;
mod large_transactions;
mod live;
mod load;
mod missing;
mod names;
mod operating;
mod order;
mod outbox;
mod publishing;
mod recovery;
mod restarts;
mod returns;
mod runtimes;
mod scripted;
mod timing;
mod worker;

use amqp_test_support::client as support;
