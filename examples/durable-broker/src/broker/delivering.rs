//! Deliveries and their settlements.
//!
//! A delivery waits for the sync like every answer. So no client sees a message that a crash could
//! take back, and a message that is redelivered after a crash is marked as such.

use std::sync::Arc;

use amqp_codec::server::{ChannelId, ConsumerId, Delivered, Message, Outcome, Redelivered};
use amqp_codec::{ReplyCode, basic};

use super::consumers::Consumer;
use super::failure::{Result, refuse, refuse_extensions};
use super::{Answer, Broker};
use crate::client::{Client, Connection};
use crate::store::{Entry, EntryId, Queue};

/// What has become of a delivery. The next round records it in the store.
pub(super) struct Attempt {
    result: Delivered<EntryId>,
    redelivered: Redelivered,
}

impl Broker {
    pub(super) fn consume(
        &mut self,
        client: &Arc<Client>,
        id: ConsumerId,
        consume: &basic::Consume<'_>,
    ) -> Result<()> {
        let queue: Queue = self.queue(client, &consume.queue)?;
        refuse_extensions(&consume.arguments)?;
        if consume.no_local {
            return refuse(ReplyCode::NOT_IMPLEMENTED, "no-local");
        }
        let other: Option<&Consumer> = self.consumers.first(queue.id);
        if other.is_some_and(|other| other.exclusive || consume.exclusive) {
            return refuse(ReplyCode::ACCESS_REFUSED, "the queue has another consumer");
        }
        let consumer = Consumer {
            client: Arc::clone(client),
            id,
            exclusive: consume.exclusive,
        };
        self.consumers.add(queue.id, consumer);
        // Nothing was stored for it, but earlier answers must not be overtaken.
        self.after_sync(client, move |connection| connection.accept_consumer(id));
        Ok(())
    }

    pub(super) fn end_consumer(&mut self, id: ConsumerId) -> rusqlite::Result<()> {
        match self.consumers.remove(id) {
            Some(unused) => self.store.delete_if_auto_delete(unused),
            None => Ok(()),
        }
    }

    /// Reserves room first, and only then reads a message. The connection counts the prefetch and
    /// the bytes, so a slow consumer leaves its messages on the disk.
    pub(super) fn deliver(&mut self) -> rusqlite::Result<()> {
        while let Some(queue) = self.consumers.next_woken() {
            while let Some(entry) = self.store.first_ready(queue)?
                && let Some((client, room)) = self.consumers.reserve(queue, entry.size)
            {
                self.send_after_sync(client, entry, move |connection, message| {
                    connection.deliver_reserved(room, message, entry.redelivered, entry.id)
                })?;
            }
        }
        Ok(())
    }

    pub(super) fn get(
        &mut self,
        client: &Arc<Client>,
        channel: ChannelId,
        get: &basic::Get<'_>,
    ) -> Result<()> {
        let queue: Queue = self.queue(client, &get.queue)?;
        let Some(entry) = self.store.first_ready(queue.id)? else {
            let empty = basic::GetEmpty::default();
            self.after_sync(client, move |connection| connection.reply(channel, empty));
            return Ok(());
        };
        let left: u32 = queue.ready.saturating_sub(1);
        self.send_after_sync(Arc::clone(client), entry, move |connection, message| {
            connection.reply_get(channel, message, entry.redelivered, left, entry.id)
        })?;
        Ok(())
    }

    fn send_after_sync(
        &mut self,
        client: Arc<Client>,
        entry: Entry,
        send: impl FnOnce(&mut Connection, &Message) -> Delivered<EntryId> + 'static,
    ) -> rusqlite::Result<()> {
        let message: Message = self.store.check_out(entry)?;
        let answer: Answer = Box::new(move |connection| {
            Some(Attempt {
                result: send(connection, &message),
                redelivered: entry.redelivered,
            })
        });
        self.answers.push((client, answer));
        Ok(())
    }

    pub(super) fn record(&mut self, attempt: Attempt) -> rusqlite::Result<()> {
        match attempt.result {
            Delivered::Unsettled => Ok(()),
            // The client sends no acks.
            Delivered::Settled(entry) => self.store.remove(entry),
            // The client has left during the sync.
            Delivered::Gone(entry) | Delivered::NoRoom(entry) => {
                self.requeue(entry, attempt.redelivered)
            }
        }
    }

    pub(super) fn settle(
        &mut self,
        outcome: Outcome,
        entries: Vec<EntryId>,
    ) -> rusqlite::Result<()> {
        entries.into_iter().try_for_each(|entry| match outcome {
            Outcome::Acked | Outcome::Rejected => self.store.remove(entry),
            Outcome::Requeued => self.requeue(entry, Redelivered(true)),
        })
    }

    fn requeue(&mut self, entry: EntryId, redelivered: Redelivered) -> rusqlite::Result<()> {
        if let Some(queue) = self.store.requeue(entry, redelivered)? {
            self.consumers.wake(queue);
        }
        Ok(())
    }
}
