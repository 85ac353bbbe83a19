//! Plays fixed, valid scenarios on an old and a new broker, and tells what has changed.
//!
//! From the bottom: an `inventory` sorts an operator's queues by `shape`. The `scenarios` are made
//! of `step`s, which an `application` takes on one broker. A `run` does that on both brokers, and
//! folds the differences into `changes`.

mod application;
mod changes;
mod inventory;
mod run;
mod scenarios;
mod shape;
mod step;

pub(crate) use changes::Change;
pub(crate) use inventory::{COMMON_QUEUES, Inventory, NotTried};
pub(crate) use run::Run;
