//! Buffers the returned messages (basic.return) that no `Confirm` is waiting to report.

use std::collections::VecDeque;
use std::task::Poll;

use amqp_codec::ShortStr;
use tracing::Level;

use super::State;
use super::waiting::Queue;
use crate::driver::event::Event;
use crate::driver::later::{Later, Wakeup};
use crate::message::Publication;
use crate::outcome::Returned;
use crate::proto::ChannelId;

/// The number and total size of the buffered returns, summed over all channels.
#[derive(Default, Clone, Copy)]
pub(super) struct ReturnTotals {
    messages: usize,
    bytes: usize,
}

#[derive(Default)]
pub(super) struct ReturnsQueue {
    queue: VecDeque<Returned>,
    bytes: usize,
    /// The number of dropped messages that the program has not been told about yet.
    missed: u64,
    /// Whether the program has begun to read the returned messages.
    has_reader: bool,
    /// Nobody can ever read them, so none is buffered.
    is_discarding: bool,
    /// The streams that wait for the next message.
    pub(super) waiting: Queue<()>,
}

impl State {
    /// Handles a returned message that no `Confirm` waits for. Emits an event, and buffers the message on its channel.
    pub(super) fn returned(&mut self, channel: ChannelId, returned: Returned) {
        let slot = self.slot_of(channel);
        let has_reader = slot.is_some_and(|slot| self.channels[slot].returns.has_reader);
        // Logs a warning if the program does not read returns, because the return could otherwise go unnoticed.
        let level = if has_reader {
            Level::DEBUG
        } else {
            Level::WARN
        };
        self.emit_event(level, event(channel, &returned));
        let Some(slot) = slot.filter(|slot| !self.channels[*slot].returns.is_discarding) else {
            return self.discard(returned);
        };
        self.return_totals.messages += 1;
        self.return_totals.bytes += size(&returned);
        self.channels[slot].returns.push(returned, &mut self.later);
        while self.returns_exceed_limits() && self.evict_returned() {}
    }

    /// Drops a returned message. The body is dropped after the state is unlocked, because its destructor may run
    /// application code.
    fn discard(&mut self, returned: Returned) {
        self.conn
            .defer_drop(returned.publication.message.into_body());
    }

    /// Drops the buffered returns of a channel whose handles were dropped.
    pub(super) fn drop_returns(&mut self, returns: ReturnsQueue) {
        self.return_totals.messages -= returns.queue.len();
        self.return_totals.bytes -= returns.bytes;
        for returned in returns.queue {
            self.discard(returned);
        }
    }

    fn returns_exceed_limits(&self) -> bool {
        let limits = self.conn.limits();
        let ReturnTotals { messages, bytes } = self.return_totals;
        messages > limits.returned_messages || (bytes > limits.returned_bytes && messages > 1)
    }

    /// Drops the oldest message from the largest buffer of returns. Choosing the largest buffer spares the channels on
    /// which the program keeps reading. Returns whether a message was dropped.
    fn evict_returned(&mut self) -> bool {
        let too_many = self.return_totals.messages > self.conn.limits().returned_messages;
        let usage = |returns: &&mut ReturnsQueue| match too_many {
            true => returns.queue.len(),
            false => returns.bytes,
        };
        let channels = self.channels.iter_mut();
        let largest = channels
            .map(|(_, channel)| &mut channel.returns)
            .max_by_key(usage);
        let Some(largest) = largest else {
            return false;
        };
        let Some(oldest) = largest.pop(&mut self.return_totals) else {
            return false;
        };
        largest.missed += 1;
        self.discard(oldest);
        true
    }

    /// Polls for the next returned message. `Err(n)` reports that `n` messages were dropped. `None` means that the
    /// channel has closed and no messages are left. `key` identifies the caller's stored waker, which
    /// [`forget_returns`](Self::forget_returns) removes.
    pub(in crate::driver) fn poll_returned(
        &mut self,
        slot: usize,
        key: &mut Option<u64>,
        wakeup: &mut Wakeup<'_>,
    ) -> Poll<Option<Result<Returned, u64>>> {
        let channel = &mut self.channels[slot];
        let returns = &mut channel.returns;
        returns.has_reader = true;
        if returns.missed > 0 {
            return Poll::Ready(Some(Err(std::mem::take(&mut returns.missed))));
        }
        match returns.pop(&mut self.return_totals) {
            Some(returned) => Poll::Ready(Some(Ok(returned))),
            None if channel.closed.is_some() => Poll::Ready(None),
            None => {
                returns.waiting.add(key, (), wakeup, &mut self.later);
                Poll::Pending
            }
        }
    }

    pub(in crate::driver) fn discard_returns(&mut self, slot: usize) {
        self.channels[slot].returns.is_discarding = true;
    }

    pub(in crate::driver) fn forget_returns(&mut self, slot: usize, key: u64) {
        let waiting = &mut self.channels[slot].returns.waiting;
        waiting.remove(key, &mut self.later);
    }
}

fn event(channel: ChannelId, returned: &Returned) -> Event {
    let Publication {
        exchange,
        routing_key,
        message,
    } = &returned.publication;
    Event::Returned {
        channel,
        number: returned.number,
        code: returned.code,
        text: returned.text.clone(),
        exchange: exchange.clone(),
        routing_key: routing_key.clone(),
        message_id: message.properties().message_id.map(ShortStr::into_owned),
    }
}

/// Returns the size of a returned message in bytes.
fn size(returned: &Returned) -> usize {
    let Publication {
        exchange,
        routing_key,
        message,
    } = &returned.publication;
    let method_bytes = exchange.len() + routing_key.len() + returned.text.len();
    method_bytes + message.body().len() + message.properties().encoded_len()
}

impl ReturnsQueue {
    fn pop(&mut self, return_totals: &mut ReturnTotals) -> Option<Returned> {
        let returned = self.queue.pop_front()?;
        let size = size(&returned);
        self.bytes -= size;
        return_totals.bytes -= size;
        return_totals.messages -= 1;
        Some(returned)
    }

    fn push(&mut self, returned: Returned, later: &mut Later) {
        self.bytes += size(&returned);
        self.queue.push_back(returned);
        self.waiting.wake_all(later);
    }
}
