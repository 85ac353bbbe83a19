//! Subscriptions, gets and their deliveries, on each type of queue. Most tests run both on RabbitMQ
//! and on the broker in memory, and read the result from the broker.

mod confirms_in_a_stall;
mod contract;
mod deleted_queues;
mod deliveries;
mod ending;
mod forwarding;
mod no_loss;
mod positions;
mod precautions;
mod progress;
mod reports;
mod streams;
mod timing;
