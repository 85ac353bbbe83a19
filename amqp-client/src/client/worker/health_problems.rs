//! What keeps workers and servers from finishing their messages. `Health` reports these problems.

use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::error::NoControls;
use crate::mutex::Mutex;

/// A message that has waited this long for the broker to take a publish is a problem.
pub(in crate::client) const LONG_WAIT: Duration = Duration::from_secs(5);

/// Counts for as long as it is held.
pub(in crate::client) type Problem = Arc<String>;

#[derive(Default)]
pub(in crate::client) struct Problems(Mutex<Vec<Weak<String>>>);

impl Problems {
    /// The holders of the same text share one problem.
    pub(in crate::client) fn report(&self, text: String) -> Problem {
        let text: String = NoControls(text).to_string();
        let mut all = self.0.lock();
        all.retain(|it| it.strong_count() > 0);
        let known = all.iter().filter_map(Weak::upgrade).find(|it| **it == text);
        known.unwrap_or_else(|| {
            let problem: Problem = Arc::new(text);
            all.push(Arc::downgrade(&problem));
            problem
        })
    }

    pub(in crate::client) fn all(&self) -> Vec<String> {
        let all = self.0.lock();
        (all.iter().filter_map(Weak::upgrade).map(|it| (*it).clone())).collect()
    }
}
