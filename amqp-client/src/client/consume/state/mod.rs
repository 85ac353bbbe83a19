//! What a subscription knows and decides. Pure.

mod delivery_limit;
mod poison_guard;
mod prefetch;
pub(super) mod replacement_plan;
mod requeue_or_copy;
mod subscription_state;
#[cfg(test)]
mod test_fixtures;
mod unacked;
mod who_acks;

pub(in crate::client) use self::delivery_limit::{Counts, DeliveryLimit};
pub(super) use self::poison_guard::{Decision, Redelivery, Treatment};
pub(super) use self::prefetch::{Outage, PrefetchEvent, SHORTEST_TIMEOUT};
pub(super) use self::replacement_plan::{
    Bridge, Cancel, Reason, ReplacementPlan, Situation, Unread,
};
pub(in crate::client) use self::requeue_or_copy::{Occasion, RequeueOrCopy, Returning};
pub(super) use self::subscription_state::{Cause, Trigger, Wake};
pub(in crate::client) use self::subscription_state::{Phase, SubscriptionState};
pub(super) use self::unacked::{ConsumerKey, Unacked};
pub(in crate::client) use self::who_acks::WhoAcks;
