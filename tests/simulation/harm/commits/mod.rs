//! The worlds of `Transaction`, and of the results of `consume_tx`.
//!
//! A program makes some numbered *commits* into a *target* queue, and repeats each one that fails.
//! The [`plain`] program does that on a `TxChannel`. Each message names its commit and its
//! *attempt*, so the queues show afterwards what each attempt has stored. The [`outcome`] holds
//! that against what the attempt has reported.

mod operator;
mod outcome;
mod plain;
mod process;
mod promises;
mod queues;
mod run;
mod with_client;
mod words;
mod world;

pub(crate) use self::world::World;
