//! Tests of the harness itself, on which other tests rely.
#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "tests")]

mod broker;
mod cluster;
mod peer;
mod proxy;
mod raw;
