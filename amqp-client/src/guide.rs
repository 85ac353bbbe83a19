//! A guide with one page for each task. The programs on these pages start an in-memory broker from the crate
//! `amqp-broker`. To use RabbitMQ instead, pass its URI to [`Client::connect`](crate::Client::connect).
//!
//! | task | page |
//! |---|---|
//! | publish without losing messages | [`publishing`] |
//! | store an order in a database and publish it, so that both happen or neither does | [`outbox`] |
//! | consume, and handle each message once | [`consuming`] |
//! | see what differs by queue type and RabbitMQ version | [`queues`] |
//! | see what works on LavinMQ, RobustMQ and other brokers | [`brokers`] |
//! | retry messages after a failure | [`retries`] |
//! | send a request to another service, and wait for the reply | [`requests`] |
//! | survive lost connections, and stop without losing work | [`running`] |
//! | read the URI, the topology and tables from configuration; build fewer crates | [`configuring`] |
//! | TLS, certificates, passwords and tokens | [`security`] |
//! | metrics, alerts, health, logs | [`observing`] |
//! | test a service without a broker | [`testing`] |
//! | publish and consume faster | [`tuning`] |
//! | write a broker or a proxy | [`protocol`] |
//! | port a program | [`from_lapin`], [`from_amqprs`] |

/// Declares a module for each page. The text of each page comes from a file in `amqp-client/guide`.
macro_rules! pages {
    ($($name:ident)*) => {
        $(#[doc = include_str!(concat!("../guide/", stringify!($name), ".md"))] pub mod $name {})*
    };
}

pages! {
    publishing outbox consuming queues brokers retries requests running configuring security observing testing tuning
    channels symptoms protocol from_lapin from_amqprs
}
