//! Handles heartbeats, and the deadlines for the handshake, for requests, for confirms and for closing.

use std::sync::Arc;
use std::time::Instant;

use super::{Connection, State, index};
use crate::error::{CloseCause, Closed};
use crate::proto::after;
use crate::proto::channel::life::Life;
use crate::proto::publishes::PublishData;

impl<P: PublishData> Connection<P> {
    /// Starts the deadlines of the publishes and requests that were made since the last call.
    pub(super) fn start_deadlines(&mut self, now: Instant) {
        self.shared.now = now;
        while let Some(number) = self.shared.needs_deadlines.pop() {
            if let Some(Some(channel)) = self.channels.get_mut(index(number)) {
                channel.start_deadlines(now, &self.shared);
            } else if number == 0 {
                self.rpcs
                    .start_deadlines(|| after(now, self.shared.deadlines.rpc));
            }
            self.set_timer(number);
        }
    }

    /// Sets a channel's timer to the channel's next deadline, unless the timer already fires earlier.
    pub(super) fn set_timer(&mut self, number: u16) {
        if let Some(Some(channel)) = self.channels.get_mut(index(number))
            && let Some(at) = channel.next_deadline()
            && channel.timer.is_none_or(|timer| at < timer)
        {
            if let Some(old_deadline) = channel.timer.replace(at) {
                self.timers.remove(&(old_deadline, number));
            }
            self.timers.insert((at, number));
        }
    }

    /// Returns the time at which [`handle_timeout`](Self::handle_timeout) must be called next. It can be in the
    /// past. Ask again after every other call. `None` means that nothing can time out.
    pub fn poll_timeout(&self) -> Option<Instant> {
        let state_deadline = match &self.state {
            State::Handshake { deadline, .. } | State::Closing { deadline, .. } => Some(*deadline),
            State::Draining { drain_deadline, .. } => Some(*drain_deadline),
            State::Open => None,
            State::Closed(_) => return self.last_frames_deadline(),
        };
        // New deadlines have to start even if the transport takes nothing, so that `poll_transmit` is not called.
        if !self.shared.needs_deadlines.is_empty() {
            return Some(self.shared.now);
        }
        let channel_deadline = self.timers.first().map(|(at, _)| *at);
        [
            state_deadline,
            channel_deadline,
            self.rpcs.next_deadline(),
            self.heartbeat.next(),
            self.shared.buffers.deadline,
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Handles all deadlines that have expired by `now`. It does no harm to call this early.
    ///
    /// Pass in all input that has arrived first. It may hold a reply or a heartbeat that came in time.
    pub fn handle_timeout(&mut self, now: Instant) {
        if let State::Closed(_) = self.state {
            return self.expire_last_frames(now);
        }
        if let Some(silence) = self.heartbeat.peer_gone(now) {
            return self.terminate(self.closed_by_timeout(CloseCause::HeartbeatTimeout(silence)));
        }
        self.send_heartbeat(now);
        self.start_deadlines(now);
        self.expire_channel_timers(now);
        self.shared.buffers.expire(now);
        while let Some((request, abandoned)) = self.rpcs.expire_one(now) {
            (self.shared.events).timed_out(request, abandoned.method(), self.shared.deadlines.rpc);
        }
        self.close_if_drained(now);
        match &self.state {
            State::Handshake { deadline, .. } if now >= *deadline => {
                let cause = CloseCause::HandshakeTimeout(self.shared.deadlines.handshake);
                self.terminate(self.closed_by_timeout(cause));
            }
            State::Closing { deadline, .. } if now >= *deadline => {
                self.terminate(self.closed_by_timeout(CloseCause::CloseTimeout));
            }
            State::Handshake { .. }
            | State::Open
            | State::Draining { .. }
            | State::Closing { .. }
            | State::Closed(_) => {}
        }
    }

    /// Returns the [`Closed`] for a timeout. A connection that was already closing keeps its original reason.
    fn closed_by_timeout(&self, cause: CloseCause) -> Arc<Closed> {
        Arc::new(match &self.state {
            State::Closing { closed, .. } => Closed {
                cause: closed.cause.clone().or(Some(cause)),
                ..Closed::clone(closed)
            },
            State::Handshake { .. } | State::Open | State::Draining { .. } | State::Closed(_) => {
                Closed::by_transport(cause)
            }
        })
    }

    fn expire_channel_timers(&mut self, now: Instant) {
        while let Some(&(at, number)) = self.timers.first()
            && at <= now
        {
            self.timers.pop_first();
            let Some(Some(channel)) = self.channels.get_mut(index(number)) else {
                continue;
            };
            channel.timer = None;
            channel.expire(now, &mut self.shared);
            match channel.life == Life::Free {
                true => self.free_channel(number),
                false => self.set_timer(number),
            }
        }
    }
}
