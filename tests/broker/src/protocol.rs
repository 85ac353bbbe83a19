//! The server side of one connection, without I/O. This is [`amqp_codec::server`], whose front page
//! shows how to use it.

pub use amqp_codec::server::*;
