//! What each series of RabbitMQ makes of a queue's arguments and of the policies that match it.
//!
//! The rules are pure functions, and methods of [`Series`]. A queue's settings follow in three
//! steps: [`Series::choose`] finds its policy and its operator policy,
//! [`Series::effective_policy`] merges the two, and [`Series::settings`] weighs the result against
//! the queue's arguments. [`Series::refused_keys`] says what a node refuses to import.
//!
//! Each rule names the module of RabbitMQ that it was read from.

mod operator_policy;
mod policy_choice;
mod precedence;
mod queue_type;
mod series;
mod settings;
mod validation;

#[cfg(test)]
mod fixtures;
#[cfg(test)]
mod on_rabbitmq;

pub(crate) use policy_choice::{Chosen, choose_for_exchange};
pub(crate) use queue_type::QueueType;
pub(crate) use series::{Series, is_mirroring_key};
pub(crate) use settings::{Setting, Source};
