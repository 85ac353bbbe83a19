//! When the connection's task and its runtime have had their turns, for
//! [`yielding`](crate::driver::yielding).

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use std::time::{Duration, Instant};

use super::{Shared, State};

#[derive(Default)]
pub(in crate::driver) struct Turns {
    /// When the task has last run. A call that gives up yielding sets a later time, to get a rest.
    pub(in crate::driver) of_task: Option<Instant>,
    /// How many probes have come back.
    of_runtime: u8,
    probe: Option<Arc<Probe>>,
}

/// A waker that the runtime keeps until it has polled its sockets and timers.
struct Probe;

#[allow(
    clippy::manual_noop_waker,
    reason = "the reference count tells when the runtime has dropped the waker"
)]
impl Wake for Probe {
    fn wake(self: Arc<Self>) {}
}

impl Turns {
    /// Returns a number that changes with the runtime's first turn after a probe.
    pub(in crate::driver) fn of_runtime(&mut self) -> u8 {
        let is_back = |probe: &mut Arc<Probe>| Arc::strong_count(probe) == 1;
        if self.probe.take_if(is_back).is_some() {
            self.of_runtime = self.of_runtime.wrapping_add(1);
        }
        self.of_runtime
    }

    /// Does nothing while a probe is out. Outside of tokio's scheduler, it is back at once.
    pub(in crate::driver) fn send_probe(&mut self) {
        if self.probe.is_none() {
            let probe: Waker = Waker::from(self.probe.insert(Arc::new(Probe)).clone());
            let _ = pin!(tokio::task::yield_now()).poll(&mut Context::from_waker(&probe));
        }
    }
}

impl Shared {
    /// Also passes the heartbeat interval, which is zero without heartbeats or after the end.
    pub(in crate::driver) fn with_turns<R>(
        &self,
        act: impl FnOnce(&mut Turns, Duration) -> R,
    ) -> R {
        let state: &mut State = &mut self.state.lock();
        let seconds: u16 = match (state.conn.negotiated(), state.conn.closed()) {
            (Some(tune), None) => tune.heartbeat,
            _ => 0,
        };
        act(&mut state.turns, Duration::from_secs(seconds.into()))
    }
}
