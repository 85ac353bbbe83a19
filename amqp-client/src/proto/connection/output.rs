//! The output of a connection: bytes to send, events, and *spent* message bodies (bodies that are no longer needed).

use std::collections::VecDeque;
use std::time::Instant;

use amqp_codec::link::Batch;
use bytes::Bytes;

use super::{Connection, State, index};
use crate::proto::channel::{Channel, Mode};
use crate::proto::delivery::Delivery;
use crate::proto::event::Event;
use crate::proto::ids::{ConsumerId, PublishId, PublishSeq};
use crate::proto::publishes::{PublishData, PublishState};

impl<P: PublishData> Connection<P> {
    /// Swaps the bytes to send into `batch`, which must be empty. Returns `false` if there is nothing to send.
    pub fn poll_transmit(&mut self, now: Instant, batch: &mut Batch) -> bool {
        self.start_confirm_timeouts(now);
        self.send_acks();
        self.pump();
        if let State::Closing {
            closed,
            sent: sent @ false,
            ..
        } = &mut self.state
            && self.shared.outgoing.backlogs_are_empty()
        {
            // Drops all further replies to the server, so that they cannot delay the close.
            self.shared.outgoing.seal();
            // Sends connection.close only after all earlier batches are written. As a result, `sent == true` implies
            // that the transport has accepted all publishes.
            if self.shared.outgoing.is_empty() {
                *sent = true;
                let closed = closed.clone();
                self.send_close(&closed);
            }
        }
        if self.shared.outgoing.is_empty() {
            return false;
        }
        self.heartbeat.sent(now);
        self.shared.outgoing.hand_out(batch);
        true
    }

    /// Stops producing output. Call this method when the transport can no longer be written to. The connection still
    /// handles input, which may reveal why the server closed the connection, but sends no replies.
    pub fn stop_sending(&mut self) {
        self.shared.outgoing.seal();
    }

    /// Whether the connection has ended but still has a frame to send. That frame is either a close-ok for the peer's
    /// close, or a connection.close for which the client awaits no reply.
    pub fn has_final_frames(&self) -> bool {
        self.closed().is_some() && !self.shared.outgoing.is_empty()
    }

    fn send_acks(&mut self) {
        if self.shared.has_acks.is_empty() {
            return;
        }
        let mut numbers: Vec<u16> = std::mem::take(&mut self.shared.has_acks);
        for number in numbers.drain(..) {
            if let Some(Some(channel)) = self.channels.get_mut(index(number)) {
                channel.send_listed_acks(&mut self.shared);
            }
        }
        self.shared.has_acks = numbers;
    }

    /// Moves frames from each channel's backlog to the outgoing buffer. A backlog holds the unsent part of a large
    /// message body, and all later frames of the same channel.
    fn pump(&mut self) {
        let mut turn = self.shared.outgoing.first_turn();
        while let Some(number) = turn {
            if let Some(Some(channel)) = self.channels.get_mut(index(number)) {
                let Channel { mode, backlog, .. } = &mut **channel;
                self.shared.outgoing.pump(number, backlog, |mark, start| {
                    if let Mode::Confirm(publishes) = mode {
                        publishes.set_start(PublishSeq(mark), start);
                    }
                });
            }
            turn = self.shared.outgoing.next_turn();
        }
    }

    /// Returns the next event. An [`Event::Settled`] moves the outcome out of the connection, so later calls to
    /// [`publish_state`](Self::publish_state) return [`PublishState::Missing`] for that publish.
    pub fn poll_event(&mut self) -> Option<Event<P>> {
        while let Some((id, data)) = self.shared.events.next_settled() {
            if let PublishState::Settled(outcome) = self.publish_state(&id.channel, id.seq) {
                return Some(Event::Settled(id, data, outcome));
            }
        }
        self.poll_other_event()
    }

    /// Returns the next event other than [`Event::Settled`]. Use [`take_settled`](Self::take_settled) to get the
    /// settled publishes.
    #[inline]
    pub fn poll_other_event(&mut self) -> Option<Event<P>> {
        self.shared.events.pop_front()
    }

    /// Whether [`poll_event`](Self::poll_event) would return an event.
    pub fn has_events(&self) -> bool {
        !self.shared.events.is_empty()
    }

    /// Moves the settled publishes (the publishes that have an outcome) into `taken`, which must be empty. Get each
    /// outcome from [`publish_state`](Self::publish_state). Alternatively, [`poll_event`](Self::poll_event) returns
    /// each publish with its outcome.
    pub fn take_settled(&mut self, taken: &mut VecDeque<(PublishId, P)>) {
        self.shared.events.take_settled(taken);
    }

    /// Whether [`take_spent_bodies`](Self::take_spent_bodies) would return a body.
    #[inline]
    pub fn has_spent_bodies(&self) -> bool {
        self.shared.outgoing.has_spent_bodies()
    }

    /// Moves the message bodies that are no longer needed into `taken`, which must be empty. Do not hold a lock while
    /// dropping the bodies, because dropping a body can run application code.
    #[inline]
    pub fn take_spent_bodies(&mut self, taken: &mut Vec<Bytes>) {
        debug_assert!(taken.is_empty(), "`taken` must be empty");
        std::mem::swap(self.shared.outgoing.bodies_to_drop(), taken);
    }

    /// Stores a body that the caller no longer needs, so that the body can be dropped later without holding a lock.
    /// [`take_spent_bodies`](Self::take_spent_bodies) returns the stored bodies.
    pub fn defer_drop(&mut self, body: Bytes) {
        self.shared.outgoing.bodies_to_drop().push(body);
    }

    /// Moves the pending deliveries into `taken`, which must be empty. This method is faster than getting each delivery
    /// from [`poll_event`](Self::poll_event) as an [`Event::Delivered`].
    pub fn take_delivered(&mut self, taken: &mut VecDeque<(ConsumerId, Delivery)>) {
        self.shared.events.take_delivered(taken);
    }
}
