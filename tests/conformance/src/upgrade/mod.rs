//! Plays fixed, valid scenarios on an old and a new broker, and tells what has changed.
//!
//! A `survey` tells what each `side` is. By the `rules` of its series, each side gives an exported
//! queue its own settings, and so its own `copy`. The `inventory` sorts the copies by `shape`, and
//! has the changes that a `reading` of the export finds, and those that are `known` from the
//! versions.
//!
//! A `trial` is one of the `scenarios` on a pair of shapes. An `application` takes its `step`s on
//! one broker, which gives an `outcome`. A `run` does that on both brokers, and folds the
//! `difference`s by their `causes`. Each cause is one `change` in the report, with one of the
//! `remedies`.

mod application;
mod argument;
mod causes;
mod change;
pub(crate) mod command;
mod copy;
mod difference;
mod inventory;
mod known;
mod names;
mod neighbours;
mod outcome;
mod reading;
mod remedies;
mod rules;
mod run;
mod scenario;
mod scenarios;
mod shape;
mod side;
mod step;
mod survey;
mod trial;

pub(crate) use change::{Case, Change, Evidence, sort};
pub(crate) use inventory::{Inventory, NotTried};
pub(crate) use neighbours::warnings;
pub(crate) use run::{Run, Summary};
pub(crate) use side::{ClassicQueues, Sides};
pub(crate) use survey::survey;
pub(crate) use trial::Plan;
