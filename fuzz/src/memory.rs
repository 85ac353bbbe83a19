//! Measures memory.

use std::alloc::System;

use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// The memory that the whole process has allocated since a moment.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Memory {
    allocated: usize,
    freed: usize,
}

impl Memory {
    /// From now on.
    pub(crate) fn now() -> Self {
        let stats = ALLOCATOR.stats();
        Memory {
            allocated: stats.bytes_allocated,
            freed: stats.bytes_deallocated,
        }
    }

    /// How many more bytes are in use than at that moment.
    pub(crate) fn grown(&self) -> usize {
        let now = Memory::now();
        let (more, less) = (now.allocated - self.allocated, now.freed - self.freed);
        more.saturating_sub(less)
    }

    /// The allocated bytes since then, including those that were freed.
    #[cfg(feature = "client")]
    pub(crate) fn asked_for(&self) -> usize {
        Memory::now().allocated - self.allocated
    }
}
