//! The handles of one connection: connections, channels, consumers and confirms.

mod channel;
mod checked;
mod confirm;
mod connection;
mod consume;
mod declare;
mod delivery;
mod events;
mod methods;
mod names;
mod no_wait;
mod publish;
mod returns;
mod settling;
mod tx;

pub use channel::{Channel, ConfirmChannel, Confirms, Mode, Plain, Tx, TxChannel};
pub use confirm::Confirm;
pub use connection::Connection;
pub use consume::{Consume, Consumer, DIRECT_REPLY_TO};
pub use declare::{
    Binding, DeadLetterStrategy, ExchangeDeclare, ExchangeDelete, ExchangeKind, HeadersMatch,
    LeaderLocator, QueueDeclare, QueueDelete, QueueInfo, QueueOverflow, QueueType, StreamOffset,
};
pub use delivery::{Acker, Delivery, Got};
pub use events::Events;
#[cfg(feature = "client")]
pub(crate) use names::{owned, placeholder_error};
pub use no_wait::NoWait;
pub use publish::Publish;
pub use returns::{Missed, Returns};
pub use tx::Committed;
