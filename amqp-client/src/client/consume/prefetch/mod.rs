//! The prefetch limit of a subscription, and what it takes to change that limit. Pure.

mod choose_limit;
pub(super) mod replacement_plan;
pub(super) mod unacked;

pub(super) use self::choose_limit::{Outage, PrefetchEvent, SHORTEST_TIMEOUT};
