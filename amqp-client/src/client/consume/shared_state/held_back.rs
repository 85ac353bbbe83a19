//! The requeues of a worker with `ordered_by` that are not sent yet.
//!
//! A message that is requeued while its consumer runs comes again behind the unread ones. So the
//! requeues wait until the worker knows that it does not stop, or else until the consumer ends.

use std::collections::BTreeMap;

use crate::api::{self, Acker};
use crate::client::consume::state::WhoAcks;
use crate::mutex::Mutex;

/// Is `None` if requeues are sent at once. The keys are the delivery tags.
pub(in crate::client::consume) struct HeldBack(Mutex<Option<BTreeMap<u64, Requeue>>>);

struct Requeue {
    acker: Acker,
    counted: Counted,
    count: u64,
}

#[derive(Clone, Copy)]
pub(in crate::client::consume) enum Counted {
    AsRequeue,
    AsFailure,
}

/// How many requeues are held back, and the highest delivery count among their messages.
#[derive(Default)]
pub(in crate::client::consume) struct Tally {
    pub(in crate::client::consume) messages: usize,
    pub(in crate::client::consume) highest_count: Option<u64>,
}

impl HeldBack {
    pub(super) fn new(acks: WhoAcks) -> Self {
        let holds = acks == WhoAcks::InKeyOrder;
        HeldBack(Mutex::new(holds.then(BTreeMap::new)))
    }

    /// Returns `false` if the caller has to send the requeue.
    pub(in crate::client::consume) fn add(
        &self,
        message: &api::Delivery,
        counted: Counted,
    ) -> bool {
        let mut all = self.0.lock();
        let Some(all) = &mut *all else {
            return false;
        };
        let requeue = Requeue {
            acker: message.acker(),
            counted,
            count: message.delivery_count(),
        };
        all.insert(message.tag().number(), requeue);
        true
    }

    /// Returns `true` if the caller has to send the requeue.
    pub(in crate::client::consume) fn remove(&self, message: &api::Delivery) -> bool {
        let tag = message.tag().number();
        let removed = self.0.lock().as_mut().and_then(|all| all.remove(&tag));
        removed.is_some()
    }

    pub(in crate::client::consume) fn tally(&self) -> Tally {
        let all = self.0.lock();
        all.as_ref().map_or_default(|all| Tally {
            messages: all.len(),
            highest_count: all.values().map(|requeue| requeue.count).max(),
        })
    }

    /// Sends the requeues in the order of the deliveries, and holds no later one back.
    pub(in crate::client::consume) fn send_all(&self) {
        let all = self.0.lock().take();
        for requeue in all.unwrap_or_default().into_values() {
            // If the channel has ended, the message is back already.
            let _ = match requeue.counted {
                Counted::AsRequeue => requeue.acker.requeue(),
                Counted::AsFailure => requeue.acker.requeue_as_failed(),
            };
        }
    }
}
