//! Large bodies that outlive their frames, and the buffers that are used again for them.

use std::collections::VecDeque;

use amqp_codec::content::{Announced, BodyBuffers};
use amqp_codec::{Assembler, Limits};
use bytes::Bytes;

use crate::model::{self, BASIC};

/// What the buffers of a channel may keep: a few large bodies.
const BUFFERS_ROOM: usize = 40_000;

/// The buffers of a channel, and the bodies that its user still holds, each with a copy.
pub(super) struct Kept {
    pub(super) buffers: BodyBuffers,
    pub(super) bodies: VecDeque<(Bytes, Vec<u8>)>,
}

impl Default for Kept {
    fn default() -> Self {
        Kept {
            buffers: BodyBuffers::new(BUFFERS_ROOM),
            bodies: VecDeque::new(),
        }
    }
}

impl Kept {
    /// No later body has changed an earlier one. The buffers keep to their room, and let go of all
    /// after two rounds without a new body.
    pub(super) fn check(mut self) {
        let mut shared: usize = 0;
        for (body, copy) in &self.bodies {
            assert_eq!(body, copy);
            shared += if body.is_unique() { 0 } else { body.len() };
        }
        assert!(shared <= BUFFERS_ROOM, "{shared}");
        self.buffers.release_idle();
        self.buffers.release_idle();
        assert!(self.buffers.is_empty());

        // All the room is free again.
        for (len, is_kept) in [(BUFFERS_ROOM + 1, false), (BUFFERS_ROOM, true)] {
            let mut assembler: Assembler<()> = Assembler::new();
            let header: Vec<u8> = model::write_header(len as u64, &[0, 0]);
            let announced: Announced = Announced {
                class_id: BASIC,
                body_size: len as u64,
            };
            assert_eq!(assembler.start((), &[]), Ok(()));
            assert!(
                assembler
                    .header(announced, &header, &Limits::default())
                    .is_ok()
            );
            assert!(
                assembler
                    .body_in(&vec![0; len], None, &mut self.buffers)
                    .is_ok()
            );
            self.buffers.release_idle();
            assert_eq!(self.buffers.is_empty(), !is_kept);
        }
    }
}
