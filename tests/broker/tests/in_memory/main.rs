//! The in-memory broker as a test uses it: faults on demand and direct access, seen by a real client.

#![allow(clippy::unwrap_used, reason = "tests")]

mod access;
mod client;
mod connections;
mod deliveries;
mod exchanges;
mod other_brokers;
mod outages;
mod publishes;
mod rabbitmq_4_4;
mod shared_prefetch;
