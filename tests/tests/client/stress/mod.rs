//! Disorder and load, mostly on live RabbitMQ nodes: restarts, a frozen broker, and a cluster that
//! loses members.
//!
//! `.config/nextest.toml` keeps these tests out of the level `short` by the names of their modules.

mod chaos;
mod cluster;
mod flood;
mod load;
mod restarts;
