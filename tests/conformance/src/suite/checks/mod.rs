//! All checks, one file a group.
//!
//! # How to write a check
//!
//! A check is about ten lines in the file of its group:
//!
//! ```
//! # use amqp_codec::{basic, queue};
//! # use amqp_conformance::{Check, Source::Spec, check, ensure_eq};
//! # fn checks() -> Vec<Check> {
//! vec![
//!     check("queue.purge/removes-messages")
//!         .must(Spec("queue.purge"), "purge removes the messages of a queue that are not being acknowledged")
//!         .sends("3 messages, queue.purge")
//!         .expects("queue.purge-ok with 3 messages")
//!         .run(async |cx| {
//!             let queue = cx.name("purged");
//!             let mut client = cx.open_channel().await?;
//!             client.declare_queue(1, &queue).await?;
//!             for _ in 0..3 {
//!                 client.publish(1, "", &queue, "body").await?;
//!             }
//!             client.until_ready(1, &queue, 3).await?;
//!             let purge = queue::Purge { queue, ..Default::default() };
//!             let purged = client.call::<queue::PurgeOk>(1, purge).await?;
//!             ensure_eq("messages purged", &purged.message_count, &3)
//!         }),
//! ]
//! # }
//! ```
//!
//! - **The name** never changes; `GROUP/what-holds`. GROUP is a class (`tx`) or a method (`basic.get`).
//! - **The rule** is the specification's (`.must(Spec("class.method.field or rule name"), "in our own words")`), a
//!   recommendation (`.should`), or RabbitMQ's (`.rabbitmq("title of the document", "...")`). The specification counts,
//!   not what a broker happens to do: what a broker does instead goes into its profile
//!   (`profiles/*.toml`), with what the report says was found, and the reason.
//!   A check that cites a rule of `suite/must_rules.toml` is listed beside it in the document.
//! - **[`Connection`](crate::Connection)** sends anything (`send`, `send_content`, `send_frame`, `send_bytes`) and
//!   expects: `call`, `expect::<M>`, `expect_content::<M>`, `expect_channel_error(1, ReplyCode::NOT_FOUND)`,
//!   `expect_connection_error(..)`, `expect_end`, `barrier`. Codes may be several: `[ReplyCode::A, ReplyCode::B]`. All
//!   of them return a [`Failure`](crate::Failure); `?` is all there is to do about it. For what they do not cover:
//!   [`ensure`](crate::ensure), [`ensure_eq`](crate::ensure_eq), `Failure::unexpected(expected, &event)`.
//! - **A check needs its rule and nothing besides**: no exchange of the server's own, no order that nobody promised, no
//!   extension, no end of the TCP stream. Where the specification does not say which error something is, any will do
//!   (`expect_refusal`); what a server need not have is unimplemented (`Failure::refusal_is_unimplemented`).
//! - **What was found** is compared with the profile letter by letter: no names, times or ports in it.
//! - **Names** come from `cx`: `cx.name` for what goes with the connection (exclusive queues), `cx.queue` and
//!   `cx.exchange` for what is to be deleted after the check. Checks run side by side, and on shared brokers.
//!   A check that declares exchanges needs a row in `suite/runner/exchanges.rs`.
//! - **Nothing is slept for**: `barrier` is a round trip. `expect_silence` is for what may come at any time.
//! - **A broker may take its time to route** a message: `expect_get`, `drain` and `until_ready` ask again, `get` does not.
//! - Where the specification is silent, `cx.observe("what the broker does")`: informational. Where it allows something
//!   better than what came, `Failure::not_strict`. An extension with a capability begins with
//!   `client.uses(extension::NACK)?`, and a message that no queue takes goes to `steps::dead_end`.
//! - **A new check** of this crate says what is at stake, `.harm(Harm::Messages)`, and names a new
//!   edition, `.since(N)`, so that it fails no run with an older profile. Raise `LATEST` in
//!   `judge/edition.rs` for it. A script has the keys `harm` and `since`.
//! - **A report says that messages are at risk** only if a step has stated the damage. The steps
//!   that wait for a message do that, and so do the comparisons of `wire/connection/damage.rs`, such as
//!   `expect_bodies`. A plain `ensure_eq` does not. The mark fails the run at any level.
//! - **A change** that may give the same broker another result needs a new edition too. Describe it
//!   in `judge/edition.rs`, and name it in each check that it affects: `.changed(&[edition::NAME])`.
//! - **A message that every broker has to keep** is awaited with `expect_kept_delivery`,
//!   `expect_kept_count` or `expect_kept_body`. Its loss then fails the run at any level.
//! - `.promised_by(extension::NACK)` makes a check count for every broker that announces the
//!   extension.
//! - `.hurts()` is for what others on the broker would notice; `cx.control("raise-alarm")` asks the operator.
//! - A run has a stated footprint, which `tests/suite/footprint.rs` measures. A check that needs
//!   more is `.heavy()`, and takes its numbers from `cx.size()`. A script has the key `heavy`.
//! - Every check needs a wrong broker that it catches: one line in the file of its group under `tests/wrong_brokers`, run
//!   by `cargo test -p amqp-conformance --test wrong_brokers NAME`. A check that a real RabbitMQ does not pass has one.
//!   `failures.toml` there says what the check then finds.
//!   One that no RabbitMQ passes needs a mended broker that it passes: a line in `tests/wrong_brokers/mended.rs`.
//! - What depends on the type of a queue is a script under `queue_types`; `script.rs` there lists the steps.
//! - The lists of groups here and there, and the entries of a profile, are in alphabetical order.

mod authentication;
mod basic_ack;
mod basic_consume;
mod basic_get;
mod basic_publish;
mod basic_return;
mod channel;
mod closing;
mod confirm;
mod connection;
mod connection_open;
mod connection_tune;
mod content;
mod exchange;
mod field_table;
mod framing;
mod handshake;
mod heartbeat;
mod limits;
mod properties;
mod queue;
mod queue_arguments;
mod queue_types;
mod races;
mod routing;
mod steps;
mod tx;
mod xml_rules;

use crate::judge::check::Check;

/// All checks, by group.
pub fn all() -> Vec<Check> {
    [
        authentication::checks(),
        basic_ack::checks(),
        basic_consume::checks(),
        basic_get::checks(),
        basic_publish::checks(),
        basic_return::checks(),
        channel::checks(),
        closing::checks(),
        confirm::checks(),
        connection::checks(),
        connection_open::checks(),
        connection_tune::checks(),
        content::checks(),
        exchange::checks(),
        field_table::checks(),
        framing::checks(),
        handshake::checks(),
        heartbeat::checks(),
        limits::checks(),
        properties::checks(),
        queue::checks(),
        queue_arguments::checks(),
        queue_types::checks(),
        races::checks(),
        races::crossed::checks(),
        races::thousands::checks(),
        routing::checks(),
        tx::checks(),
        xml_rules::checks(),
    ]
    .into_iter()
    .flatten()
    .collect()
}
