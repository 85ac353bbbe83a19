//! Exchanges, queues and bindings: their description, and how they are declared and restored.

pub(super) mod declare;
pub(super) mod description;
pub(super) mod undeclared;
