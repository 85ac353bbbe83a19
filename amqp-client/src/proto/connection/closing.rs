//! The end of a connection.

use std::sync::Arc;
use std::time::Instant;

use amqp_codec::{ReplyCode, ShortStr, connection};

use super::{Connection, State};
use crate::error::{Closed, RequestError, Violation};
use crate::proto::after;
use crate::proto::event::Event;
use crate::proto::handshake::Handshake;
use crate::proto::publishes::PublishData;

impl<P: PublishData> Connection<P> {
    /// Closes the connection. Waits for outstanding confirms, for at most half of the close deadline. Then
    /// connection.close is sent, and the server has the rest of the deadline to reply. Ends with [`Event::Closed`]. A
    /// second call has no effect.
    pub fn close(&mut self, now: Instant, code: ReplyCode, text: ShortStr<'static>) {
        let closed = Arc::new(Closed::by_client(code, text));
        #[expect(clippy::arithmetic_side_effects, reason = "two is not zero")]
        let (drain_deadline, deadline) = (
            after(now, self.options.deadlines.close / 2),
            after(now, self.options.deadlines.close),
        );
        match self.state {
            State::Handshake { .. } => self.terminate(closed),
            State::Open => {
                self.state = State::Draining {
                    closed,
                    drain_deadline,
                    deadline,
                };
                self.close_if_drained(now);
            }
            State::Draining { .. } | State::Closing { .. } | State::Closed(_) => {}
        }
    }

    pub(super) fn close_if_drained(&mut self, now: Instant) {
        let State::Draining {
            closed,
            drain_deadline,
            deadline,
        } = &self.state
        else {
            return;
        };
        if now >= *drain_deadline
            || !self
                .channels
                .iter()
                .flatten()
                .any(|channel| channel.has_unsettled())
        {
            let (closed, deadline) = (closed.clone(), *deadline);
            self.state = State::Closing {
                closed,
                sent: false,
                deadline,
            };
        }
    }

    /// The peer broke the protocol. Closes the connection with the code of the violation.
    pub(super) fn fail(&mut self, now: Instant, violation: Violation) {
        let closed = Arc::new(Closed::by_violation(violation));
        match &self.state {
            State::Handshake { step, .. } => {
                // Specification, 2.2.4: after an error before connection.open, the socket is closed without sending
                // anything. In the step `OpenOk`, connection.open has been sent.
                if let Handshake::OpenOk { .. } = step {
                    self.send_close(&closed);
                }
                let error = self.handshake_failure(closed);
                self.fail_handshake(error);
            }
            State::Open | State::Draining { .. } | State::Closing { sent: false, .. } => {
                // Frames that the transport has not taken are discarded, so that their publishes are known to be
                // unsent.
                self.close_channels(&closed, self.shared.outgoing.handed_out());
                self.shared.outgoing.discard();
                self.send_close(&closed);
                // A violation does not extend a close that has begun.
                let deadline = match self.state {
                    State::Draining { deadline, .. } | State::Closing { deadline, .. } => deadline,
                    State::Handshake { .. } | State::Open | State::Closed(_) => {
                        after(now, self.options.deadlines.close)
                    }
                };
                self.state = State::Closing {
                    closed,
                    sent: true,
                    deadline,
                };
            }
            // The server has been sent a close already.
            State::Closing {
                closed, sent: true, ..
            } => {
                let closed = closed.clone();
                self.terminate(closed);
            }
            State::Closed(_) => {}
        }
    }

    fn close_channels(&mut self, closed: &Arc<Closed>, written: u64) {
        let channels = std::mem::take(&mut self.channels);
        let in_flight = channels
            .iter()
            .flatten()
            .map(|channel| channel.publishes_in_flight());
        let single_publish = in_flight.sum::<usize>() == 1;
        for mut channel in channels.into_iter().flatten() {
            channel.connection_closed(closed, written, single_publish, &mut self.shared);
            self.keep_outcomes(*channel);
        }
        self.timers.clear();
        for (request, method) in self.rpcs.fail_all() {
            let closed = closed.clone();
            let error = RequestError::ConnectionClosed { method, closed };
            self.shared
                .events
                .push_back(Event::Reply(request, Err(error)));
        }
    }

    /// Ends the connection. All bytes that the transport has taken count as written, because they may still be sent.
    pub(super) fn terminate(&mut self, closed: Arc<Closed>) {
        self.terminate_after(self.shared.outgoing.handed_out(), closed);
    }

    /// Ends the connection after `written` bytes of the outgoing stream. The rest is discarded.
    pub(super) fn terminate_after(&mut self, written: u64, closed: Arc<Closed>) {
        self.shared.outgoing.discard();
        match &self.state {
            State::Closed(_) => {}
            State::Handshake { .. } => {
                let error = self.handshake_failure(closed);
                self.fail_handshake(error);
            }
            State::Open | State::Draining { .. } | State::Closing { .. } => {
                self.close_channels(&closed, written);
                self.shared.events.push_back(Event::Closed(closed.clone()));
                self.state = State::Closed(closed);
            }
        }
    }

    /// Sends connection.close. Afterwards only a close-ok can be sent: channels still receive, but do not reply.
    pub(super) fn send_close(&mut self, closed: &Closed) {
        let reply_text = closed.text.as_borrowed();
        self.send(&connection::Close {
            reply_code: closed.code,
            reply_text,
            ..Default::default()
        });
        self.shared.outgoing.seal();
    }
}
