//! Keeps a publishing loop on the thread of the connection's task.
//!
//! A loop that fills the outgoing buffer takes turns with the task, and each wakes the other. tokio
//! runs a woken task next on the same thread, but only three times in a row. If the loop gets the
//! third turn, each of its publishes wakes the task on another thread, which writes a few messages
//! and sleeps again.
//!
//! So the task ends the row itself, by spending its cooperative budget. tokio then puts the loop
//! into the thread's queue, and counts anew. The task does so at most in every second turn, so that
//! on a busy runtime the loop is queued no more often than tokio would queue it. No write is put
//! off. If tokio comes to work in another way, that changes only how fast the loop runs.
//!
//! A spawned loop with bodies of a few KiB needs this: it saves a fifth of its CPU time.

use std::pin::pin;
use std::task::{Context, Waker};

/// The budget that tokio gives a task. Outside of its scheduler, the budget never runs out.
const BUDGET: usize = 128;

/// Why the task gets a turn.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum WokenBy {
    /// The socket or a timer.
    Runtime,
    /// A handle, which may have added frames.
    Handle,
    /// A handle, and a call now waits while the outgoing buffer is full.
    FullBuffer,
}

#[derive(Debug, Default)]
pub(super) struct Handover {
    /// Whether the task's last turn was to end a row.
    is_new_row: bool,
}

impl Handover {
    /// Begins a turn. Returns whether the task should [spend its budget](spend_budget) at the end.
    pub(super) fn should_end_row(&mut self, woken_by: WokenBy) -> bool {
        self.is_new_row = woken_by == WokenBy::FullBuffer && !self.is_new_row;
        self.is_new_row
    }
}

/// Call this last in a turn: without a budget, sockets and timers are never ready.
#[cold]
pub(super) fn spend_budget() {
    let mut cx = Context::from_waker(Waker::noop());
    for _ in 0..BUDGET {
        if pin!(tokio::task::consume_budget())
            .poll(&mut cx)
            .is_pending()
        {
            break;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::task::Poll;

    use super::WokenBy::{FullBuffer, Handle, Runtime};
    use super::*;

    #[test]
    fn only_a_full_buffer_ends_a_row_and_never_twice_running() {
        let mut handover = Handover::default();
        for (woken_by, expected) in [
            (Runtime, false),
            (Handle, false),
            (FullBuffer, true),
            (FullBuffer, false),
            (FullBuffer, true),
            (Runtime, false),
            (FullBuffer, true),
        ] {
            assert_eq!(handover.should_end_row(woken_by), expected);
        }
    }

    /// Fails if a new tokio gives its tasks a larger budget.
    #[tokio::test]
    async fn no_budget_is_left() {
        spend_budget();
        let next = poll_fn(|cx| Poll::Ready(pin!(tokio::task::consume_budget()).poll(cx))).await;
        assert!(next.is_pending());
    }
}
