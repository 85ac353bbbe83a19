//! `Worker::run_batches`. Its rules are tested in virtual time, and what depends on the broker also
//! on RabbitMQ.

mod collecting;
mod consumer_timeout;
mod database;
mod delivery_limit;
mod failures;
mod generated;
mod on_each_queue;
pub(super) mod simulated;
mod stopping;
