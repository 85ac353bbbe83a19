//! Where the next consumer of a stream starts.

use std::sync::Arc;
use std::time::SystemTime;

use tokio::time::Instant;

use super::position::{Mark, Start, Track};
use crate::declare::StreamOffset;

/// A subscription keeps this for as long as its queue may be a stream.
pub(in crate::client::consume) struct Bookmark {
    pub(in crate::client::consume) track: Track,
    /// The message at which the current consumer was asked to start.
    pub(in crate::client::consume) anchor: Option<Mark>,
    /// The oldest message of the stream when the subscription first looked.
    pub(in crate::client::consume) origin: Option<Mark>,
    /// Where to start while no message is known.
    pub(in crate::client::consume) start: Start,
    /// When the subscription began, by both clocks: one stops while the machine sleeps, and the
    /// other can be set back.
    pub(in crate::client::consume) since: (Instant, SystemTime),
    pub(in crate::client::consume) has_resumed: bool,
}

impl Bookmark {
    pub(in crate::client::consume) fn new(start: Option<Start>) -> Self {
        Bookmark {
            track: Track::default(),
            anchor: None,
            origin: None,
            start: start.unwrap_or(Start::At(StreamOffset::First)),
            since: (Instant::now(), SystemTime::now()),
            has_resumed: false,
        }
    }

    pub(in crate::client::consume) fn offset(&self) -> Start {
        match self.anchor {
            Some(anchor) => Start::At(StreamOffset::Offset(anchor.offset)),
            None => self.start,
        }
    }

    /// Makes the next consumer hand out the unsettled messages again.
    pub(in crate::client::consume) fn rewind(&mut self) {
        self.track.cursor = Arc::default();
    }

    /// Begins at the start of another stream. Returns whether a message of the old one was known.
    pub(in crate::client::consume) fn start_over(&mut self) -> bool {
        // Deliveries from the old stream keep the old position.
        self.track = Track::default();
        self.start = Start::At(StreamOffset::First);
        self.anchor.take().or(self.origin.take()).is_some()
    }
}
