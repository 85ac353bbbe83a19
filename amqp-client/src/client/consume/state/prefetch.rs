//! Decides the prefetch limit of a subscription's consumers.
//!
//! Each reason for another limit is a [`PrefetchEvent`], and a rule in [`Prefetch::limit`]. The task
//! replaces the consumer whenever that limit differs from the one that it has applied.
//!
//! A consumer may get a lower limit than the application has asked for: after a consumer timeout,
//! in an outage, and against a stall. The last of these doubles whenever the application holds all
//! it allows and asks for more, so a program that collects a batch is never starved.

use std::time::Duration;

use crate::api::Consume;

/// A consumer that the broker ends sooner is not taken to have timed out, so quick calls always keep
/// their spare batch. After a mistake, calls are so slow that a spare batch gains little.
pub(in crate::client::consume) const SHORTEST_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Prefetch {
    /// The limit that the application has asked for, or 0 for none. A consumer timeout may lower it.
    requested: u16,
    /// Stands in for a missing limit, where a stall of the connection has done harm, or would.
    limit_against_stall: Option<u16>,
    /// The limit of the consumer that has started last.
    applied: u16,
    /// Takes the place of `requested` after a consumer timeout.
    after_timeout: Option<u16>,
    outage: Outage,
}

/// Whether the handler of a worker is unavailable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Outage {
    #[default]
    None,
    Begun,
    /// The messages have gone back as failed. From now on, each interruption counts against one.
    Interrupted,
}

#[derive(Debug, Clone, Copy)]
pub(in crate::client::consume) enum PrefetchEvent {
    Requested(u16),
    /// The limit without a spare batch, if the last call of a worker for batches was slow.
    LimitAfterTimeout(Option<u16>),
    TimedOut,
    /// A consumer has started with this limit.
    Applied(u16),
    /// So many unread deliveries have filled the buffer, and stalled the connection.
    Stalled(usize),
    /// The client will wait for a reply that comes behind the deliveries of the next consumer.
    MustNotStall,
    /// The application needs more deliveries than this limit allows.
    TooLow(u16),
    HandlerUnavailable,
    InterruptedInOutage,
}

impl Prefetch {
    pub(super) fn new(requested: u16) -> Self {
        Prefetch {
            requested,
            ..Prefetch::default()
        }
    }

    pub(super) fn handle(&mut self, event: PrefetchEvent) {
        match event {
            PrefetchEvent::Requested(limit) => self.requested = limit,
            PrefetchEvent::LimitAfterTimeout(limit) => self.after_timeout = limit,
            PrefetchEvent::TimedOut => {
                self.requested = self.after_timeout.unwrap_or(self.requested)
            }
            PrefetchEvent::HandlerUnavailable if self.outage == Outage::None => {
                self.outage = Outage::Begun
            }
            PrefetchEvent::InterruptedInOutage if self.outage == Outage::Begun => {
                self.outage = Outage::Interrupted;
            }
            PrefetchEvent::HandlerUnavailable | PrefetchEvent::InterruptedInOutage => {}
            PrefetchEvent::Applied(limit) => self.applied = limit,
            PrefetchEvent::Stalled(unread) => {
                let unread: u16 = unread.try_into().unwrap_or(u16::MAX);
                self.limit_against_stall = Some(Consume::DEFAULT_PREFETCH.min(unread));
            }
            PrefetchEvent::MustNotStall if self.limit().is_some() => {}
            PrefetchEvent::MustNotStall => {
                self.limit_against_stall = Some(Consume::DEFAULT_PREFETCH.max(self.applied));
            }
            PrefetchEvent::TooLow(low) => {
                let doubled: u16 = low.saturating_mul(2);
                let raise = |limit: u16| if limit == low { doubled } else { limit };
                self.limit_against_stall = self.limit_against_stall.map(raise);
            }
        }
    }

    pub(super) fn requested(&self) -> u16 {
        self.requested
    }

    pub(super) fn applied(&self) -> u16 {
        self.applied
    }

    pub(super) fn outage(&self) -> Outage {
        self.outage
    }

    /// A message was handled. Returns whether that changes the limit.
    #[inline]
    pub(super) fn end_outage(&mut self) -> bool {
        std::mem::take(&mut self.outage) == Outage::Interrupted
    }

    /// The limit for the next consumer, unless the [guard](super::poison_guard) has a lower one.
    pub(super) fn limit(&self) -> Option<u16> {
        if self.outage == Outage::Interrupted {
            return Some(1);
        }
        let requested = (self.requested > 0).then_some(self.requested);
        requested.or(self.limit_against_stall)
    }
}
