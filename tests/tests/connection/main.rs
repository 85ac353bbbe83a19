//! `Connection` against real RabbitMQ nodes (3.10, 4.0 and 4.3) and against the broker in memory. Each node is started
//! once for a run, and each test has its own virtual host. Each test has its own broker in memory. Queues are
//! read in raw frames, not through the client.
#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "tests")]

/// Makes a test of each of these functions for each version of RabbitMQ, and one for the broker in memory. The
/// functions take the broker. Version 4.3 is left out where it behaves differently.
macro_rules! on_each_broker {
    ($($name:ident),+ $(,)?) => {
        $(on_each_broker!(@ $name, v3_10 V3_10, v4_0 V4_0, v4_3 V4_3);)+
    };
    (before 4.3: $($name:ident),+ $(,)?) => {
        $(on_each_broker!(@ $name, v3_10 V3_10, v4_0 V4_0);)+
    };
    (@ $name:ident, $($function:ident $version:ident),+) => {
        mod $name {
            use amqp_tests::Version;

            use crate::broker::Broker;
            use crate::support::run;

            $(
                #[tokio::test]
                async fn $function() {
                    run(Broker::shared(Version::$version), super::$name).await;
                }
            )+

            unless_different_in_memory! {
                $name
                #[tokio::test]
                async fn in_memory() {
                    run(Broker::in_memory(), super::$name).await;
                }
            }
        }
    };
}

/// Ignores a test that the broker in memory does not pass, with the reason. In all other tests it behaves like RabbitMQ
/// 4.0.
macro_rules! unless_different_in_memory {
    (ack_for_a_replaced_queue $($test:tt)+) => {
        #[ignore = "it does not mix up the messages of two queues with one name"]
        $($test)+
    };
    (header_of_another_protocol $($test:tt)+) => {
        #[ignore = "RabbitMQ 4.0 speaks AMQP 1.0 too"]
        $($test)+
    };
    (deeply_nested_headers $($test:tt)+) => {
        #[ignore = "it refuses headers that are nested too deeply"]
        $($test)+
    };
    (headers_of_every_type $($test:tt)+) => {
        #[ignore = "it passes headers on as they came, RabbitMQ 4.0 encodes them anew"]
        $($test)+
    };
    (large_login $($test:tt)+) => {
        #[ignore = "it accepts large logins, as RabbitMQ 4.3 does"]
        $($test)+
    };
    (names_that_are_not_utf8 $($test:tt)+) => {
        #[ignore = "it takes any bytes as a name"]
        $($test)+
    };
    (names_beyond_ascii $($test:tt)+) => {
        #[ignore = "it cuts a long text between characters, RabbitMQ 4.0 fails with an internal error"]
        $($test)+
    };
    (queue_deleted_under_open_confirms $($test:tt)+) => {
        #[ignore = "the test suspends the queue's Erlang process"]
        $($test)+
    };
    (queue_process_that_dies $($test:tt)+) => {
        #[ignore = "the test kills the queue's Erlang process"]
        $($test)+
    };
    (the_broker_lists_the_client_properties $($test:tt)+) => {
        #[ignore = "it does not list what clients say about themselves"]
        $($test)+
    };
    (server_properties_and_agreed_limits $($test:tt)+) => {
        #[ignore = "it does not say that it is RabbitMQ"]
        $($test)+
    };
    ($name:ident $($test:tt)+) => { $($test)+ };
}

mod acknowledgements;
mod channel_errors;
mod conversations;
mod cuts;
mod handshake;
mod large;
mod lifecycle;
mod methods;
mod overlapping;
mod planted_bugs;
mod protocol;
mod recording;
mod returns;
mod topology;
mod truth;
mod tx;
mod without_message;

use amqp_test_support::{broker, live as support};
