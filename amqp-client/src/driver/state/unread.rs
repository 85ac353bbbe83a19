//! What becomes of the deliveries that the program has not read when their consumer ends.

use amqp_codec::ReplyCode;

use super::State;
use crate::error::{Closed, Initiator};
use crate::proto::ConsumerId;

impl State {
    /// Empties the buffer of a consumer with acks, and requeues its deliveries if the channel is still open. Without
    /// acks the buffer has the only copy of each message, so it stays.
    pub(in crate::driver) fn requeue_unread(&mut self, consumer: ConsumerId) {
        let slot = self.consumers.get_mut(&consumer);
        let Some(slot) = slot.filter(|slot| slot.buffer.needs_acks()) else {
            return;
        };
        let mut unread = slot.buffer.take_all();
        if let Some(first) = unread.front()
            && let Ok(mut view) = self.conn.channel(first.tag().channel())
        {
            view.requeue_unread(unread.make_contiguous());
        }
        self.unstall(consumer);
    }

    /// Empties the buffer of a consumer that the server has cancelled, if the server may have requeued its deliveries.
    pub(super) fn cancelled_by_server(&mut self, consumer: ConsumerId) {
        if self.conn.broker().requeues_before_cancel
            && let Some(slot) = self.consumers.get(&consumer)
        {
            slot.buffer.revoke();
            self.requeue_unread(consumer);
        }
    }

    /// Empties the buffer of a consumer after a consumer timeout, which RabbitMQ before 4.3 reports with 406. After
    /// other failures the program can still read the buffer, because an exclusive queue may be gone with its messages.
    pub(super) fn lost_channel(&mut self, consumer: ConsumerId, closed: &Closed) {
        if let Some(slot) = self.consumers.get(&consumer) {
            slot.buffer.revoke();
        }
        if (closed.initiator, closed.code) == (Initiator::Server, ReplyCode::PRECONDITION_FAILED) {
            self.requeue_unread(consumer);
        }
    }

    /// Ends the consumers of a channel that is about to close gracefully. A quorum queue of RabbitMQ needs that: a
    /// close alone can discard acks, and counts against the delivery limit of each unread message.
    pub(in crate::driver) fn cancel_before_close(&mut self, slot: usize) {
        if !self.conn.broker().holds_back_settlements {
            return;
        }
        for consumer in self.channels[slot].consumers.clone() {
            let found = self.consumers.get(&consumer);
            if found.is_some_and(|consumer| consumer.buffer.needs_acks()) {
                self.cancel_and_requeue(slot, consumer);
            }
        }
        if let Ok(mut view) = self.conn.channel(self.channels[slot].id) {
            view.requeue_too_large();
        }
    }

    /// Prepares the consumers of all channels for the close of the connection.
    pub(in crate::driver) fn prepare_for_close(&mut self) {
        let slots: Vec<usize> = self.channels.iter().map(|(slot, _)| slot).collect();
        for slot in slots {
            self.cancel_before_close(slot);
            self.raise_consumer_budgets(slot);
        }
    }

    /// Cancels a consumer whose handle was dropped, and requeues the deliveries that the program has not read.
    pub(in crate::driver) fn drop_consumer(&mut self, consumer: ConsumerId) {
        self.unstall(consumer);
        if let Some(slot) = self.consumers.get(&consumer).map(|it| it.channel)
            && let Some(channel) = self.channels.get_mut(slot)
        {
            channel.consumers.remove(&consumer);
            self.cancel_and_requeue(slot, consumer);
        }
        self.forget_consumer(consumer);
    }

    fn cancel_and_requeue(&mut self, slot: usize, consumer: ConsumerId) {
        if let Ok(mut view) = self.conn.channel(self.channels[slot].id) {
            view.forget_consumer(consumer);
        }
        self.requeue_unread(consumer);
    }
}
