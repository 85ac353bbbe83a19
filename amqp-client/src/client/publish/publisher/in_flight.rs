//! Drives the publishes of a sink, so that they go on while nobody polls the sink.
//!
//! One task serves them all. A task for each would cost as much as the publish, and would have to
//! poll its publish once more, only to replace the waker of the first poll. That poll cannot be left
//! to a task, because it gives the message its place in the order.
//!
//! # The states of a future
//! The lock is not held during a poll, so a future moves out of the shared state for each one:
//!
//! | state | the future is | its slot is | next state |
//! |---|---|---|---|
//! | polled | with the caller of `start`, or with the task | `Empty` | waiting if it is pending, else ended |
//! | polled and woken | the same | `Empty`, with `is_woken` | scheduled if it is pending, else ended |
//! | waiting | in its slot | `Waiting` | scheduled, at a wake |
//! | scheduled | in `woken` | `Empty`, with `is_woken` | polled, in a turn of the task |
//! | ended | dropped. `start` returns its output, or the task puts that into `ended` | `Empty` | none. The owner may use the index again once it has the output |
//!
//! A wake during a poll finds no future to schedule, so `is_woken` keeps it until the poll is over.
//! The task clears that flag before each of its polls.
//!
//! The task ends only with the set or with the runtime. It then drops the futures that are waiting
//! or scheduled, and clears `has_task`. From then on, a future that is pending is dropped too.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread;

use tokio::runtime::Handle;
use tokio::task::JoinSet;

use crate::boxed::Boxed;
use crate::mutex::Mutex;

/// The task yields after so many polls, as tokio's budget would make it.
const POLLS_PER_TURN: usize = 128;

/// A set of futures, each at a small index. Dropping the set aborts them.
pub(super) struct InFlight<T> {
    shared: Arc<Shared<T>>,
    /// By their index. A late wake costs the next future of that index only a poll.
    wakers: Vec<Waker>,
    _task: JoinSet<()>,
}

/// The index of a future, and its output or its panic.
pub(super) type Ended<T> = (usize, thread::Result<T>);

struct Shared<T> {
    /// Futures are polled and dropped, and wakers are woken, outside of this lock.
    state: Mutex<State<T>>,
    /// Is woken when futures have ended, or the task has.
    owner: Waker,
}

struct State<T> {
    slots: Vec<Slot<T>>,
    woken: VecDeque<(usize, Waiting<T>)>,
    ended: VecDeque<Ended<T>>,
    /// Is set while the task sleeps.
    task: Option<Waker>,
    has_task: bool,
}

enum Slot<T> {
    Waiting(Waiting<T>),
    /// The slot is free, or its future is in `woken` or is being polled.
    Empty {
        is_woken: bool,
    },
}

struct Waiting<T> {
    future: Boxed<'static, T>,
    waker: Waker,
}

impl<T: Send + 'static> InFlight<T> {
    pub(super) fn new(runtime: &Handle, owner: Waker) -> Self {
        let state = Mutex::new(State {
            slots: Vec::new(),
            woken: VecDeque::new(),
            ended: VecDeque::new(),
            task: None,
            has_task: true,
        });
        let shared = Arc::new(Shared { state, owner });
        let task = Task(shared.clone());
        let mut tasks = JoinSet::new();
        tasks.spawn_on(poll_fn(move |cx| task.poll(cx)), runtime);
        InFlight {
            shared,
            wakers: Vec::new(),
            _task: tasks,
        }
    }

    /// Polls a future once, and leaves it to the task unless it has ended. No other future in the
    /// set may have this index.
    pub(super) fn start(&mut self, index: usize, mut future: Boxed<'static, T>) -> Poll<T> {
        while self.wakers.len() <= index {
            let slot = SlotWaker(self.shared.clone(), self.wakers.len());
            self.wakers.push(Arc::new(slot).into());
            (self.shared.state.lock().slots).push(Slot::Empty { is_woken: false });
        }
        let waker = self.wakers[index].clone();
        let polled = future.as_mut().poll(&mut Context::from_waker(&waker));
        if polled.is_pending() {
            self.shared.put(index, Waiting { future, waker });
        }
        polled
    }

    /// Returns `Ready(None)` if the runtime has ended, and has dropped the remaining futures.
    pub(super) fn next_ended(&self) -> Poll<Option<Ended<T>>> {
        let mut state = self.shared.state.lock();
        match state.ended.pop_front() {
            None if state.has_task => Poll::Pending,
            ended => Poll::Ready(ended),
        }
    }
}

impl<T> Shared<T> {
    /// Keeps a future that is pending.
    fn put(&self, index: usize, waiting: Waiting<T>) {
        let mut state = self.state.lock();
        if !state.has_task {
            drop(state);
            self.owner.wake_by_ref();
        } else if let Slot::Empty { is_woken: true } = state.slots[index] {
            let task = state.schedule(index, waiting);
            drop(state);
            task.into_iter().for_each(Waker::wake);
        } else {
            state.slots[index] = Slot::Waiting(waiting);
        }
    }
}

impl<T> State<T> {
    /// Returns the waker of the task, if that sleeps.
    fn schedule(&mut self, index: usize, waiting: Waiting<T>) -> Option<Waker> {
        self.woken.push_back((index, waiting));
        self.task.take()
    }
}

struct SlotWaker<T>(Arc<Shared<T>>, usize);

impl<T> Wake for SlotWaker<T> {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let SlotWaker(shared, index) = &**self;
        let mut state = shared.state.lock();
        let woken = |slot| std::mem::replace(slot, Slot::Empty { is_woken: true });
        if let Some(Slot::Waiting(waiting)) = state.slots.get_mut(*index).map(woken) {
            let task = state.schedule(*index, waiting);
            drop(state);
            task.into_iter().for_each(Waker::wake);
        }
    }
}

struct Task<T>(Arc<Shared<T>>);

impl<T> Task<T> {
    /// Never completes. A future that wakes itself waits for the next turn.
    fn poll(&self, cx: &Context<'_>) -> Poll<()> {
        let Task(shared) = self;
        let mut state = shared.state.lock();
        let count = state.woken.len().min(POLLS_PER_TURN);
        let turn = Vec::from_iter(state.woken.drain(..count));
        for (index, _) in &turn {
            state.slots[*index] = Slot::Empty { is_woken: false };
        }
        drop(state);

        let mut ended = Vec::with_capacity(count);
        for (index, mut waiting) in turn {
            let mut cx = Context::from_waker(&waiting.waker);
            match catch_unwind(AssertUnwindSafe(|| waiting.future.as_mut().poll(&mut cx))) {
                Ok(Poll::Pending) => shared.put(index, waiting),
                Ok(Poll::Ready(output)) => ended.push((index, Ok(output))),
                Err(panic) => ended.push((index, Err(panic))),
            }
        }

        let has_ended = !ended.is_empty();
        let mut state = shared.state.lock();
        state.ended.extend(ended);
        let has_more = !state.woken.is_empty();
        state.task = (!has_more).then(|| cx.waker().clone());
        drop(state);
        if has_more {
            cx.waker().wake_by_ref();
        }
        if has_ended {
            shared.owner.wake_by_ref();
        }
        Poll::Pending
    }
}

/// The wakers of the futures refer to the state, so nothing else would free it.
impl<T> Drop for Task<T> {
    fn drop(&mut self) {
        let Task(shared) = self;
        let mut state = shared.state.lock();
        state.has_task = false;
        let futures = (
            std::mem::take(&mut state.slots),
            std::mem::take(&mut state.woken),
        );
        state.task = None;
        drop(state);
        drop(futures);
        shared.owner.wake_by_ref();
    }
}
