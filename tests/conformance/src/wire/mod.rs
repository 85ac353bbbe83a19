//! Connections to a broker in raw frames, and what is recorded and concluded about them.

pub(crate) mod addresses;
pub(crate) mod alarm;
pub(crate) mod basics;
pub mod connection;
pub(crate) mod damage;
pub mod ending;
pub mod event;
pub(crate) mod extension;
pub mod failure;
pub(crate) mod forwarding;
pub mod incident;
pub(crate) mod limit;
pub(crate) mod shorthand;
pub(crate) mod stream;
pub mod target;
pub(crate) mod tls;
pub(crate) mod transcript;
pub(crate) mod transport;
pub mod verify;
pub(crate) mod watch;
