//! The model of consumers and their prefetch limits.

use amqp_codec::observer::{DeliveryState, Side};
use amqp_codec::{Method, basic};

use super::deliveries::{DIRECT_REPLY_TO, Source};
use super::wire::{Name, Wire, name};

/// How many ended consumers the observer remembers.
const ENDED_MAX: usize = 64;

struct Consumer {
    tag: Name,
    source: Source,
    /// The highest prefetch limit since it began, if it has always had one.
    limit: Option<u16>,
    held: u16,
}

#[derive(Default)]
pub(super) struct Consumers {
    all: Vec<Consumer>,
    /// The cancelled ones, the oldest first, and whether their cancel-ok has come.
    ended: Vec<(Name, bool)>,
    /// The tag in each consume-ok that is due.
    due: Vec<Name>,
    /// The ended consumers that are only kept until then.
    expired: Vec<Name>,
    /// The count of each basic.qos.
    prefetches: Vec<u16>,
    last_serial: usize,
    /// There may be consumers that the observer does not know.
    pub(super) is_incomplete: bool,
}

impl Consumers {
    /// The tag of a consumer, or now and then an unknown one.
    pub(super) fn pick(&self, which: u8) -> Name {
        let index: usize = usize::from(which) % self.all.len().max(1);
        let consumer: Option<&Consumer> = self.all.get(index).filter(|_| which < 240);
        consumer.map_or_else(|| name("0"), |consumer| consumer.tag.clone())
    }

    fn find(&mut self, tag: &Name) -> Option<&mut Consumer> {
        self.all.iter_mut().find(|consumer| consumer.tag == *tag)
    }

    pub(super) fn source(&mut self, tag: &Name) -> Option<Source> {
        let known: Option<Source> = self.find(tag).map(|consumer| consumer.source.clone());
        known.or(self.is_incomplete.then_some(Source::UNKNOWN))
    }

    pub(super) fn qos(&mut self, wire: &mut Wire, prefetch_count: u16) -> Method<'static> {
        wire.method(
            Side::Client,
            basic::Qos {
                prefetch_count,
                ..Default::default()
            },
        );
        self.prefetches.push(prefetch_count);
        for consumer in &mut self.all {
            let limit: Option<u16> = consumer.limit.filter(|_| prefetch_count != 0);
            consumer.limit = limit.map(|limit| limit.max(prefetch_count));
        }
        basic::QosOk {}.into()
    }

    /// Returns the reply, if one is due.
    pub(super) fn consume(
        &mut self,
        wire: &mut Wire,
        tag: Option<u8>,
        queue: u8,
        no_ack: bool,
        no_wait: bool,
    ) -> Option<Method<'static>> {
        let queue: &str = match queue {
            0 if no_ack => DIRECT_REPLY_TO,
            0 | 1 => "first",
            _ => "second",
        };
        let tag: Option<Name> = tag.map(|tag| name(&tag.to_string()));
        let consume = basic::Consume {
            queue: name(queue),
            consumer_tag: tag.clone().unwrap_or_default(),
            no_ack,
            no_wait,
            ..Default::default()
        };
        wire.method(Side::Client, consume);
        if tag.is_none() && no_wait {
            self.is_incomplete = true;
            return None;
        }
        let consumer_tag: Name = tag.unwrap_or_else(|| self.new_tag());
        self.add(&consumer_tag, Source::new(queue, no_ack));
        self.due.extend((!no_wait).then(|| consumer_tag.clone()));
        (!no_wait).then(|| basic::ConsumeOk { consumer_tag }.into())
    }

    /// Replies come in the order of their requests.
    pub(super) fn consume_ok(&mut self, tag: &Name) {
        assert_eq!(self.due.remove(0), *tag);
        self.forget_expired();
    }

    fn forget_expired(&mut self) {
        for tag in self.expired.extract_if(.., |tag| !self.due.contains(tag)) {
            self.all.retain(|consumer| consumer.tag != tag);
        }
    }

    fn new_tag(&mut self) -> Name {
        self.last_serial += 1;
        name(&format!("new-{}", self.last_serial))
    }

    fn add(&mut self, tag: &Name, source: Source) {
        let has_ended: bool = self.ended.contains(&(tag.clone(), true));
        self.ended.retain(|(ended, _)| ended != tag);
        self.expired.retain(|expired| expired != tag);
        // With a tag that is used again, a delivery may be for either consumer.
        if let Some(earlier) = self.find(tag) {
            let is_clear: bool = has_ended || earlier.source.state == source.state;
            earlier.source = if is_clear { source } else { Source::UNKNOWN };
            earlier.limit = None;
            return;
        }
        let limit: Option<u16> = self.prefetches.last().copied().filter(|count| *count != 0);
        self.all.push(Consumer {
            tag: tag.clone(),
            source,
            limit,
            held: 0,
        });
    }

    /// The client has settled a delivery of this consumer, which shows that it needs acks.
    pub(super) fn learn(&mut self, tag: &Name) {
        if self.find(tag).is_none() {
            let source = Source {
                queue: None,
                state: DeliveryState::Unsettled,
            };
            self.all.push(Consumer {
                tag: tag.clone(),
                source,
                limit: None,
                held: 0,
            });
        }
    }

    /// Returns the reply, if one is due.
    pub(super) fn cancel(
        &mut self,
        wire: &mut Wire,
        side: Side,
        tag: Name,
        no_wait: bool,
    ) -> Option<Method<'static>> {
        let cancel = basic::Cancel {
            consumer_tag: tag.clone(),
            no_wait,
            ..Default::default()
        };
        wire.method(side, cancel);
        if let Some(consumer) = self.find(&tag) {
            consumer.limit = None;
            self.ended.retain(|(ended, _)| *ended != tag);
            self.expired.retain(|expired| *expired != tag);
            self.ended.push((tag.clone(), false));
        }
        if self.ended.len() > ENDED_MAX {
            let (oldest, _) = self.ended.remove(0);
            self.expired.push(oldest);
            self.forget_expired();
            self.is_incomplete = true;
        }
        (!no_wait).then(|| basic::CancelOk { consumer_tag: tag }.into())
    }

    pub(super) fn cancel_ok(&mut self, tag: &Name) {
        for (ended, is_answered) in &mut self.ended {
            *is_answered |= ended == tag;
        }
    }

    /// Begins and ends consumers, until `count` have ended.
    pub(super) fn churn(&mut self, wire: &mut Wire, count: u8) {
        for serial in self.ended.len()..count.into() {
            let tag: u8 = 100 + serial as u8;
            self.consume(wire, Some(tag), 1, false, true);
            self.cancel(wire, Side::Client, name(&tag.to_string()), true);
        }
    }

    /// Counts a delivery. Returns the limit that it exceeds, once for each consumer.
    pub(super) fn hold(&mut self, tag: &Name) -> Option<u16> {
        let consumer: &mut Consumer = self.find(tag)?;
        consumer.held += 1;
        consumer.limit.take_if(|limit| consumer.held > *limit)
    }

    pub(super) fn release(&mut self, tag: Option<&Name>) {
        if let Some(consumer) = tag.and_then(|tag| self.find(tag)) {
            consumer.held = consumer.held.saturating_sub(1);
        }
    }

    /// A prefetch limit is kept until one follows that is at least as wide.
    pub(super) fn entries(&self) -> usize {
        let width = |count: &u16| count.wrapping_sub(1);
        let kept = self.prefetches.iter().enumerate().filter(|(index, count)| {
            self.prefetches[index + 1..]
                .iter()
                .all(|later| width(later) < width(count))
        });
        self.all.len() + kept.count()
    }
}
