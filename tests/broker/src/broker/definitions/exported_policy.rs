//! A policy as its file has it.

use amqp_codec::Table;

/// A policy or an operator policy of an [`Export`](crate::Export).
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ExportedPolicy {
    /// The name of its virtual host.
    pub virtual_host: String,
    /// Its name.
    pub name: String,
    /// The regular expression for the names of queues and exchanges.
    pub pattern: String,
    /// Its `apply-to`, or `all` if it has none.
    pub apply_to: String,
    /// Its priority, or 0 if it has none.
    pub priority: i64,
    /// Its keys and values. A whole number such as `1.8e6` is an integer.
    pub definition: Table<'static>,
    /// Whether it is an operator policy, which limits what other policies set.
    pub is_operator_policy: bool,
}
