//! The consumers of one channel, and their prefetch limits.

use alloc::collections::{BTreeMap, VecDeque};

use super::event::DeliveryState;
use super::rule::Rule;
use super::shrink::Shrink;
use crate::ShortStr;

type Tag = ShortStr<'static>;

/// Deliveries can follow a cancel, so this many ended consumers are remembered.
const ENDED_MAX: usize = 64;

/// What the client has asked for with a consume or a get.
#[derive(Debug, Clone)]
pub(super) struct Source {
    pub(super) queue: Option<ShortStr<'static>>,
    /// The state in which its deliveries begin.
    pub(super) state: DeliveryState,
}

impl Source {
    pub(super) const UNKNOWN: Self = Self {
        queue: None,
        state: DeliveryState::Unknown,
    };

    pub(super) fn new(queue: &ShortStr<'_>, no_ack: bool) -> Self {
        Self {
            queue: Some(queue.clone().into_owned()),
            state: match no_ack {
                true => DeliveryState::NoAck,
                false => DeliveryState::Unsettled,
            },
        }
    }
}

#[derive(Debug, Clone)]
struct Consumer {
    source: Source,
    /// How many basic.qos came before it, or `None` if no limit is known to hold.
    since: Option<u64>,
    /// It has at least this many unsettled deliveries.
    held: u64,
    /// How many consumes with its tag wait for their consume-ok.
    replies_due: u64,
    status: Status,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Status {
    Known,
    /// Only an ack has shown it. It may be an unnamed consumer whose consume-ok is still to come.
    Inferred,
    /// It has ended long ago, and is kept so that its consume-ok names no other consumer.
    Expired,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Consumers {
    by_tag: BTreeMap<Tag, Consumer>,
    /// Those whose tag the server has yet to choose.
    unnamed: VecDeque<Consumer>,
    /// The tags of those that have ended, the oldest first, and whether the server has said so.
    ended: VecDeque<(Tag, bool)>,
    /// The channel has had consumers that are not listed here.
    pub(super) is_incomplete: bool,
    /// Each prefetch limit that is higher than all later ones, by the count of its basic.qos.
    limits: BTreeMap<u64, u32>,
}

impl Consumers {
    pub(super) fn unknown() -> Self {
        Self {
            is_incomplete: true,
            ..Self::default()
        }
    }

    pub(super) fn len(&self) -> usize {
        [self.by_tag.len(), self.unnamed.len(), self.limits.len()]
            .iter()
            .sum()
    }

    pub(super) fn qos(&mut self, prefetch_count: u16) {
        let limit: u32 = match prefetch_count {
            0 => u32::MAX,
            count => count.into(),
        };
        let count: u64 = self.last_qos().unwrap_or(0).saturating_add(1);
        while let Some(lower) = self.limits.last_entry().filter(|last| *last.get() <= limit) {
            lower.remove();
        }
        self.limits.insert(count, limit);
    }

    fn last_qos(&self) -> Option<u64> {
        self.limits.keys().next_back().copied()
    }

    pub(super) fn consume(&mut self, tag: &ShortStr<'_>, source: Source, no_wait: bool) {
        let mut consumer = Consumer {
            source,
            since: self.last_qos(),
            held: 0,
            replies_due: u64::from(!no_wait),
            status: Status::Known,
        };
        if tag.is_empty() {
            return self.unnamed.push_back(consumer);
        }
        let tag: Tag = tag.clone().into_owned();
        if let Some(earlier) = self.by_tag.get(&tag) {
            // RabbitMQ credits the settlements for the earlier consumer to this one.
            consumer.since = None;
            consumer.replies_due = consumer.replies_due.saturating_add(earlier.replies_due);
            let may_overlap: bool = !self.ended.contains(&(tag.clone(), true));
            if may_overlap && earlier.source.state != consumer.source.state {
                consumer.source = Source::UNKNOWN;
            }
        }
        self.ended.retain(|(ended, _)| *ended != tag);
        self.by_tag.insert(tag, consumer);
    }

    pub(super) fn consume_ok(&mut self, tag: &ShortStr<'_>) {
        self.name_next(tag);
        let Some(consumer) = self.by_tag.get_mut(tag.as_bytes()) else {
            return;
        };
        // RabbitMQ can send consume-ok twice.
        consumer.replies_due = consumer.replies_due.saturating_sub(1);
        if consumer.replies_due == 0 && consumer.status == Status::Expired {
            self.by_tag.remove(tag.as_bytes());
        }
    }

    /// Gives the tag to the oldest unnamed consumer, unless a known consumer has it.
    fn name_next(&mut self, tag: &ShortStr<'_>) {
        let owner: Option<&Consumer> = self.by_tag.get(tag.as_bytes());
        if owner.is_none_or(|owner| owner.status == Status::Inferred)
            && let Some(consumer) = self.unnamed.pop_front()
        {
            self.by_tag.insert(tag.clone().into_owned(), consumer);
        }
    }

    pub(super) fn source(&mut self, tag: &Tag) -> Option<Source> {
        // A stream can deliver before its consume-ok.
        if !self.is_incomplete {
            self.name_next(tag);
        }
        match self.by_tag.get(tag) {
            Some(consumer) => Some(consumer.source.clone()),
            None => self.is_incomplete.then_some(Source::UNKNOWN),
        }
    }

    /// The client has settled a delivery of this consumer, so its deliveries need acks.
    pub(super) fn needs_acks(&mut self, tag: &Tag) {
        self.by_tag.entry(tag.clone()).or_insert(Consumer {
            source: Source {
                queue: None,
                state: DeliveryState::Unsettled,
            },
            since: None,
            held: 0,
            replies_due: 0,
            status: Status::Inferred,
        });
    }

    pub(super) fn cancel(&mut self, tag: &ShortStr<'_>) {
        let Some(consumer) = self.by_tag.get_mut(tag.as_bytes()) else {
            return;
        };
        // After a consumer timeout, RabbitMQ 4.3 requeues the deliveries and sends more.
        consumer.since = None;
        if consumer.status == Status::Expired {
            consumer.status = Status::Known;
        }
        self.ended.retain(|(ended, _)| ended != tag);
        self.ended.push_back((tag.clone().into_owned(), false));
        if self.ended.len() > ENDED_MAX
            && let Some((oldest, _)) = self.ended.pop_front()
        {
            match self.by_tag.get_mut(&oldest) {
                Some(consumer) if consumer.replies_due > 0 => consumer.status = Status::Expired,
                Some(_) | None => _ = self.by_tag.remove(&oldest),
            }
            self.is_incomplete = true;
        }
    }

    pub(super) fn cancel_ok(&mut self, tag: &ShortStr<'_>) {
        if let Some((_, is_answered)) = self.ended.iter_mut().find(|(ended, _)| ended == tag) {
            *is_answered = true;
        }
    }

    /// Counts a delivery against the consumer's limit.
    pub(super) fn hold(&mut self, tag: &Tag) -> Result<(), Rule> {
        let Some(consumer) = self.by_tag.get_mut(tag) else {
            return Ok(());
        };
        consumer.held = consumer.held.saturating_add(1);
        let limit: Option<u16> = consumer.since.and_then(|since| {
            let (_, highest) = self.limits.range(since..).next()?;
            u16::try_from(*highest).ok()
        });
        match limit {
            Some(limit) if consumer.held > limit.into() => {
                // Once is enough for each consumer.
                consumer.since = None;
                Err(Rule::PrefetchExceeded(limit))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn release(&mut self, tag: Option<&Tag>) {
        if let Some(consumer) = tag.and_then(|tag| self.by_tag.get_mut(tag)) {
            consumer.held = consumer.held.saturating_sub(1);
        }
    }
}

impl Shrink for Consumers {
    fn shrink(&mut self) {
        self.unnamed.shrink();
        self.ended.shrink();
    }
}
