//! Handles heartbeats, and the deadlines for the handshake, for confirms and for closing.

use std::sync::Arc;
use std::time::Instant;

use amqp_codec::frame;

use super::{Connection, State, index};
use crate::error::{CloseCause, Closed};
use crate::proto::channel::Mode;
use crate::proto::publishes::PublishData;

impl<P: PublishData> Connection<P> {
    /// Starts the confirm timeout for every publish made since the last call. [`poll_transmit`](Self::poll_transmit)
    /// calls this method, so a direct call is needed only while the transport is not writable.
    pub fn start_confirm_timeouts(&mut self, now: Instant) {
        while let Some(number) = self.shared.needs_deadlines.pop() {
            if let Some(Some(channel)) = self.channels.get_mut(index(number)) {
                channel.needs_deadlines = false;
                if let Mode::Confirm(publishes) = &mut channel.mode {
                    publishes.start_confirm_timeouts(now);
                }
                channel.start_close_timeout(now, self.options.deadlines.close, &self.shared);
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

    /// Returns the time at which [`handle_timeout`](Self::handle_timeout) must be called next.
    pub fn poll_timeout(&self) -> Option<Instant> {
        let state_deadline = match &self.state {
            State::Handshake { deadline, .. } | State::Closing { deadline, .. } => Some(*deadline),
            State::Draining { drain_deadline, .. } => Some(*drain_deadline),
            State::Open => None,
            State::Closed(_) => return None,
        };
        let confirm_deadline = self.timers.first().map(|(at, _)| *at);
        [state_deadline, confirm_deadline, self.heartbeat.next()]
            .into_iter()
            .flatten()
            .min()
    }

    /// Handles all deadlines that have expired by `now`.
    pub fn handle_timeout(&mut self, now: Instant) {
        if let State::Closed(_) = self.state {
            return;
        }
        if let Some(silence) = self.heartbeat.peer_gone(now) {
            return self.terminate(self.closed_by_timeout(CloseCause::HeartbeatTimeout(silence)));
        }
        self.send_heartbeat(now);
        self.expire_channel_timers(now);
        self.close_if_drained(now);
        match &self.state {
            State::Handshake { deadline, .. } if now >= *deadline => {
                let cause = CloseCause::HandshakeTimeout(self.options.deadlines.handshake);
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

    /// Sends a heartbeat if one is due. This method does not check whether the peer has been silent for too long, so it
    /// is safe to call while received input is still waiting to be handled.
    pub fn send_heartbeat(&mut self, now: Instant) {
        if !self.heartbeat.is_due(now) {
            return;
        }
        // If other bytes are waiting to be sent, no heartbeat frame is needed, because any traffic counts as a
        // heartbeat.
        if self.shared.outgoing.is_empty() {
            #[expect(clippy::expect_used, reason = "writing to a `Vec` cannot fail")]
            self.shared.outgoing.write_even_if_sealed(|buf| {
                frame::encode_heartbeat(buf).expect("a vector has room");
            });
        }
        self.heartbeat.sent(now);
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
            if let Mode::Confirm(publishes) = &mut channel.mode {
                publishes.expire(now, &mut self.shared.report(channel.id));
                channel.close_if_settled(&mut self.shared);
            }
            channel.close_if_overdue(now, &mut self.shared);
            self.set_timer(number);
        }
    }
}
