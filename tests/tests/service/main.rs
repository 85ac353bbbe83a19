//! What a service needs around its messages: requests and replies ([`rpc`]), metrics ([`metrics`]), traces ([`trace`]),
//! health ([`health`]), and the ways to publish ([`policies`]).
#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "tests")]

mod health;
mod metric_labels;
mod metrics;
mod policies;
mod rpc;
mod trace;

use amqp_test_support::client as support;
use tracing::subscriber::DefaultGuard;

/// Sets the subscriber of this thread.
fn subscribe(subscriber: impl Into<tracing::Dispatch>) -> DefaultGuard {
    amqp_tests::log::install();
    let subscriber = subscriber.into();
    tracing::dispatcher::set_default(&subscriber)
}
