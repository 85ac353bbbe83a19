//! The recovering client: what it does in each event ([`events`], the table in its documentation), the rules of recovery
//! ([`rules`]), its publishers ([`publishing`]), and disorder on a live RabbitMQ ([`chaos`]).
#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "tests")]

mod chaos;
mod cluster;
mod consuming;
mod events;
mod flood;
mod live;
mod load;
mod publishing;
mod restarts;
mod rules;
mod scripted;
mod support;
mod worker;
