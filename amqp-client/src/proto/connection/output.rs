//! What the owner of a connection takes out: bytes to send, events, and message bodies that are no longer needed.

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
        self.pump();
        if let State::Closing {
            closed,
            sent: sent @ false,
            ..
        } = &mut self.state
            && self.shared.outgoing.backlogs_are_empty()
        {
            // Further replies to the server must not delay the close.
            self.shared.outgoing.seal();
            // Sends connection.close only after all earlier batches are written. `sent` then implies that the transport
            // has accepted all publishes.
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

    /// Stops output because the transport accepts no more bytes. Received input is still handled, because it may tell
    /// why the server closed the connection. The client sends no replies to this input.
    pub fn stop_sending(&mut self) {
        self.shared.outgoing.seal();
    }

    /// Whether a connection that has ended still has a frame to send: the reply to the peer's close, or a close of its
    /// own that needs no reply.
    pub fn has_final_frames(&self) -> bool {
        self.closed().is_some() && !self.shared.outgoing.is_empty()
    }

    /// Moves frames from the backlogs of the channels to the outgoing buffer.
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

    /// Returns the next event. [`Event::Settled`] moves the outcome out of the connection, so
    /// [`publish_state`](Self::publish_state) then returns [`PublishState::Missing`] for that publish.
    pub fn poll_event(&mut self) -> Option<Event<P>> {
        while let Some((id, data)) = self.shared.events.next_settled() {
            if let PublishState::Settled(outcome) = self.publish_state(&id.channel, id.seq) {
                return Some(Event::Settled(id, data, outcome));
            }
        }
        self.poll_other_event()
    }

    /// The next event that is not a settled publish. [`take_settled`](Self::take_settled) has those.
    #[inline]
    pub fn poll_other_event(&mut self) -> Option<Event<P>> {
        self.shared.events.pop_front()
    }

    /// Whether [`poll_event`](Self::poll_event) would return an event.
    pub fn has_events(&self) -> bool {
        !self.shared.events.is_empty()
    }

    /// Swaps the list of settled publishes with `taken`, which must be empty. Get their outcomes from
    /// [`publish_state`](Self::publish_state). Alternatively, [`poll_event`](Self::poll_event) returns each publish with its
    /// outcome.
    pub fn take_settled(&mut self, taken: &mut VecDeque<(PublishId, P)>) {
        self.shared.events.take_settled(taken);
    }

    /// Whether [`take_spent_bodies`](Self::take_spent_bodies) would return a body.
    #[inline]
    pub fn has_spent_bodies(&self) -> bool {
        self.shared.outgoing.has_spent_bodies()
    }

    /// Swaps the list of message bodies that are no longer needed with `taken`, which must be empty. Dropping a body
    /// can run code of the program, so the owner must not hold a lock then.
    #[inline]
    pub fn take_spent_bodies(&mut self, taken: &mut Vec<Bytes>) {
        debug_assert!(taken.is_empty(), "`taken` must be empty");
        std::mem::swap(self.shared.outgoing.spent(), taken);
    }

    /// Stores a body that the owner no longer needs. [`take_spent_bodies`](Self::take_spent_bodies) returns it for dropping.
    pub fn defer_drop(&mut self, body: Bytes) {
        self.shared.outgoing.spent().push(body);
    }

    /// Swaps the list of messages for consumers with `taken`, which must be empty. [`poll_event`](Self::poll_event)
    /// returns the same messages one by one, as [`Event::Delivered`], at a higher cost.
    pub fn take_delivered(&mut self, taken: &mut VecDeque<(ConsumerId, Delivery)>) {
        self.shared.events.take_delivered(taken);
    }
}
