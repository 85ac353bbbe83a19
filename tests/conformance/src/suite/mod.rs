//! The suite for brokers: its checks, their runner, and its commands.

pub(crate) mod catalog;
pub mod checks;
pub(crate) mod command;
pub(crate) mod document;
pub(crate) mod own_checks;
pub(crate) mod results;
pub mod runner;
