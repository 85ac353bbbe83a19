//! The requeues of a worker with `ordered_by` that are not sent yet.
//!
//! A message that is requeued while its consumer runs comes again behind the unread ones. So the
//! requeues wait until the worker knows that it does not stop, or else until the consumer ends.

use std::collections::BTreeMap;

use crate::api::{self, Acker};
use crate::client::consume::state::WhoAcks;
use crate::mutex::Mutex;

/// Is `None` if requeues are sent at once.
pub(in crate::client::consume) struct HeldBack(Mutex<Option<Requeues>>);

#[derive(Default)]
struct Requeues {
    by_tag: BTreeMap<u64, Requeue>,
    /// The worker has come for this requeue while another thread was still adding it.
    overdue: Option<u64>,
}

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
        HeldBack(Mutex::new(holds.then(Requeues::default)))
    }

    /// Returns `false` if the caller has to send the requeue.
    pub(in crate::client::consume) fn add(
        &self,
        message: &api::Delivery,
        counted: Counted,
    ) -> bool {
        let tag = message.tag().number();
        let mut all = self.0.lock();
        let Some(all) = all.as_mut().filter(|all| all.overdue != Some(tag)) else {
            return false;
        };
        let requeue = Requeue {
            acker: message.acker(),
            counted,
            count: message.delivery_count(),
        };
        all.by_tag.insert(tag, requeue);
        true
    }

    /// Returns `true` if the caller has to send the requeue.
    pub(in crate::client::consume) fn remove(&self, message: &api::Delivery) -> bool {
        let tag = message.tag().number();
        self.0.lock().as_mut().is_some_and(|all| {
            let is_held = all.by_tag.remove(&tag).is_some();
            if !is_held {
                all.overdue = Some(tag);
            }
            is_held
        })
    }

    /// Whether a requeue would still go back in its order.
    pub(in crate::client::consume) fn is_open(&self) -> bool {
        self.0.lock().is_some()
    }

    pub(in crate::client::consume) fn tally(&self) -> Tally {
        let all = self.0.lock();
        all.as_ref().map_or_default(|all| Tally {
            messages: all.by_tag.len(),
            highest_count: all.by_tag.values().map(|requeue| requeue.count).max(),
        })
    }

    /// Sends the requeues in the order of the deliveries, and holds no later one back.
    pub(in crate::client::consume) fn send_all(&self) {
        let all = self.0.lock().take();
        for requeue in all.unwrap_or_default().by_tag.into_values() {
            // If the channel has ended, the message is back already.
            let _ = match requeue.counted {
                Counted::AsRequeue => requeue.acker.requeue(),
                Counted::AsFailure => requeue.acker.requeue_as_failed(),
            };
        }
    }
}
