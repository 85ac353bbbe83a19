//! The ways to publish. Each of them takes a message through the same steps:
//!
//! ```text
//! prepare -> wait in turn -> send -> outcome -> decide: done, fail, send again, repair or isolate
//! ```

pub(super) mod attempts;
pub(super) mod commit;
mod deadline;
pub(super) mod decision;
pub(super) mod failure;
pub(super) mod fire_and_forget;
pub(super) mod full_queues;
pub(super) mod held;
pub(super) mod outcomes;
pub(super) mod prepare;
pub(super) mod publisher;
pub(super) mod state;
pub(super) mod transaction;
pub(super) mod warnings;
