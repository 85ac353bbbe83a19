//! `Transaction` and `consume_tx`.

pub(super) mod confirmed;
pub(super) mod finish_on_drop;
pub(super) mod full_queues;
pub(super) mod held;
pub(super) mod precheck;
pub(super) mod publish_only;
mod questions;
pub(super) mod returned_results;
pub(super) mod uncommitted;
pub(super) mod with_acks;
