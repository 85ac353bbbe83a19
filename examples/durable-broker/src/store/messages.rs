//! The messages in the queues.

use std::collections::BTreeSet;

use amqp_codec::server::{Message, Redelivered};
use rusqlite::Result;

use super::{QueueId, Store, damaged};

/// All that a connection keeps for a delivery until the client settles it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct EntryId(i64);

/// The place of a message in a queue.
#[derive(Clone, Copy)]
pub(crate) struct Entry {
    pub(crate) id: EntryId,
    pub(crate) size: usize,
    pub(crate) redelivered: Redelivered,
    message: i64,
}

impl Store {
    pub(crate) fn enqueue(&mut self, message: &Message, queues: &BTreeSet<QueueId>) -> Result<()> {
        let stored: Vec<u8> = message.to_stored();
        self.uncommitted_bytes += stored.len();
        self.execute("INSERT INTO messages (stored) VALUES (?)", [stored])?;
        let id: i64 = self.database.last_insert_rowid();
        for queue in queues {
            let sql = "INSERT INTO entries (queue, message, size) VALUES (?, ?, ?)";
            self.execute(sql, (queue.0, id, message.size()))?;
        }
        Ok(())
    }

    /// The oldest entry that no client has.
    pub(crate) fn first_ready(&self, queue: QueueId) -> Result<Option<Entry>> {
        let sql = "SELECT * FROM entries WHERE queue = ? AND ready = 1 ORDER BY id LIMIT 1";
        self.find(sql, [queue.0], |row| {
            Ok(Entry {
                id: EntryId(row.get("id")?),
                size: row.get("size")?,
                redelivered: Redelivered(row.get("redelivered")?),
                message: row.get("message")?,
            })
        })
    }

    /// Reads a message for a client. It keeps its place until it is removed or requeued.
    pub(crate) fn check_out(&self, entry: Entry) -> Result<Message> {
        self.execute("UPDATE entries SET ready = 0 WHERE id = ?", [entry.id.0])?;
        let sql = "SELECT stored FROM messages WHERE id = ?";
        let stored: Option<Vec<u8>> = self.find(sql, [entry.message], |row| row.get(0))?;
        Message::from_stored(stored.unwrap_or_default())
            .map_err(|cause| damaged("messages", entry.message, cause))
    }

    /// Makes an entry ready again, and returns its queue unless that has been deleted.
    pub(crate) fn requeue(
        &self,
        entry: EntryId,
        redelivered: Redelivered,
    ) -> Result<Option<QueueId>> {
        let sql = "UPDATE entries SET ready = 1, redelivered = ? WHERE id = ? RETURNING queue";
        self.find(sql, (redelivered.0, entry.0), |row| row.get(0).map(QueueId))
    }

    pub(crate) fn remove(&self, entry: EntryId) -> Result<()> {
        self.execute("DELETE FROM entries WHERE id = ?", [entry.0])
    }

    pub(crate) fn purge(&self, queue: QueueId) -> Result<()> {
        let sql = "DELETE FROM entries WHERE queue = ? AND ready = 1";
        self.execute(sql, [queue.0])
    }
}
