//! What a subscription knows and decides. This folder is pure: events go in, and actions come out.
//!
//! [`SubscriptionState`] is the whole state, and only its own files name its fields. The others tell
//! it an [`event`], and carry out what it returns.
//!
//! | file | decides |
//! |---|---|
//! | [`phase`] | whether deliveries are handed out, and how far a start, a replacement or a stop has come |
//! | [`prefetch`] | the limit of the next consumer, and each reason to change it |
//! | [`poison_guard`] | what to do about messages that have failed, which can lower that limit further |
//! | [`reserve`] | how many further messages a worker prefetches, or why it gets none |
//! | [`arrivals`] | from which of its consumers such a worker reads next |
//! | [`unacked`] | whether the application may take one more delivery, over all its consumers |
//! | [`replacement_plan`] | how a consumer is replaced, or that it must not be |
//! | [`requeue_or_copy`] | how a message goes back to its queue |
//! | [`key_order`] | how a worker with `ordered_by` hands its messages to the next one |
//! | [`delivery_limit`] | what the count of a message means for its queue |

mod arrivals;
mod delivery_limit;
mod event;
mod key_order;
mod phase;
mod poison_guard;
mod prefetch;
pub(super) mod replacement_plan;
mod requeue_or_copy;
pub(in crate::client) mod reserve;
mod subscription_state;
#[cfg(test)]
mod test_fixtures;
mod unacked;
mod who_acks;

pub(super) use self::arrivals::{Arrival, Arrivals, LaneKey, Role};
pub(in crate::client) use self::delivery_limit::{Counts, DeliveryLimit};
pub(super) use self::event::{Cancel, DeliveryEvent, Event, Handled, Wake};
pub(super) use self::phase::{Cause, Trigger};
pub(super) use self::poison_guard::{Decision, Treatment};
pub(super) use self::prefetch::{PrefetchEvent, SHORTEST_TIMEOUT};
pub(super) use self::replacement_plan::{
    Bridge, CancelTime, Reason, ReplacementPlan, Situation, Unread,
};
pub(in crate::client) use self::requeue_or_copy::Occasion;
pub(super) use self::requeue_or_copy::{RequeueOrCopy, Returning};
pub(super) use self::subscription_state::{NewConsumer, Redelivered, SubscriptionState};
pub(super) use self::unacked::{ConsumerKey, Replacements};
pub(in crate::client) use self::who_acks::WhoAcks;
