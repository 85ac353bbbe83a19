//! The channels in confirm mode that are being opened, and who waits for each.
//!
//! A channel.open cannot be taken back. If its caller gives up, the next caller takes that channel
//! over. On a silent link, each caller would otherwise use up another channel number.

use std::sync::{Arc, Weak};

use tokio::sync::oneshot;

use super::usage::Usage;
use crate::error::Error;
use crate::mutex::Mutex;

/// Yields the channel once it is open. Dropping this leaves the channel to the next caller.
pub(super) type Claim<C> = oneshot::Receiver<Result<C, Error>>;

/// `C` is the handle of an open channel.
pub(super) struct Openings<C>(Mutex<Vec<Weak<Handover<C>>>>);

/// Belongs to the task that opens the channel, so the claim ends if the runtime drops that task.
pub(super) struct Handover<C> {
    usage: Usage,
    /// `None` once the opening has ended.
    caller: Mutex<Option<oneshot::Sender<Result<C, Error>>>>,
}

impl<C> Openings<C> {
    pub(super) fn new() -> Self {
        Openings(Mutex::default())
    }

    /// Notes a new opening, and gives its two ends to the task and to the caller.
    pub(super) fn add(&self, usage: Usage) -> (Arc<Handover<C>>, Claim<C>) {
        let (caller, claim) = oneshot::channel();
        let caller = Mutex::new(Some(caller));
        let handover = Arc::new(Handover { usage, caller });

        let mut all = self.0.lock();
        all.retain(|handover| handover.strong_count() > 0);
        all.push(Arc::downgrade(&handover));
        (handover, claim)
    }

    /// Claims the oldest opening with this usage that nobody waits for.
    pub(super) fn take_over(&self, usage: &Usage) -> Option<Claim<C>> {
        // Dropping a handover can wake a task, so these outlive the lock.
        let all = Vec::from_iter(self.0.lock().iter().filter_map(Weak::upgrade));
        all.iter()
            .filter(|handover| handover.usage == *usage)
            .find_map(|handover| handover.claim_if_abandoned())
    }
}

impl<C> Handover<C> {
    /// Gives the result to the caller. If nobody waits, this drops the handle.
    pub(super) fn finish(&self, result: Result<C, Error>) {
        let caller = self.caller.lock().take();
        if let Some(caller) = caller {
            drop(caller.send(result));
        }
    }

    fn claim_if_abandoned(&self) -> Option<Claim<C>> {
        let mut caller = self.caller.lock();
        let abandoned = caller.as_mut().filter(|caller| caller.is_closed())?;
        let (next, claim) = oneshot::channel();
        *abandoned = next;
        Some(claim)
    }
}
