//! What a virtual host keeps about the matching of its policies.

use std::cell::{Cell, RefCell};

use crate::json::printable;

/// What happens to a declaration if the match of a policy that could apply exceeds its bound.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) enum OnUndecided {
    #[default]
    Refuse,
    /// It goes on as if the policy did not match, with a warning.
    SkipPolicy,
}

#[derive(Debug, Default)]
pub(crate) struct Matching {
    pub(crate) on_undecided: OnUndecided,
    steps: Cell<u64>,
    last_warning: RefCell<Option<String>>,
}

impl Matching {
    pub(super) fn count(&self, steps: u64) {
        self.steps.set(self.steps.get().saturating_add(steps));
    }

    /// The work since the last call.
    pub(crate) fn take_steps(&self) -> u64 {
        self.steps.take()
    }

    /// The program shows this target without `--log`.
    pub(super) fn warn(&self, text: String) {
        tracing::warn!(target: "amqp_broker::definitions", "{}", printable(&text));
        self.last_warning.replace(Some(text));
    }

    /// The last warning since the last call.
    pub(crate) fn take_warning(&self) -> Option<String> {
        self.last_warning.take()
    }
}
