//! Reuses the memory of large bodies.

use alloc::vec::Vec;
use core::fmt;

use bytes::{Bytes, BytesMut};

/// A search looks at each buffer, so there are at most this many.
const MAX_BUFFERS: usize = 256;

/// The buffers of recent large bodies, for [`Assembler::body_in`](super::Assembler::body_in).
///
/// Allocators give large blocks back to the kernel early, and fresh pages cost more than the rest
/// of a delivery. So this keeps a handle to each body, and uses its buffer again once all other
/// handles are dropped. While that handle exists, `Vec::from` copies the body, and
/// [`Bytes::try_into_mut`] fails.
///
/// Call [`release_idle`](Self::release_idle) about once a second, until this is empty.
pub struct BodyBuffers {
    /// The last one was used last.
    buffers: Vec<Buffer>,
    /// How many more bytes may be kept.
    room: usize,
}

struct Buffer {
    body: Bytes,
    capacity: usize,
    is_recent: bool,
}

impl BodyBuffers {
    /// Keeps buffers of at most `max_bytes` together. Does not allocate.
    pub const fn new(max_bytes: usize) -> Self {
        BodyBuffers {
            buffers: Vec::new(),
            room: max_bytes,
        }
    }

    /// Whether no buffer is kept.
    pub fn is_empty(&self) -> bool {
        self.buffers.is_empty()
    }

    /// Lets go of each buffer that has had no new body since the last call.
    pub fn release_idle(&mut self) {
        self.buffers.retain_mut(|buffer| {
            if !buffer.is_recent {
                self.room = self.room.saturating_add(buffer.capacity);
            }
            core::mem::take(&mut buffer.is_recent)
        });
    }

    /// Returns an unused buffer that `len` bytes fill at least by half. Prefers the newest, which
    /// may still be in the CPU's cache.
    pub(super) fn take(&mut self, len: u64) -> Option<Vec<u8>> {
        let fits = |buffer: &Buffer| {
            (len..=len.saturating_mul(2)).contains(&(buffer.capacity as u64))
                && buffer.body.is_unique()
        };
        let buffer: Buffer = self.buffers.remove(self.buffers.iter().rposition(fits)?);
        self.room = self.room.saturating_add(buffer.capacity);
        let mut bytes: BytesMut = buffer.body.try_into_mut().ok()?;
        bytes.clear();
        Some(bytes.into())
    }

    /// Keeps a handle to a complete body, if there is room.
    pub(super) fn share(&mut self, body: Vec<u8>) -> Bytes {
        let capacity: usize = body.capacity();
        let body: Bytes = body.into();
        if let Some(room) = self.room.checked_sub(capacity)
            && self.buffers.len() < MAX_BUFFERS
        {
            self.room = room;
            self.buffers.push(Buffer {
                body: body.clone(),
                capacity,
                is_recent: true,
            });
        }
        body
    }
}

/// Does not show the bytes, because they are messages.
impl fmt::Debug for BodyBuffers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BodyBuffers")
            .field("buffers", &self.buffers.len())
            .field("room", &self.room)
            .finish()
    }
}
