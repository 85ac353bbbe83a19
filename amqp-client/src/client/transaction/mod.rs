//! `Transaction` and `consume_tx`: two [kinds](kind) of transaction with one [`procedure`] for a
//! commit.
//!
//! | kind | its channel | before the commit, a message |
//! |---|---|---|
//! | [`publish_only`], for `Transaction` | is its own | is on the channel, or is [`held`] |
//! | [`with_acks`], for `consume_tx` | is that of a consumer | is held by its delivery |
//!
//! Either kind commits in one of two *ways*: in a transaction, or with confirms if the broker
//! cannot be trusted with a transaction. Each [`commit`] takes the same four steps:
//!
//! | step | what it does | where |
//! |---|---|---|
//! | route | chooses the way, by the types of the queues | the kind, with [`questions`] |
//! | check | fails a commit that could not succeed as a whole | [`check`], with [`precheck`] |
//! | room | fails a commit that a full queue would drop | [`full_queues`] |
//! | send | commits the channel, or waits for confirms | the kind, or [`confirmed`] |
//!
//! # Where a change belongs
//! **A new check before a commit** goes into `check.rs`, which runs for both kinds and both ways,
//! and sees each held message. Two more files change only if the check needs them:
//!
//! - `earlier.rs`, to note something about the messages that a `Transaction` has already put on its
//!   channel, and no longer has;
//! - `precheck.rs`, to remember something from one commit to the next.
//!
//! Whatever differs between the kinds is a method in `kind.rs`, which `publish_only.rs` and
//! `with_acks.rs` implement.

mod check;
mod commit;
mod confirmed;
mod earlier;
mod failed;
mod finish_on_drop;
mod full_queues;
mod held;
mod kind;
mod no_rollback;
mod precheck;
mod procedure;
mod publish_only;
mod questions;
mod uncommitted;
mod with_acks;

pub use self::publish_only::Transaction;
pub(super) use self::publish_only::Transactions;
pub use self::with_acks::{TxDelivery, TxSubscription};
