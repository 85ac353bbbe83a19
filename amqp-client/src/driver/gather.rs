//! Decides whether the connection's task lets other tasks run before it writes.
//!
//! tokio runs a woken task next. If a hundred tasks each publish or ack, the connection's task would run after each,
//! and make a hundred writes. If it yields first, it makes one. For a program that sends one frame at a time, the yield
//! is wasted, and wakes another thread. So each wasted yield doubles the number of writes until the next one.
//!
//! Programs that publish from many tasks need this. Without it, a small publish from one of a
//! hundred tasks takes up to four times the CPU time.

#[derive(Debug, Default)]
pub(super) struct Gather {
    before: Before,
    writes_without_yield: u8,
    /// What `writes_without_yield` was set to after the last yield.
    pause: u8,
}

/// How the task's last turn ended.
#[derive(Debug, Default)]
enum Before {
    #[default]
    Busy,
    Slept,
    Yielded,
}

impl Gather {
    pub(super) fn sleep(&mut self) {
        self.before = Before::Slept;
    }

    /// Begins a turn. `has_frames` says whether a handle has woken the task since it slept or yielded.
    pub(super) fn should_yield(&mut self, has_frames: bool) -> bool {
        match (std::mem::take(&mut self.before), has_frames) {
            (Before::Slept, true) => match self.writes_without_yield.checked_sub(1) {
                Some(left) => self.writes_without_yield = left,
                None => self.before = Before::Yielded,
            },
            (Before::Yielded, false) => {
                self.pause = self.pause.saturating_mul(2).saturating_add(1);
                self.writes_without_yield = self.pause;
            }
            (Before::Yielded, true) => self.pause = 0,
            (Before::Busy, _) | (Before::Slept, false) => {}
        }
        matches!(self.before, Before::Yielded)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_task_yields_rarely_unless_that_brings_frames() {
        for (brings_frames, expected) in [(true, 1000), (false, 10)] {
            let (mut gather, mut yields) = (Gather::default(), 0);
            for _ in 0..1000 {
                gather.sleep();
                if gather.should_yield(true) {
                    yields += 1;
                    assert!(!gather.should_yield(brings_frames));
                }
                gather.sleep();
                assert!(!gather.should_yield(false));
            }
            assert_eq!(yields, expected);
        }
    }
}
