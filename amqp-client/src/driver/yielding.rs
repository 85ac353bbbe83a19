//! Makes a task yield if its calls keep being ready while it holds its thread.
//!
//! A loop that works synchronously on buffered deliveries never has to wait. On a runtime with one
//! thread, no connection could then send an ack or a heartbeat. tokio's own budget does not help,
//! because it counts calls and not time.
//!
//! The state belongs to the thread, because a held thread stops all connections that run on it. A
//! *probe* is a waker that the runtime keeps until it has polled its sockets and timers. If a probe
//! has been out for too long, calls stay pending until it is back. Outside of tokio's scheduler a
//! probe is back at once, so nothing yields there.
//!
//! A pending call wakes its own task, and leaves only the probe to the runtime. Otherwise another
//! executor that blocks a thread of the runtime would wait for ever.

use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use tokio::time::Instant;

/// How long a reader may hold its thread. The acks of this time are joined.
const TIME_SLICE: Duration = Duration::from_millis(100);
/// Stands in for the interval of a connection without heartbeats.
const DEFAULT_HEARTBEAT: Duration = Duration::from_secs(60);
/// The clock costs a tenth of a publish. So after each run of this many quick checks, one more call
/// goes unchecked, up to `MAX_UNCHECKED`.
const CHECKS_PER_STEP: u8 = 4;
const MAX_UNCHECKED: u8 = 15;
/// After this many polls the probe is taken to be out of reach. tokio needs 61 by default.
const MAX_POLLS: u16 = 1024;

thread_local! {
    /// How many more calls go on without a check.
    static UNCHECKED: Cell<u8> = const { Cell::new(0) };
    static THREAD: RefCell<Thread> = RefCell::new(Thread::new());
}

pub(super) trait HasHeartbeat {
    /// The interval in seconds, or 0 without heartbeats.
    fn heartbeat(&self) -> u16;
}

/// Call this before a stream takes its next item.
#[inline]
pub(crate) fn poll_time_slice(cx: &Context<'_>) -> Poll<()> {
    match goes_unchecked() {
        true => Poll::Ready(()),
        false => check(cx.waker(), Limit::TimeSlice),
    }
}

/// Like [`poll_time_slice`], but yields only when heartbeats are at risk. This is for calls that
/// others could overtake while they are pending.
#[inline(always)]
pub(super) fn poll_heartbeat_slice(cx: &Context<'_>, connection: &impl HasHeartbeat) -> Poll<()> {
    match goes_unchecked() {
        true => Poll::Ready(()),
        false => check(cx.waker(), Limit::Heartbeat(connection)),
    }
}

#[inline(always)]
fn goes_unchecked() -> bool {
    let (left, is_due) = UNCHECKED.get().overflowing_sub(1);
    // If a check is due, it sets the count.
    UNCHECKED.set(left);
    !is_due
}

#[derive(Clone, Copy)]
enum Limit<'a> {
    TimeSlice,
    Heartbeat(&'a dyn HasHeartbeat),
}

#[cold]
fn check(waker: &Waker, limit: Limit<'_>) -> Poll<()> {
    // The state is gone if the thread is ending.
    let must_yield = THREAD.try_with(|thread| thread.borrow_mut().must_yield(waker, limit));
    if must_yield != Ok(true) {
        return Poll::Ready(());
    }
    waker.wake_by_ref();
    Poll::Pending
}

/// It is out while the runtime has a reference to it.
struct Probe;

impl Wake for Probe {
    fn wake(self: Arc<Self>) {}
}

struct Thread {
    probe: Arc<Probe>,
    slice_ends: Instant,
    last_check: Instant,
    /// How many checks in a row have come within a time slice of the one before.
    quick_checks: u8,
    /// How many calls have yielded in this slice.
    polls: u16,
    /// The tasks whose streams wait for the probe, by the addresses of their wakers.
    waiting: Vec<usize>,
    /// Those that waited for the last probe. Each gets a slice of its own, or one reader could keep
    /// the others waiting for ever.
    released: Vec<usize>,
}

impl Thread {
    fn new() -> Self {
        let now: Instant = Instant::now();
        Thread {
            probe: Arc::new(Probe),
            slice_ends: now + TIME_SLICE,
            last_check: now,
            quick_checks: 0,
            polls: 0,
            waiting: Vec::new(),
            released: Vec::new(),
        }
    }

    fn must_yield(&mut self, waker: &Waker, limit: Limit<'_>) -> bool {
        let now: Instant = Instant::now();
        let is_over: bool = now >= self.slice_ends;
        // Only comparisons are cheap, so the subtraction is left for the end of a slice.
        self.quick_checks = match is_over && now - self.last_check >= TIME_SLICE {
            true => 0,
            false => self.quick_checks.saturating_add(1),
        };
        self.last_check = now;
        UNCHECKED.set((self.quick_checks / CHECKS_PER_STEP).min(MAX_UNCHECKED));
        // A probe costs the runtime a system call, so quick calls send only one for each slice.
        (is_over || self.quick_checks < CHECKS_PER_STEP) && self.is_held(now, waker, limit)
    }

    /// Begins a new slice if the probe is back. Otherwise returns whether the caller must wait for it.
    #[inline(never)]
    fn is_held(&mut self, now: Instant, waker: &Waker, limit: Limit<'_>) -> bool {
        let task: usize = waker.data().addr();
        if Arc::strong_count(&self.probe) == 1 {
            self.send_probe();
            self.begin_slice(now);
        }
        if let Some(index) = self.released.iter().position(|released| *released == task) {
            self.released.swap_remove(index);
            self.slice_ends = now + TIME_SLICE;
        }
        // A waker without data wakes nobody. Its caller, such as `now_or_never`, would take
        // `Pending` to mean that there is nothing.
        if now < self.slice_ends || task == 0 {
            return false;
        }
        let held: Duration = now - self.slice_ends + TIME_SLICE;
        match limit {
            Limit::Heartbeat(connection) if held < quarter_of(connection.heartbeat()) => {
                return false;
            }
            Limit::TimeSlice if !self.waiting.contains(&task) => self.waiting.push(task),
            Limit::Heartbeat(_) | Limit::TimeSlice => {}
        }
        self.quick_checks = 0;
        UNCHECKED.set(0);
        self.polls += 1;
        if self.polls == MAX_POLLS {
            self.begin_slice(now);
        }
        true
    }

    fn send_probe(&self) {
        let probe: Waker = Waker::from(self.probe.clone());
        let _ = pin!(tokio::task::yield_now()).poll(&mut Context::from_waker(&probe));
    }

    fn begin_slice(&mut self, now: Instant) {
        self.slice_ends = now + TIME_SLICE;
        self.polls = 0;
        self.released = std::mem::take(&mut self.waiting);
    }
}

/// A heartbeat is due after half of the interval. Its timer fires in one yield, and its task may
/// run only in the next.
fn quarter_of(heartbeat: u16) -> Duration {
    match heartbeat {
        0 => DEFAULT_HEARTBEAT / 4,
        seconds => Duration::from_secs(seconds.into()) / 4,
    }
}
