//! Consuming on each type of queue, on live RabbitMQ nodes and on the broker in memory. The tests read the result from the broker.

mod commit_kinds;
mod confirmed_commits;
mod confirms_in_a_stall;
mod contract;
mod dead_letters;
mod ending;
mod failures;
mod forwarding;
mod no_loss;
mod positions;
mod precautions;
mod progress;
pub(crate) mod queue;
mod reports;
mod room;
mod streams;
mod transactions;
