//! Queues of dead letters: their arguments, the counts that their messages bring along, and how
//! `Client::replay` lists those messages or sends them back.

mod delivery_counts;
mod full_targets;
mod listings;
mod queue_arguments;
pub(crate) mod replays;
