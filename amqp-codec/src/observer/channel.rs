//! One channel, from its channel.open until both sides have closed it.

mod messages;
mod methods;

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

use super::content::Content;
use super::deliveries::Deliveries;
use super::event::{DeliveryState, Event, PublishState};
use super::progress::Progress;
use super::publishes::Publishes;
use super::rule::Side;
use super::shrink::Shrink;
use crate::MethodId;

/// How much the observer knows of a channel's past.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Past {
    /// It has seen every frame.
    Known,
    /// The same, but frames for an earlier channel with this number may still come.
    Overlapping,
    /// Frames are missing.
    Unknown,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    Plain,
    Confirms,
    Transactions,
}

/// A commit or a rollback that waits for its reply.
#[derive(Debug, Clone, Copy)]
struct Ending {
    reply: MethodId,
    last_publish: u64,
    settlements: usize,
}

#[derive(Debug, Clone)]
pub(super) struct Channel {
    pub(super) past: Past,
    /// The side that has sent the first close. Nothing that the client sends after it has an effect.
    pub(super) closed_by: Option<Side>,
    pub(super) publishes: Publishes,
    pub(super) deliveries: Deliveries,
    mode: Mode,
    endings: VecDeque<Ending>,
    from_client: Option<Box<Content>>,
    from_server: Option<Box<Content>>,
    pub(super) progress: Progress,
}

impl Channel {
    pub(super) fn new(past: Past) -> Self {
        Self {
            past,
            closed_by: None,
            publishes: Publishes::default(),
            deliveries: match past {
                Past::Known | Past::Overlapping => Deliveries::default(),
                Past::Unknown => Deliveries::unknown(),
            },
            mode: Mode::Plain,
            endings: VecDeque::new(),
            from_client: None,
            from_server: None,
            progress: Progress::default(),
        }
    }

    /// How many entries it takes of the observer's limit.
    pub(super) fn len(&self) -> usize {
        [
            1,
            // The channel's own entry covers one unfinished message.
            usize::from(self.from_client.is_some() && self.from_server.is_some()),
            self.publishes.len(),
            self.deliveries.len(),
            self.endings.len(),
        ]
        .iter()
        .sum()
    }

    /// Whether the server's frames still belong to an earlier channel with this number.
    pub(super) fn hears_predecessor(&self) -> bool {
        self.past == Past::Overlapping && !self.progress.has_reply()
    }

    /// Reports all that is still open.
    pub(super) fn end(mut self, events: &mut Vec<Event>) {
        self.cut_short(Side::Client, events);
        self.cut_short(Side::Server, events);
        for ending in self.endings {
            let state: PublishState = match ending.reply {
                MethodId::TX_COMMIT_OK => PublishState::Unknown,
                _ => PublishState::Uncommitted,
            };
            self.publishes.end_up_to(ending.last_publish, state, events);
        }
        let state: PublishState = match self.mode {
            Mode::Transactions => PublishState::Uncommitted,
            Mode::Plain | Mode::Confirms => PublishState::Unconfirmed,
        };
        self.publishes.end_up_to(u64::MAX, state, events);
        self.deliveries.end(DeliveryState::Unsettled, events);
    }

    /// Reports all that is still open as unknown.
    pub(super) fn forget(mut self, events: &mut Vec<Event>) {
        self.past = Past::Unknown;
        self.publishes
            .end_up_to(u64::MAX, PublishState::Unknown, events);
        self.cut_short(Side::Client, events);
        self.cut_short(Side::Server, events);
        self.deliveries.end(DeliveryState::Unknown, events);
    }
}

impl Shrink for Channel {
    fn shrink(&mut self) {
        self.publishes.shrink();
        self.deliveries.shrink();
        self.endings.shrink();
    }
}
