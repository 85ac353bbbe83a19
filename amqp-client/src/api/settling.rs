//! The state of all publishes on a channel in confirm mode.

use std::time::Duration;

use super::ConfirmChannel;
use crate::counts::Counts;
use crate::driver::Settled;
use crate::error::{Error, NotAcked, Operation};
use crate::proto::{ConfirmStatus, PublishSeq};

impl ConfirmChannel {
    /// Waits until all earlier publishes on the channel have their outcomes. Returns the number of acks since the last
    /// call on this handle. Publishes through other handles of the channel are included.
    ///
    /// A clone that publishes skips the outcomes that any handle had reported when it was made, so
    /// the failure of one request does not fail all later ones. It skips none if its original had
    /// published since its own last wait.
    ///
    /// If tasks share a handle, all calls that overlap report a failure, but a call that begins
    /// after them does not. A task with a clone of its own never misses its failure, but may also get
    /// that of another task. To know what became of one message, await its [`Confirm`](super::Confirm).
    ///
    /// Each [`Confirm`](super::Confirm) still yields its own outcome after this call.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::NotAcked`](crate::error::ErrorKind::NotAcked) if some publishes were not acked.
    /// [`Error::not_acked`] returns the count of each outcome. Fails with a timeout if the deadline passes first. A
    /// timeout loses no outcomes: the next call reports them.
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, the next call reports the outcomes instead.
    pub async fn wait_for_confirms(&self, deadline: Duration) -> Result<u64, Error> {
        let reported_before: Counts = self.mode.reported.by_handle();
        let last = PublishSeq(self.status().last);
        if tokio::time::timeout(deadline, self.core.settled(Settled::Through(last)))
            .await
            .is_err()
        {
            return Err(self.core.shared().timed_out(Operation::Confirms, deadline));
        }
        let status: ConfirmStatus = self.status();
        let counts: Counts = status.counts;
        if status.last == last.0 {
            self.mode.reported.note_all_reported();
        }
        let new: Counts = self.mode.reported.report(counts);
        // An ack counts for one call. A failure counts for each call that was waiting.
        let since_start: Counts = counts.since(&reported_before);
        match since_start.all_acked() {
            true => Ok(new.acked),
            false => Err(NotAcked(since_start).into()),
        }
    }

    /// Waits until the channel has more outcomes than `seen`, or has ended.
    pub(crate) async fn outcome_after(&self, seen: Counts) {
        self.core.settled(Settled::MoreThan(seen.settled())).await;
    }

    /// Returns the number and size of the publishes in flight, and the count of each outcome. After the channel has
    /// ended, all fields except the outcome counts are zero.
    pub fn status(&self) -> ConfirmStatus {
        self.core.confirm_status()
    }
}
