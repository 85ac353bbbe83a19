//! What keeps workers and servers from finishing their messages.

use std::sync::{Arc, Weak};

use crate::error::NoControls;
use crate::mutex::Mutex;

/// Counts for as long as it is held.
pub(in crate::client) type Obstacle = Arc<String>;

#[derive(Default)]
pub(in crate::client) struct Obstacles(Mutex<Vec<Weak<String>>>);

impl Obstacles {
    /// The holders of the same text share one obstacle.
    pub(in crate::client) fn report(&self, text: String) -> Obstacle {
        let text: String = NoControls(text).to_string();
        let mut all = self.0.lock();
        all.retain(|it| it.strong_count() > 0);
        let known = all.iter().filter_map(Weak::upgrade).find(|it| **it == text);
        known.unwrap_or_else(|| {
            let obstacle: Obstacle = Arc::new(text);
            all.push(Arc::downgrade(&obstacle));
            obstacle
        })
    }

    pub(in crate::client) fn all(&self) -> Vec<String> {
        let all = self.0.lock();
        (all.iter().filter_map(Weak::upgrade).map(|it| (*it).clone())).collect()
    }
}
