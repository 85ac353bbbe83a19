//! The buffer for bytes received from the server.

use amqp_codec::{MethodId, link};
use bytes::BytesMut;

use crate::config::Limits;

/// Received bytes that the connection has not handled yet.
///
/// This type is separate from [`Connection`](super::Connection), so that reading from the transport needs no lock on
/// the connection.
#[derive(Debug)]
pub struct Input(pub(super) link::Input);

impl Input {
    /// Creates an empty buffer with the limits that apply during the handshake. [`Connection`](super::Connection)
    /// updates the limits after connection.tune.
    pub fn new(limits: &Limits) -> Self {
        let limits = limits.before_tune();
        Input(link::Input::new(limits, MethodId::BASIC_DELIVER))
    }

    /// Reserves capacity for at least `bytes` more bytes.
    pub fn reserve(&mut self, bytes: usize) {
        self.0.reserve(bytes);
    }

    /// Returns the buffer to which the caller appends the bytes that it reads from the transport.
    pub fn buffer(&mut self) -> &mut BytesMut {
        self.0.buffer()
    }
}
