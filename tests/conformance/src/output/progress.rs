//! How far a run is, on standard error: a bar on a terminal, and lines anywhere else.

use std::cell::Cell;
use std::io::{self, IsTerminal as _, Write as _};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

/// A run that waits for its broker says so often that it is alive.
pub(crate) const TICK: Duration = Duration::from_secs(10);

pub(crate) struct Progress {
    bar: Option<ProgressBar>,
    total: usize,
    /// The word for a check that fails.
    bad: &'static str,
    done: Cell<usize>,
    failed: Cell<usize>,
}

impl Progress {
    pub(crate) fn new(total: usize, bad: &'static str) -> Self {
        let bar = io::stderr().is_terminal().then(|| {
            let style = ProgressStyle::with_template("{bar:40} {pos}/{len} checks, {elapsed}")
                .unwrap_or_else(|_| ProgressStyle::default_bar());
            ProgressBar::new(total as u64).with_style(style)
        });
        Self {
            bar,
            total,
            bad,
            done: Cell::new(0),
            failed: Cell::new(0),
        }
    }

    /// Counts a failure, and names it above the bar.
    pub(crate) fn add_failure(&self, line: &str) {
        self.failed.set(self.failed.get() + 1);
        if let Some(bar) = &self.bar {
            bar.println(line);
        }
    }

    pub(crate) fn total(&self) -> usize {
        self.total
    }

    pub(crate) fn advance(&self, has_failed: bool) {
        let done = self.done.get() + 1;
        self.done.set(done);
        self.failed.set(self.failed.get() + usize::from(has_failed));
        let is_milestone = done < self.total && done.is_multiple_of((self.total / 10).max(10));
        if self.bar.is_some() || is_milestone {
            self.show();
        }
    }

    pub(crate) async fn tick(&self) -> ! {
        loop {
            tokio::time::sleep(TICK).await;
            self.show();
        }
    }

    fn show(&self) {
        let (done, total, failed, bad) = (self.done.get(), self.total, self.failed.get(), self.bad);
        match &self.bar {
            Some(bar) => bar.set_position(done as u64),
            // The run goes on if nobody reads this.
            None => {
                _ = writeln!(
                    io::stderr(),
                    "progress: {done} of {total} checks, {failed} {bad}"
                )
            }
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.iter().for_each(ProgressBar::finish_and_clear);
    }
}
