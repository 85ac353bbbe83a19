//! The deadlines of the handshake, of confirms and of closes, and the heartbeat.

use std::sync::Arc;
use std::time::Instant;

use amqp_codec::frame;

use super::{Connection, State, index};
use crate::error::{CloseCause, Closed};
use crate::proto::channel::Mode;
use crate::proto::publishes::PublishData;

impl<P: PublishData> Connection<P> {
    /// Starts the confirm timeout of all publishes since the last call. [`poll_transmit`](Self::poll_transmit) does
    /// this too, so the owner needs `start_confirm_timeouts` only while the transport is not writable.
    pub fn start_confirm_timeouts(&mut self, now: Instant) {
        while let Some(number) = self.shared.needs_deadlines.pop() {
            if let Some(Some(channel)) = self.channels.get_mut(index(number)) {
                channel.needs_deadlines = false;
                if let Mode::Confirm(publishes) = &mut channel.mode {
                    publishes.start_confirm_timeouts(now);
                }
            }
            self.set_timer(number);
        }
    }

    /// Sets the timer of a channel to the next deadline of its publishes.
    pub(super) fn set_timer(&mut self, number: u16) {
        if let Some(Some(channel)) = self.channels.get_mut(index(number))
            && let Mode::Confirm(publishes) = &channel.mode
            && let Some(at) = publishes.next_deadline()
            && channel.timer.is_none_or(|timer| at < timer)
        {
            if let Some(later) = channel.timer.replace(at) {
                self.timers.remove(&(later, number));
            }
            self.timers.insert((at, number));
        }
    }

    /// The time at which [`handle_timeout`](Self::handle_timeout) has to be called.
    pub fn poll_timeout(&self) -> Option<Instant> {
        let of_state = match &self.state {
            State::Handshake { deadline, .. } | State::Closing { deadline, .. } => Some(*deadline),
            State::Draining { drain_deadline, .. } => Some(*drain_deadline),
            State::Open => None,
            State::Closed(_) => return None,
        };
        let of_confirms = self.timers.first().map(|(at, _)| *at);
        [of_state, of_confirms, self.heartbeat.next()]
            .into_iter()
            .flatten()
            .min()
    }

    /// Handles the deadlines up to `now`.
    pub fn handle_timeout(&mut self, now: Instant) {
        if let State::Closed(_) = self.state {
            return;
        }
        if let Some(silence) = self.heartbeat.peer_gone(now) {
            return self.terminate(self.closed_by_timeout(CloseCause::HeartbeatTimeout(silence)));
        }
        self.send_heartbeat(now);
        self.expire_confirms(now);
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

    /// Sends a heartbeat if one is due. Does not check for a silent peer, so the owner can call this while it still has
    /// unhandled input.
    pub fn send_heartbeat(&mut self, now: Instant) {
        if !self.heartbeat.is_due(now) {
            return;
        }
        // Bytes that already wait to be sent serve as a heartbeat.
        if self.shared.outgoing.is_empty() {
            #[expect(clippy::expect_used, reason = "independent of the peer")]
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

    fn expire_confirms(&mut self, now: Instant) {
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
            self.set_timer(number);
        }
    }
}
