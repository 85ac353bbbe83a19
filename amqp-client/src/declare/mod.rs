//! The exchanges, queues and bindings to declare or delete, and their arguments.

mod binding;
pub(crate) mod builder;
pub(crate) mod checked;
mod exchange;
mod kinds;
mod queue;

pub use binding::Binding;
pub(crate) use binding::Destination;
pub use exchange::{ExchangeDeclare, ExchangeDelete};
pub use kinds::{
    DeadLetterStrategy, ExchangeKind, HeadersMatch, LeaderLocator, QueueOverflow, QueueType,
    StreamOffset,
};
pub use queue::{QueueDeclare, QueueDelete, QueueInfo};
