//! What each series of RabbitMQ makes of a queue's arguments and of the policies that match it.
//!
//! The rules are pure functions, and methods of [`Series`]. A queue's settings follow in three
//! steps: [`Series::choose`] finds its policy and its operator policy,
//! [`Series::effective_policy`] merges the two, and [`Series::settings`] weighs the result against
//! the queue's arguments. [`Series::refused_keys`] says what a node refuses to import.
//!
//! Each rule names the module of RabbitMQ that it was read from. The rules that the in-memory
//! broker shares are in `amqp_broker::effective_policy`.

mod latin1;
mod operator_policy;
mod pattern_syntax;
mod policy_choice;
mod queue_type;
mod refusals;
mod series;
mod settings;
mod validation;

#[cfg(test)]
mod fixtures;
#[cfg(test)]
mod on_rabbitmq;

pub(crate) use latin1::latin1_prefix;
pub(crate) use pattern_syntax::{Construct, RegexLibrary};
pub(crate) use policy_choice::{Chosen, applies_to_exchanges, choose_for_exchange};
pub(crate) use queue_type::QueueType;
pub(crate) use refusals::Refusals;
pub(crate) use series::{Series, is_mirroring_key, is_standard_exchange_type};
pub(crate) use settings::{Setting, Source};
pub(crate) use validation::{ArgumentAsKey, SEGMENT_BYTES_MIN, SEGMENT_SIZE, argument_as_key};
