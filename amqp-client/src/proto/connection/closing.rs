//! Closes a connection, either gracefully or after an error.

use std::sync::Arc;
use std::time::Instant;

use amqp_codec::{ContentError, DecodeErrorKind, ReplyCode, ShortStr, connection};

use super::{Connection, State};
use crate::error::{Closed, RequestError, Violation, short_text};
use crate::proto::after;
use crate::proto::buffers::Buffers;
use crate::proto::event::Event;
use crate::proto::handshake::Handshake;
use crate::proto::held_back::Wait;
use crate::proto::ids::ChannelId;
use crate::proto::publishes::PublishData;

impl<P: PublishData> Connection<P> {
    /// Starts to close the connection. The connection first waits for outstanding confirms and commits, and on RabbitMQ
    /// for acks to take effect, for at most half of the close deadline. It then sends connection.close, and the server
    /// has the remaining time to reply.
    /// [`Event::Closed`] reports that the close is complete. A second call has no effect.
    ///
    /// Of other requests, the close waits only for a get without acks. Deliveries can be settled only until the
    /// connection has stopped waiting, which may be at once.
    pub fn close(&mut self, now: Instant, code: ReplyCode, text: ShortStr<'static>) {
        let closed = Arc::new(Closed::by_client(code, text));
        let (drain_deadline, deadline) = (
            after(now, Wait::Reply.limit(self.shared.deadlines.close)),
            after(now, self.shared.deadlines.close),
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

    /// Of the channels that are closing, the one whose number will probably be free first.
    pub(crate) fn closing_channel(&self) -> Option<ChannelId> {
        let channels = self.channels.iter().flatten();
        let closing = channels.filter(|channel| channel.is_closing());
        let first = closing.min_by_key(|channel| {
            let has_to_wait = channel.wait_before_close(&self.shared).is_some();
            (has_to_wait, channel.id.incarnation)
        });
        first.map(|channel| channel.id)
    }

    pub(super) fn close_if_drained(&mut self, now: Instant) {
        let State::Draining {
            closed,
            drain_deadline,
            deadline,
        } = &mut self.state
        else {
            return;
        };
        let channels = self.channels.iter().flatten();
        let wait = channels
            .filter_map(|it| it.wait_before_close(&self.shared))
            .max();
        if let Some(wait) = wait {
            *drain_deadline =
                after(now, wait.limit(self.shared.deadlines.close)).min(*drain_deadline);
        }
        if wait.is_none() || now >= *drain_deadline {
            let (closed, deadline) = (closed.clone(), *deadline);
            for channel in self.channels.iter_mut().flatten() {
                channel.send_all_deferred(&mut self.shared);
            }
            self.state = State::Closing {
                closed,
                sent: false,
                deadline,
            };
        }
    }

    /// Handles a protocol violation by the peer. Closes the connection with the violation's reply code.
    pub(super) fn fail(&mut self, now: Instant, violation: Violation) {
        let closed = Arc::new(self.closed_by_violation(violation));
        match &self.state {
            State::Handshake { step, .. } => {
                // If an error occurs before connection.open, the socket must be closed without sending anything
                // (specification, section 2.2.4). connection.open has been sent only in the `OpenOk` step.
                if let Handshake::OpenOk { .. } = step {
                    self.send_close(&closed);
                }
                let error = self.handshake_failure(closed);
                self.fail_handshake(error);
            }
            State::Open | State::Draining { .. } | State::Closing { sent: false, .. } => {
                // Discards the frames that the transport has not taken yet. The publishes in those frames can therefore
                // be reported as never written.
                self.close_channels(&closed, self.shared.outgoing.handed_out());
                self.shared.outgoing.discard();
                self.send_close(&closed);
                // If the connection is already closing, the original deadline still applies.
                let deadline = match self.state {
                    State::Draining { deadline, .. } | State::Closing { deadline, .. } => deadline,
                    State::Handshake { .. } | State::Open | State::Closed(_) => {
                        after(now, self.shared.deadlines.close)
                    }
                };
                self.state = State::Closing {
                    closed,
                    sent: true,
                    deadline,
                };
            }
            // The client has already sent connection.close, so it ends the connection without sending another.
            State::Closing {
                closed, sent: true, ..
            } => {
                let closed = closed.clone();
                self.terminate(closed);
            }
            State::Closed(_) => {}
        }
    }

    /// Names the option that may accept what the peer has sent.
    fn closed_by_violation(&self, violation: Violation) -> Closed {
        let frame_max: Option<u32> = self.negotiated.map(|it| it.frame_max);
        let is_about_a_body_frame: bool = match &violation {
            Violation::Content(error) => *error == ContentError::UnexpectedBody,
            Violation::Decode(error) => {
                matches!(error.kind, DecodeErrorKind::FrameTooLarge { max, .. } if Some(max) == frame_max)
            }
            _ => false,
        };
        let mut closed = Closed::by_violation(violation);
        if is_about_a_body_frame && !self.shared.bounds.has_lenient_body_frames {
            closed.text = short_text(&format!(
                "{}; if the broker sends empty or oversized body frames, use ConnectOptions::lenient_body_frames",
                closed.text
            ));
        }
        closed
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
        self.shared.needs_deadlines.clear();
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

    /// Ends the connection and discards all buffered output. Only the first `written` bytes of the outgoing stream
    /// count as written.
    pub(super) fn terminate_after(&mut self, written: u64, closed: Arc<Closed>) {
        let written: u64 = written.min(self.shared.outgoing.handed_out());
        self.shared.outgoing.discard();
        self.shared.buffers = Buffers::new();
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

    /// Sends connection.close. After this call, connection.close-ok is the only method that can be sent. Channels still
    /// handle incoming frames, but their replies are dropped.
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
