//! Keeps the small bodies of unconfirmed messages side by side, in shared blocks.
//!
//! When its confirm arrives, a body has left the CPU's cache, and freeing it costs more than a
//! copy. So a busy channel copies the body and frees it at once. The program's next body then gets
//! the same memory, which is still in the cache.
//!
//! A `Publisher` with 1,000 small messages in flight needs this: it saves 7% of their CPU time.

use bytes::{Bytes, BytesMut};

/// The longest body that is worth a copy.
const MAX_LEN: usize = 1024;
/// One unconfirmed message can keep this much memory.
const BLOCK_LEN: usize = 16 << 10;
/// Fewer messages than this stay in the cache anyway.
const MIN_IN_FLIGHT: usize = 128;

#[derive(Debug, Default)]
pub(super) struct Packer {
    block: BytesMut,
}

impl Packer {
    /// Returns whether the body is now part of a block.
    #[inline]
    pub(super) fn pack(&mut self, body: &mut Bytes, in_flight: usize) -> bool {
        // A body with an owner is never unique, so dropping this one runs no code of the program.
        let is_worth_it: bool =
            in_flight >= MIN_IN_FLIGHT && body.len() <= MAX_LEN && body.is_unique();
        if is_worth_it {
            if self.block.capacity() < body.len() {
                self.block = BytesMut::with_capacity(BLOCK_LEN);
            }
            self.block.extend_from_slice(body);
            *body = self.block.split().freeze();
        }
        is_worth_it
    }
}

/// A message that goes back to the program must not keep a whole block.
pub(super) fn unpack(body: &mut Bytes) {
    *body = Bytes::copy_from_slice(body);
}
