//! Some brokers accept the methods of transactions, but apply each publish at once.

use std::sync::atomic::{AtomicBool, Ordering};

use crate::proto::Behaviour;

/// Warns once about a broker that may have no transactions.
pub(super) fn warn_if_no_rollback(broker: Behaviour) {
    static HAS_WARNED: AtomicBool = AtomicBool::new(false);
    if !broker.rolls_back && !HAS_WARNED.swap(true, Ordering::Relaxed) {
        tracing::warn!(
            "this broker may only pretend to have transactions, so a commit can succeed without its messages: use a Publisher, or ConnectOptions::broker"
        );
    }
}
