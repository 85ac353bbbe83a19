//! Keeps a quorum queue from dropping good messages at its delivery limit. Pure.

pub(in crate::client) mod isolate_poison;
pub(in crate::client) mod republished_copy;
mod requeue_or_copy;
#[cfg(test)]
pub(super) mod test_fixtures;
mod thresholds;

pub(in crate::client) use self::requeue_or_copy::{GiveBack, Occasion, Returning};
pub(in crate::client) use self::thresholds::{Counts, DeliveryLimit};
