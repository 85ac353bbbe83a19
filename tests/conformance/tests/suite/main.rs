//! The suite against private RabbitMQ nodes, and the program against what is none.

mod blame;
#[allow(dead_code, reason = "the wrong brokers use the rest")]
#[path = "../wrong_brokers/broker.rs"]
mod broker;
mod brokers;
mod documents;
#[path = "../../../broker/suite/tests/common/profile.rs"]
mod in_memory;
mod lost;
#[path = "../common/operator.rs"]
mod operator;
mod program;
#[path = "../wrong_brokers/proxy.rs"]
mod proxy;
mod reports;
mod runner;
mod support;
mod targets;
