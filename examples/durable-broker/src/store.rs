//! Exchanges, queues and messages in SQLite. Memory does not grow with the length of a queue.

mod messages;
mod topology;

use std::error::Error;
use std::num::NonZeroU64;
use std::path::Path;
use std::time::Duration;

use rusqlite::{Connection, OptionalExtension, Params, Result, Row};

pub(crate) use messages::{Entry, EntryId};
pub(crate) use topology::{Binding, Exchange, Queue, QueueId, QueueSettings};

/// Marks an SQLite file as one of this program.
const APPLICATION_ID: i32 = i32::from_be_bytes(*b"AMQP");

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
    pub(crate) fn open(path: &Path, disk_rate: Option<NonZeroU64>) -> Result<Self, Box<dyn Error>> {
        let database = Connection::open(path)?;
        claim(&database)?;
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

/// Marks an empty file as ours, and refuses that of another program before anything is changed.
fn claim(database: &Connection) -> Result<(), Box<dyn Error>> {
    // A second broker on the same file fails to start.
    database.pragma_update(None, "locking_mode", "EXCLUSIVE")?;
    let id: i32 = database.pragma_query_value(None, "application_id", |row| row.get(0))?;
    let has_tables: bool = database
        .prepare("SELECT 1 FROM sqlite_schema")?
        .exists(())?;
    match id {
        APPLICATION_ID => Ok(()),
        0 if !has_tables => Ok(database.pragma_update(None, "application_id", APPLICATION_ID)?),
        _ => Err("the file belongs to another program".into()),
    }
}

/// The error for a blob that cannot be decoded.
fn damaged(table: &str, row: i64, cause: impl Error) -> rusqlite::Error {
    let text: String = format!("row {row} of the table {table} is damaged: {cause}");
    rusqlite::types::FromSqlError::Other(text.into()).into()
}
