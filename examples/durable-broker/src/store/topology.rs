//! Exchanges, queues and bindings.

use amqp_codec::{Limits, ShortStr, Table};
use rusqlite::Result;

use super::{Store, damaged};

#[derive(PartialEq)]
pub(crate) struct Exchange {
    pub(crate) kind: String,
    pub(crate) durable: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct QueueId(pub(super) i64);

pub(crate) struct Queue {
    pub(crate) id: QueueId,
    pub(crate) settings: QueueSettings,
    /// How many messages wait for a consumer.
    pub(crate) ready: u32,
}

#[derive(PartialEq)]
pub(crate) struct QueueSettings {
    pub(crate) durable: bool,
    pub(crate) auto_delete: bool,
    /// The id of the client, for an exclusive queue.
    pub(crate) owner: Option<u64>,
}

pub(crate) struct Binding {
    pub(crate) queue: QueueId,
    pub(crate) routing_key: ShortStr<'static>,
    pub(crate) arguments: Table<'static>,
}

impl Store {
    pub(crate) fn exchange(&self, name: &ShortStr<'_>) -> Result<Option<Exchange>> {
        let sql = "SELECT * FROM exchanges WHERE name = ?";
        self.find(sql, [name.as_bytes()], |row| {
            Ok(Exchange {
                kind: row.get("kind")?,
                durable: row.get("durable")?,
            })
        })
    }

    /// Does nothing if the name is taken.
    pub(crate) fn add_exchange(&self, name: &ShortStr<'_>, exchange: &Exchange) -> Result<()> {
        let sql = "INSERT OR IGNORE INTO exchanges VALUES (?, ?, ?)";
        self.execute(sql, (name.as_bytes(), &exchange.kind, exchange.durable))
    }

    pub(crate) fn delete_exchange(&self, name: &ShortStr<'_>) -> Result<()> {
        self.execute("DELETE FROM exchanges WHERE name = ?", [name.as_bytes()])
    }

    pub(crate) fn queue(&self, name: &ShortStr<'_>) -> Result<Option<Queue>> {
        let sql = "SELECT * FROM queues WHERE name = ?";
        self.find(sql, [name.as_bytes()], |row| {
            Ok(Queue {
                id: QueueId(row.get("id")?),
                settings: QueueSettings {
                    durable: row.get("durable")?,
                    auto_delete: row.get("auto_delete")?,
                    owner: row.get("owner")?,
                },
                ready: row.get("ready")?,
            })
        })
    }

    /// Does nothing if the name is taken.
    pub(crate) fn add_queue(&self, name: &ShortStr<'_>, settings: &QueueSettings) -> Result<()> {
        let QueueSettings {
            durable,
            auto_delete,
            owner,
        } = settings;
        let sql = "INSERT OR IGNORE INTO queues (name, durable, auto_delete, owner)
                   VALUES (?, ?, ?, ?)";
        self.execute(sql, (name.as_bytes(), durable, auto_delete, owner))
    }

    pub(crate) fn delete_queue(&self, queue: QueueId) -> Result<()> {
        self.execute("DELETE FROM queues WHERE id = ?", [queue.0])
    }

    pub(crate) fn delete_if_auto_delete(&self, queue: QueueId) -> Result<()> {
        self.execute("DELETE FROM queues WHERE id = ? AND auto_delete", [queue.0])
    }

    pub(crate) fn delete_exclusive_queues(&self, owner: u64) -> Result<()> {
        self.execute("DELETE FROM queues WHERE owner = ?", [owner])
    }

    pub(crate) fn bindings(&self, exchange: &ShortStr<'_>) -> Result<Vec<Binding>> {
        let sql = "SELECT rowid, * FROM bindings WHERE exchange = ?";
        let mut statement = self.database.prepare_cached(sql)?;
        let bindings = statement.query_map([exchange.as_bytes()], |row| {
            let id: i64 = row.get("rowid")?;
            let routing_key: Vec<u8> = row.get("routing_key")?;
            let arguments: Vec<u8> = row.get("arguments")?;
            let arguments = Table::decode(&arguments, &Limits::UNLIMITED)
                .map_err(|cause| damaged("bindings", id, cause))?;
            Ok(Binding {
                queue: QueueId(row.get("queue")?),
                routing_key: routing_key
                    .try_into()
                    .map_err(|cause| damaged("bindings", id, cause))?,
                arguments: arguments.into_owned(),
            })
        })?;
        bindings.collect()
    }

    pub(crate) fn bind(&self, exchange: &ShortStr<'_>, binding: &Binding) -> Result<()> {
        let sql = "INSERT OR IGNORE INTO bindings VALUES (?, ?, ?, ?)";
        self.change_binding(sql, exchange, binding)
    }

    pub(crate) fn unbind(&self, exchange: &ShortStr<'_>, binding: &Binding) -> Result<()> {
        let sql = "DELETE FROM bindings
                   WHERE exchange = ? AND queue = ? AND routing_key = ? AND arguments = ?";
        self.change_binding(sql, exchange, binding)
    }

    fn change_binding(&self, sql: &str, exchange: &ShortStr<'_>, binding: &Binding) -> Result<()> {
        // The same arguments in another order name the same binding.
        let mut arguments: Vec<_> = binding.arguments.iter().collect();
        arguments.sort_by(|(one, _), (other, _)| one.cmp(other));
        let arguments = Table::from_iter(arguments);
        let (queue, key) = (binding.queue.0, binding.routing_key.as_bytes());
        self.execute(sql, (exchange.as_bytes(), queue, key, arguments.as_bytes()))
    }
}
