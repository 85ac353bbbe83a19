//! LavinMQ does not block a connection when it is low on disk space. It closes the channel of each publish, and never
//! says when that is over. The client then holds its publishes back, and asks the broker until it takes one again.

use std::sync::atomic::{AtomicBool, Ordering};

use amqp_codec::ShortStr;

use super::watched::Watched;

/// Whether the broker refuses the publishes of one connection for lack of disk space.
#[derive(Default)]
pub(in crate::client) struct LowDisk {
    refusal: Watched<Option<Refusal>>,
    /// Spares publishers the lock.
    is_low: AtomicBool,
}

#[derive(Clone)]
pub(in crate::client) struct Refusal {
    pub(in crate::client) reason: ShortStr<'static>,
    /// An exchange of the refused channel. The broker checks the write right before the disk, so a test needs one for
    /// which the user has that right.
    pub(in crate::client) exchange: ShortStr<'static>,
}

impl LowDisk {
    #[inline]
    pub(in crate::client) fn is_low(&self) -> bool {
        self.is_low.load(Ordering::Relaxed)
    }

    pub(super) fn reason(&self) -> Option<ShortStr<'static>> {
        self.refusal.borrow().as_ref().map(|it| it.reason.clone())
    }

    /// Only the task that looks after the connection calls this.
    pub(in crate::client) fn set(&self, refusal: Option<Refusal>) {
        self.is_low.store(refusal.is_some(), Ordering::Relaxed);
        self.refusal.replace(refusal);
    }

    pub(in crate::client) async fn begun(&self) -> Refusal {
        self.refusal.find(Option::clone).await
    }

    /// Also completes when the connection ends.
    pub(in crate::client) async fn ended(&self) {
        self.refusal.wait_for(Option::is_none).await;
    }
}
