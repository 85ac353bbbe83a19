//! A guide with one page for each task. The programs on these pages start an in-memory broker from the crate
//! `amqp-broker`. To use RabbitMQ instead, pass its URI to [`Client::connect`](crate::Client::connect).
//!
//! | task | page |
//! |---|---|
//! | copy a whole service that loses no message | [`production`] |
//! | dispatch by type, publish results, delay a message, drop duplicates, test a handler | [`recipes`] |
//! | publish without losing messages | [`publishing`] |
//! | see what confirms and commits guarantee | [`guarantees`] |
//! | write to a database and publish, so that both happen or neither does | [`outbox`] |
//! | consume, and handle each message once | [`consuming`] |
//! | avoid losing messages that a queue has confirmed | [`losses`] |
//! | run handlers, and retry the messages that fail | [`retries`] |
//! | publish the results of a handler, also as events | [`results`] |
//! | handle many messages at once, as for a database | [`batches`] |
//! | deliver a message later | [`delays`] |
//! | send a request to another service, and wait for the reply | [`requests`] |
//! | survive lost connections, and stop without losing work | [`running`] |
//! | change, rename or retire a queue under traffic, or pause a worker | [`deploys`] |
//! | run on a cluster, and see what the loss of a node does | [`clusters`] |
//! | set the URI and deadlines, and read a topology from configuration | [`configuring`] |
//! | use TLS, certificates, passwords and tokens | [`security`] |
//! | use metrics, alerts, health checks and logs | [`observing`] |
//! | test handlers and services without RabbitMQ | [`testing`] |
//! | publish and consume faster | [`tuning`] |
//! | see what differs by queue type and RabbitMQ version | [`queues`] |
//! | see what works on LavinMQ, RobustMQ and other brokers | [`brokers`] |
//! | find the cause of unexpected behaviour | [`symptoms`] |
//! | use channels, confirms, transactions and delivery tags directly | [`channels`] |
//! | write a client on a blocking socket or another runtime | [`without_tokio`] |
//! | write a proxy or a broker | [`protocol`] |
//! | make short connections cheap, or put a policy in front of a broker | [`proxies`] |
//! | port a program | [`from_lapin`], [`from_amqprs`] |
//!
//! # Files in the repository
//!
//! Some links in the guide lead to examples and documents that are not part of this reference. Such a link brings you
//! here, and its tooltip has the path of the file in the repository. The links work in the guide's Markdown files,
//! which are in `amqp-client/guide`.

/// Declares a module for each page. The text of each page comes from a file in `amqp-client/guide`.
///
/// A page defines its links for readers of Markdown. `rustdoc-links.txt` defines the same labels for rustdoc, and takes
/// precedence because it comes first. Doc tests do without it, so that they report the line numbers of the page.
macro_rules! pages {
    ($($name:ident)*) => {$(
        #[cfg_attr(not(doctest), doc = include_str!("../guide/rustdoc-links.txt"), doc = "")]
        #[doc = include_str!(concat!("../guide/", stringify!($name), ".md"))]
        pub mod $name {}
    )*};
}

pages! {
    outbox losses retries requests running security testing tuning queues brokers symptoms
    guarantees clusters channels without_tokio protocol from_lapin from_amqprs production delays
    batches recipes results deploys
}

// The program on this page needs the feature `server`.
#[cfg(any(not(doctest), feature = "server"))]
pages! { proxies }

// Some programs on these pages need the feature `serde`.
#[cfg(any(not(doctest), feature = "serde"))]
pages! { configuring publishing consuming }

// The program for traces needs the OpenTelemetry SDK, so `amqp-tests` runs this page's doc tests.
#[cfg(not(doctest))]
pages! { observing }
