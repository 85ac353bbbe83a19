//! Futures that are compiled once, in this crate.
//!
//! The body of an `async fn`, with all that it awaits and spawns, is compiled in the crate that
//! polls it, even if it is not generic. For a program that is again after each change to its own
//! code. A function that is neither generic nor inline, and returns one of these boxes, is compiled
//! here. So large futures that run seldom are boxed, below the public `async fn`s. Nothing on the
//! usual path of a message is. `scripts/rebuild-time` measures the effect.

use std::pin::Pin;

pub(crate) type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// For a part of a public future that is `Sync`.
pub(crate) type SyncBoxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + Sync + 'a>>;
