//! The output of a connection: bytes to send, and events.

use std::time::Instant;

use amqp_codec::link::Batch;
use bytes::Buf;

use super::{Connection, State, index};
use crate::error::UsageError;
use crate::proto::after;
use crate::proto::channel::{Channel, Mode};
use crate::proto::event::Event;
use crate::proto::ids::{ChannelId, PublishSeq};
use crate::proto::publishes::{PublishData, PublishState};

/// What the connection knows about the batch of its owner.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Writing {
    Idle,
    /// The last `poll_transmit` has left bytes in it.
    Busy,
    /// The connection has ended, and its last frames have until this time.
    LastFrames(Instant),
    /// That time has passed, or the transport has ended.
    GivenUp,
}

impl<P: PublishData> Connection<P> {
    /// Fills `batch` with the next bytes to send. Returns `false` if there is nothing to send. A batch
    /// that has not been written completely stays as it is. If [`Batch::write_to`] could not flush the
    /// transport, this call returns `true` once for that, even without new bytes.
    ///
    /// A connection that has ended can still have frames to send. They get the
    /// [close deadline](crate::ConnectOptions::close_deadline). After that time, or after the end of
    /// the transport, this call empties the batch and returns `false`.
    pub fn poll_transmit(&mut self, now: Instant, batch: &mut Batch) -> bool {
        self.start_deadlines(now);
        if self.writing == Writing::GivenUp {
            batch.advance(batch.remaining());
        }
        let has_bytes: bool = batch.has_remaining() || self.fill(now, batch) || take_flush(batch);
        self.writing = match (self.writing, has_bytes) {
            (Writing::GivenUp, _) | (Writing::LastFrames(_), true) => self.writing,
            (Writing::Idle | Writing::Busy, true) => Writing::Busy,
            (_, false) => Writing::Idle,
        };
        if !*self.owner_drops_bodies.get_mut() {
            self.shared.outgoing.bodies_to_drop().clear();
        }
        has_bytes
    }

    /// Returns how many bytes the transport has accepted since the connection began, for
    /// [`handle_transport_end`](Self::handle_transport_end). `batch` is the one that
    /// [`poll_transmit`](Self::poll_transmit) has filled last.
    pub fn bytes_written(&self, batch: &Batch) -> u64 {
        let handed_out: u64 = self.shared.outgoing.handed_out();
        handed_out.saturating_sub(batch.remaining() as u64)
    }

    /// The bytes that wait for [`poll_transmit`](Self::poll_transmit).
    #[inline]
    pub(crate) fn bytes_waiting(&self) -> usize {
        self.shared.outgoing.waiting()
    }

    /// The channels on which the broker may not have read a publish or a settlement yet.
    pub(crate) fn channels_to_flush(&self) -> Result<Vec<ChannelId>, UsageError> {
        self.check_open()?;
        let channels = self.channels.iter().flatten();
        let used = channels.filter(|channel| channel.may_need_flush());
        Ok(used.map(|channel| channel.id).collect())
    }

    /// Whether the end of the connection could still make a flush fail.
    pub(crate) fn may_lose_frames(&self) -> bool {
        let mut channels = self.channels.iter().flatten();
        self.shared.discard.is_some() || channels.any(|channel| channel.may_lose_frames())
    }

    pub(crate) fn take_discard(&mut self) -> Option<UsageError> {
        self.shared.discard.take()
    }

    /// Takes the next frames, for an owner that will never write them. That includes those that
    /// wait behind a request.
    pub(crate) fn take_unwritten(&mut self) -> Batch {
        for channel in self.channels.iter_mut().flatten() {
            channel.send_all_deferred(&mut self.shared);
        }
        let mut batch = Batch::new();
        self.poll_transmit(self.shared.now, &mut batch);
        batch
    }

    /// The next deadline of a connection that has ended.
    pub(super) fn last_frames_deadline(&self) -> Option<Instant> {
        match self.writing {
            Writing::LastFrames(deadline) => Some(deadline),
            Writing::GivenUp => None,
            Writing::Idle if !self.has_final_frames() => None,
            // The deadline starts with the next `handle_timeout`.
            Writing::Idle | Writing::Busy => Some(self.shared.now),
        }
    }

    pub(super) fn expire_last_frames(&mut self, now: Instant) {
        match self.writing {
            Writing::LastFrames(deadline) if now >= deadline => {
                self.shared.outgoing.discard();
                self.writing = Writing::GivenUp;
            }
            Writing::Idle | Writing::Busy if self.last_frames_deadline().is_some() => {
                self.writing = Writing::LastFrames(after(now, self.shared.deadlines.close));
            }
            Writing::Idle | Writing::Busy | Writing::LastFrames(_) | Writing::GivenUp => {}
        }
    }

    #[inline]
    fn fill(&mut self, now: Instant, batch: &mut Batch) -> bool {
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

    fn send_acks(&mut self) {
        if self.shared.has_acks.is_empty() {
            return;
        }
        let mut numbers: Vec<u16> = std::mem::take(&mut self.shared.has_acks);
        for number in numbers.drain(..) {
            if let Some(Some(channel)) = self.channels.get_mut(index(number)) {
                channel.before_write(&mut self.shared);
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

    /// Returns the next event. Events wait in memory until they are taken, so call this until it returns `None`.
    pub fn poll_event(&mut self) -> Option<Event<P>> {
        while let Some((id, data)) = self.shared.events.next_settled() {
            if let PublishState::Settled(outcome) = self.publish_state(&id.channel, id.seq) {
                return Some(Event::Settled(id, data, outcome));
            }
        }
        self.poll_other_event()
    }
}

/// Returns whether the last `write_to` has failed to flush, and forgets that. An owner that then
/// flushes in another way must not be told again and again.
#[inline]
fn take_flush(batch: &mut Batch) -> bool {
    let has_failed: bool = !batch.is_empty();
    if has_failed {
        batch.advance(0);
    }
    has_failed
}
