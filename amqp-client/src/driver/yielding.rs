//! Makes a call yield if the program keeps the connection's task from sending heartbeats.
//!
//! A loop that works synchronously on buffered deliveries never has to wait. On a runtime with one
//! thread, the task then sends nothing, and the broker ends the connection. tokio's own budget does
//! not help, because it counts calls and not time.
//!
//! A program can notice a yield: `select!` takes another branch, and a publish can be overtaken. So
//! a call yields only if the task is overdue. Left alone, it runs twice in each heartbeat interval.
//!
//! The call is ready again as soon as the runtime has polled its timers, so a `timeout` around it
//! never fires because of the yield.

use std::borrow::Borrow;
use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering::Relaxed};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use super::state::{Shared, Turns};

/// A call yields at most so often in a row, because another executor may block the runtime's thread.
/// tokio takes its turn after 61 polls of tasks.
const MAX_POLLS: u8 = u8::MAX;

/// The clock costs a tenth of a publish. So while checks come within this time of each other, more
/// and more calls go unchecked, up to [`MAX_UNCHECKED`].
const QUICK: Duration = Duration::from_millis(100);
const MAX_UNCHECKED: u8 = 15;

thread_local! {
    /// How many more calls go on without a check.
    static UNCHECKED: Cell<u8> = const { Cell::new(0) };
    /// The time of the last check, and how many calls it has left unchecked.
    static LAST_CHECK: Cell<Option<(Instant, u8)>> = const { Cell::new(None) };
    /// Counts the checks, to vary their period.
    static CHECKS: Cell<u8> = const { Cell::new(0) };
}

/// How long the task may be kept from running, in quarters of the heartbeat interval. A broker
/// should wait for two intervals.
#[derive(Clone, Copy)]
pub(crate) enum Patience {
    Reading = 3,
    /// A publish that yields loses its place, so it does that as late as it can.
    Publishing = 4,
}

/// The state of one stream or future. Only one task uses it at a time.
#[derive(Default)]
pub(crate) struct Yielding {
    /// How often it has yielded in a row.
    polls: AtomicU8,
    /// [`Turns::of_runtime`] when it began to yield.
    turn: AtomicU8,
}

impl Yielding {
    /// Call this before a stream takes its next item, or a future has any effect.
    #[inline(always)]
    pub(crate) fn poll<S: Borrow<Arc<Shared>>>(
        &self,
        cx: &Context<'_>,
        patience: Patience,
        connection: impl FnOnce() -> Option<S>,
    ) -> Poll<()> {
        let (left, is_due): (u8, bool) = UNCHECKED.get().overflowing_sub(1);
        if !is_due {
            UNCHECKED.set(left);
            return Poll::Ready(());
        }
        connection().map_or(Poll::Ready(()), |connection| {
            self.check(cx, patience, connection.borrow())
        })
    }

    #[cold]
    fn check(&self, cx: &Context<'_>, patience: Patience, shared: &Shared) -> Poll<()> {
        let now: Instant = tokio::time::Instant::now().into_std();
        // A waker without data wakes nobody. Its caller, such as `now_or_never`, would take
        // `Pending` to mean that there is nothing.
        let can_yield: bool = !cx.waker().data().is_null();
        let was_yielding: bool = self.polls.load(Relaxed) > 0;
        let checks: u8 = CHECKS.get();
        let quick: Option<u8> = LAST_CHECK
            .get()
            .filter(|(at, _)| !was_yielding && now < *at + QUICK)
            .map(|(_, unchecked)| unchecked);
        // In a loop at full speed, three checks of four only look at the clock.
        let is_racing: bool = quick.is_some_and(|unchecked| unchecked > MAX_UNCHECKED / 2);
        let must_yield: bool = can_yield
            && (!is_racing || checks & 3 == 0)
            && shared.with_turns(|turns, heartbeat| {
                self.step(turns, heartbeat / 4 * patience as u32, now)
            });
        // With a fixed period, all checks of a loop could fall on the same one of its connections.
        let most: u8 = MAX_UNCHECKED - (checks.wrapping_mul(157) >> 6);
        let unchecked: u8 = match quick {
            Some(last) if !must_yield => (last * 2 + 1).min(most),
            Some(_) | None => 0,
        };
        CHECKS.set(checks.wrapping_add(1));
        LAST_CHECK.set(Some((now, unchecked)));
        UNCHECKED.set(unchecked);
        if !must_yield {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Returns whether to yield once more. A `limit` of zero stands for no heartbeats.
    fn step(&self, turns: &mut Turns, limit: Duration, now: Instant) -> bool {
        if self.polls.load(Relaxed) == 0 {
            if limit.is_zero() || turns.of_task.is_none_or(|at| now < at + limit) {
                return false;
            }
            self.turn.store(turns.of_runtime(), Relaxed);
            turns.send_probe();
        }
        let polls: u8 = match self.polls.load(Relaxed) {
            _ if self.turn.load(Relaxed) != turns.of_runtime() => 0,
            MAX_POLLS => {
                turns.of_task = Some(now);
                0
            }
            polls => polls + 1,
        };
        self.polls.store(polls, Relaxed);
        polls > 0
    }
}
