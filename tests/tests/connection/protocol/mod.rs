//! The behaviour of real brokers (docs/protocol.md) that no other module tests.

mod confirms;
mod framing;
mod refusals;
mod semantics;
