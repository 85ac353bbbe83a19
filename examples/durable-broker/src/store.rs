//! Exchanges, queues and messages in SQLite. Memory does not grow with the length of a queue.

mod messages;
mod topology;

use std::num::NonZeroU64;
use std::path::Path;
use std::time::Duration;

use rusqlite::{Connection, OptionalExtension, Params, Result, Row};

pub(crate) use messages::{Entry, EntryId};
pub(crate) use topology::{Binding, Exchange, Queue, QueueId, QueueSettings};

/// The changes between [`begin`](Self::begin) and [`commit`](Self::commit) survive a crash
/// together, or not at all.
pub(crate) struct Store {
    database: Connection,
    /// Imitates a disk that writes this many bytes a second.
    disk_rate: Option<NonZeroU64>,
    uncommitted_bytes: usize,
}

impl Store {
    /// Opens or creates the file, and recovers from the end of the previous run.
    pub(crate) fn open(path: &Path, disk_rate: Option<NonZeroU64>) -> Result<Self> {
        let database = Connection::open(path)?;
        database.execute_batch(include_str!("store/schema.sql"))?;
        Ok(Self {
            database,
            disk_rate,
            uncommitted_bytes: 0,
        })
    }

    pub(crate) fn begin(&self) -> Result<()> {
        self.execute("BEGIN", ())
    }

    /// Returns when the changes are on the disk.
    pub(crate) fn commit(&mut self) -> Result<()> {
        let bytes: usize = std::mem::take(&mut self.uncommitted_bytes);
        if let Some(rate) = self.disk_rate {
            std::thread::sleep(Duration::from_secs_f64(bytes as f64 / rate.get() as f64));
        }
        self.execute("COMMIT", ())
    }

    fn execute(&self, sql: &str, values: impl Params) -> Result<()> {
        self.database.prepare_cached(sql)?.execute(values)?;
        Ok(())
    }

    fn find<T>(
        &self,
        sql: &str,
        values: impl Params,
        read: fn(&Row<'_>) -> Result<T>,
    ) -> Result<Option<T>> {
        let mut statement = self.database.prepare_cached(sql)?;
        statement.query_row(values, read).optional()
    }
}

/// The error for a blob that cannot be decoded.
fn damaged(cause: impl std::error::Error + Send + Sync + 'static) -> rusqlite::Error {
    rusqlite::types::FromSqlError::Other(Box::new(cause)).into()
}
