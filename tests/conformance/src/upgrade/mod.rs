//! Plays fixed, valid scenarios on an old and a new broker, and tells what has changed.
//!
//! From the bottom: an `inventory` sorts an operator's queues by `shape`. A `trial` is one of the
//! `scenarios` on one shape. An `application` takes its `step`s on one broker, which gives an
//! `outcome`. A `run` does that on both brokers, and folds each `difference` into `changes`.

mod application;
mod argument;
mod changes;
mod difference;
mod inventory;
mod outcome;
mod rules;
mod run;
mod scenario;
mod scenarios;
mod shape;
mod step;
mod trial;

pub(crate) use changes::Change;
pub(crate) use inventory::{COMMON_QUEUES, Inventory, NotTried};
pub(crate) use run::Run;
pub(crate) use trial::Plan;
