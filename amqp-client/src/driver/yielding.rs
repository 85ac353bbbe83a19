//! Makes a call yield if the program keeps the connection's task from sending heartbeats.
//!
//! A loop that works synchronously on buffered deliveries never has to wait. On a runtime with one
//! thread, the task then sends nothing, and the broker ends the connection. tokio's own budget does
//! not help, because it counts calls and not time.
//!
//! A program can notice a yield: `select!` takes another branch, a publish can be overtaken, and a
//! `timeout` around the call can fire if other tasks use the thread meanwhile. So a call yields only
//! if the connection's task is overdue: it has not run for 3/4 of the heartbeat interval, or for a
//! whole one if the call publishes. Left alone, that task runs twice in each interval.
//!
//! # How long a call yields
//! The call hands the runtime a probe, which comes back once the runtime has polled its sockets and
//! timers, or at once outside of tokio. Until then the call wakes itself and returns `Pending`. After
//! [`MAX_POLLS`] polls it gives up, and calls with its [`Patience`] do not yield for [`REST`].
//!
//! # How often a call checks
//! A check reads the clock, which costs a tenth of a publish. So a thread leaves a gap of unchecked
//! calls while its checks are [`QUICK`]. The gap grows as 0, 1, 3, 7 and then 12 to 15 calls, and is
//! 0 again after a slow check or a yield. With a gap above 7, only every fourth quick check looks at
//! the connection. A loop that turns slow is thus noticed within 300 ms and 16 more calls.

use std::borrow::Borrow;
use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering::Relaxed};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use super::state::{Shared, Turns};

/// A call yields at most so often in a row. By default tokio polls its sockets and timers after 61
/// polls of tasks, so this is enough unless the thread that has the probe is blocked.
const MAX_POLLS: u8 = u8::MAX;

/// How long calls go on without yielding after one has given up. If another executor blocks the
/// runtime's thread, each yield is in vain, and resting keeps their cost low. But if the probe was
/// only with another busy worker thread, resting for long would let the heartbeats be missed.
const REST: Duration = Duration::from_millis(10);

/// A check is quick if it comes within this time of the thread's last one.
const QUICK: Duration = Duration::from_millis(100);

/// The largest gap between two checks, in calls.
const MAX_UNCHECKED: u8 = 15;

thread_local! {
    /// How many more calls go on without a check.
    static UNCHECKED: Cell<u8> = const { Cell::new(0) };
    /// The time of the last check, and how many calls it has left unchecked.
    static LAST_CHECK: Cell<Option<(Instant, u8)>> = const { Cell::new(None) };
    /// Counts the checks, to vary their gap and to choose those that take the lock.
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
        // The subtraction overflows when no unchecked call is left.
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
        // The last gap, if this check is quick.
        let quick: Option<u8> = LAST_CHECK
            .get()
            .filter(|(at, _)| !was_yielding && now < *at + QUICK)
            .map(|(_, unchecked)| unchecked);
        // In a loop at full speed, three checks of four only look at the clock.
        let is_racing: bool = quick.is_some_and(|unchecked| unchecked > MAX_UNCHECKED / 2);
        let must_yield: bool = can_yield
            && (!is_racing || checks.is_multiple_of(4))
            && shared.with_turns(|turns, heartbeat| {
                self.step(turns, heartbeat / 4 * patience as u32, now)
            });
        // With a fixed gap, all checks of a loop could fall on the same one of its connections.
        // Multiples of 157 spread evenly over a byte, so its top two bits give an irregular 0 to 3.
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

    /// Returns whether to yield once more. The task is overdue if it has not run for `limit`, which
    /// is zero without heartbeats.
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
                // The task counts as overdue at `of_task + limit`, which is now the end of the rest.
                turns.of_task = (now + REST).checked_sub(limit);
                0
            }
            polls => polls + 1,
        };
        self.polls.store(polls, Relaxed);
        polls > 0
    }
}
