//! Plays generated sequences on two brokers, and reduces those that differ.
//!
//! From the bottom: `generator` makes a `sequence`, and `features` thins it out to a `case`. A
//! `player` plays that on one broker, with several of `client`. `play` keeps the players in step,
//! and notes each `difference` in what they have `seen`. `search` does that for many seeds, shortens
//! the cases by `cuts`, and sorts its `findings` by kind. Some are `known` bugs of RabbitMQ.

mod case;
mod client;
pub(crate) mod command;
mod cuts;
mod difference;
pub(crate) mod features;
mod findings;
mod generator;
pub(crate) mod known;
mod names;
mod play;
mod player;
mod search;
mod seen;
mod sequence;
mod socket;
mod working;

pub(crate) use case::Case;
pub(crate) use client::Endpoint;
pub(crate) use findings::Findings;
pub(crate) use play::Brokers;
pub(crate) use search::{Budget, Search};
