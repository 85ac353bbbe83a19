//! Each side of the handshake, with any frames from its peer and any answers from its caller.
//!
//! The model of a side is a script that runs from connection.start to the first error. What both
//! sides do at any point of their scripts is in `dialog`.

pub mod client;
pub mod credentials;
mod dialog;
pub mod server;
mod values;
