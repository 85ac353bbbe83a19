//! How far a run is, on standard error: a bar on a terminal, and lines anywhere else.

use std::cell::Cell;
use std::convert::Infallible;
use std::io::{self, IsTerminal as _, Write as _};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

use crate::report::CheckResult;
use crate::verdict::Verdict;

/// A run that waits for its broker says so often that it is alive.
pub(super) const TICK: Duration = Duration::from_secs(10);

pub(super) struct Progress {
    bar: Option<ProgressBar>,
    total: usize,
    strict: bool,
    pub(super) bad: &'static str,
    done: Cell<usize>,
    failed: Cell<usize>,
}

impl Progress {
    pub(super) fn new(total: usize, strict: bool) -> Self {
        let bar = io::stderr().is_terminal().then(|| {
            let style = ProgressStyle::with_template("{bar:40} {pos}/{len} checks, {elapsed}")
                .unwrap_or_else(|_| ProgressStyle::default_bar());
            ProgressBar::new(total as u64).with_style(style)
        });
        Self {
            bar,
            total,
            strict,
            bad: "failed",
            done: Cell::new(0),
            failed: Cell::new(0),
        }
    }

    pub(super) fn add(&self, result: &CheckResult) {
        let fails = result.fails(self.strict)
            && result.verdict != Verdict::NotRun
            && result.needs().is_none();
        self.failed.set(self.failed.get() + usize::from(fails));
        if let Some(bar) = self.bar.as_ref().filter(|_| fails) {
            bar.println(format!("{}: {}", result.verdict, result.check));
        }
        // The others were not selected.
        if result.order < self.total {
            self.advance(false);
        }
    }

    pub(super) fn advance(&self, has_failed: bool) {
        let done = self.done.get() + 1;
        self.done.set(done);
        self.failed.set(self.failed.get() + usize::from(has_failed));
        let is_milestone = done < self.total && done.is_multiple_of((self.total / 10).max(10));
        if self.bar.is_some() || is_milestone {
            self.show();
        }
    }

    pub(super) async fn tick(&self) -> Infallible {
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
