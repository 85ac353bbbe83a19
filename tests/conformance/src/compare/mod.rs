//! Plays generated sequences on two brokers, and reduces those that differ.
//!
//! From the bottom: `generator` makes a `sequence`, and `features` thins it out. A `player` plays
//! it on one broker, with several of `client`. `play` keeps the players in step and compares what
//! they have `seen`. `search` does that for many seeds, and its `findings` are sorted by `kind`.

mod client;
pub(crate) mod describe;
pub(crate) mod features;
mod findings;
mod generator;
mod kind;
mod play;
mod player;
mod search;
mod seen;
mod sequence;
mod socket;
mod working;

pub(crate) use client::Endpoint;
pub(crate) use findings::Findings;
pub(crate) use kind::{Class, Kind};
pub(crate) use play::{Brokers, Case};
pub(crate) use search::{Budget, Search};
