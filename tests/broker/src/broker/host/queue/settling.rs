//! The end of a delivery: the client settles it, its channel ends, or its time is over.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use super::super::client::{Origin, Subscriber};
use super::super::consumers::{Holder, Tag};
use super::super::entry::Entry;
use super::super::held::{Held, Settlement};
use super::super::letter::Reason;
use super::super::rules::{Limit, Returns, Timeout, Turns};
use super::{Out, Queue};

/// A client has not settled a delivery in time.
#[derive(Debug)]
pub(crate) struct Overdue<S> {
    pub(crate) origin: Origin,
    /// The consumer that is told. Without one, the channel is closed.
    pub(crate) consumer: Option<S>,
    /// The time that has passed, if the error names it.
    pub(crate) timeout: Option<Duration>,
}

impl<S: Subscriber> Queue<S> {
    /// Settles deliveries. Like RabbitMQ, it takes them by consumer tag and priority, and delivers again after each consumer.
    pub(in super::super) fn settle(
        &mut self,
        how: Settlement,
        deliveries: &mut [Held],
        now: Instant,
    ) {
        deliveries.sort_by_key(|held| {
            let out = self.out.get(&held.ticket);
            let priority = out.and_then(|out| out.entry.letter.priority).unwrap_or(0);
            (
                out.map(|out| &out.holder.tag),
                held.holder,
                Reverse(priority.min(self.settings.max_priority)),
            )
        });
        for same in deliveries.chunk_by(|one, other| one.holder == other.holder) {
            for held in same {
                match self.out.remove(&held.ticket) {
                    Some(out) => self.end(out, how, now),
                    None => self.consumers.settled_late(held.holder),
                }
            }
            let is_late = self.settings.rules.turns
                == Turns::Quorum {
                    after_requeue: false,
                };
            if !(is_late && matches!(how, Settlement::Returned | Settlement::Failed)) {
                self.consumers.activate();
            }
            if matches!(how, Settlement::Returned | Settlement::Failed) {
                self.make_room(now);
            }
            self.advance(now);
        }
    }

    /// Removes the consumers of the channels that match, and takes their deliveries back. Returns whether it had any
    /// such consumer.
    pub(in super::super) fn abandon(
        &mut self,
        has_ended: impl Fn(Origin) -> bool,
        now: Instant,
    ) -> bool {
        let had_consumers = self.consumers.remove(|it| has_ended(it.holder.origin));
        let abandoned = self.take_back(|out| has_ended(out.holder.origin));
        if had_consumers || !abandoned.is_empty() {
            for out in abandoned {
                self.end(out, Settlement::Abandoned, now);
            }
            self.consumers.activate();
            self.make_room(now);
        }
        had_consumers
    }

    /// Removes deliveries: those of consumers by age, then those of basic.get, whose tags RabbitMQ sorts as texts.
    fn take_back(&mut self, matches: impl Fn(&Out) -> bool) -> Vec<Out> {
        let tickets = self.out.iter().filter(|(_, out)| matches(out));
        let tickets: Vec<u64> = tickets.map(|(ticket, _)| *ticket).collect();
        let mut taken: Vec<Out> = tickets
            .iter()
            .filter_map(|it| self.out.remove(it))
            .collect();
        taken.sort_by_cached_key(|out| match out.holder.tag {
            Tag::Consumer(_) => (None, out.holder.number),
            Tag::Get(tag) => (Some(tag.to_string()), out.holder.number),
        });
        taken
    }

    /// A classic queue drops what is too much or too old before it delivers messages that have come back.
    fn make_room(&mut self, now: Instant) {
        if self.settings.rules.limit == Limit::Exact {
            self.keep_limits();
            self.expire(now);
        }
    }

    fn end(
        &mut self,
        Out {
            mut entry, holder, ..
        }: Out,
        how: Settlement,
        now: Instant,
    ) {
        self.consumers.released(holder.number);
        if self.settings.rules.turns != Turns::Classic {
            self.used = now;
        }
        let returns = self.settings.rules.returns;
        if how == Settlement::Acked
            && self.is_stream()
            && let Some(cursor) = self.consumers.cursor(holder.number)
        {
            self.log.remember(cursor);
        }
        if how == Settlement::Acked || returns == Returns::Ignored {
            return;
        }
        let has_failed = self.settings.rules.failures.contains(&how);
        entry.was_delayed = false;
        entry.returns = entry.returns.saturating_add(1);
        entry.failures = entry.failures.saturating_add(has_failed.into());
        let counted = if returns == Returns::FailuresCount {
            entry.failures
        } else {
            entry.returns
        };
        let limit = self.settings.delivery_limit;
        if matches!(how, Settlement::Dropped | Settlement::Rejected) {
            self.dead_letter(entry, Reason::Rejected);
        } else if limit.is_some_and(|limit| u64::from(counted) > limit) {
            self.dead_letter(entry, Reason::DeliveryLimit);
        } else if returns == Returns::ToPlace {
            let priority = entry.letter.priority;
            self.ready.insert(entry, priority);
        } else if returns == Returns::AllCount && limit.is_none() && !has_failed {
            entry.place = self.next_number();
            self.ready.insert(entry, None);
        } else {
            self.retry(entry, has_failed, now);
        }
    }

    /// Makes a message ready again, now or after the queue's delay.
    fn retry(&mut self, entry: Entry, has_failed: bool, now: Instant) {
        let retry = self.settings.retry.filter(|it| {
            if has_failed {
                it.after_failure
            } else {
                it.after_return
            }
        });
        let delay = retry.map(|it| it.step.saturating_mul(entry.failures.max(1)).min(it.max));
        match delay.and_then(|delay| now.checked_add(delay)) {
            None => self.ready.return_to_front(entry),
            Some(time) => self.delay(entry, time),
        }
    }

    /// Finds the deliveries whose time is over. The caller tells their clients.
    pub(in super::super) fn time_out(&mut self, now: Instant) -> Vec<Overdue<S>> {
        if self.first_due.is_none_or(|due| due > now) {
            return Vec::new();
        }
        let is_due = |out: &Out| out.due.is_some_and(|due| due <= now);
        let mut overdue = Vec::new();
        let mut told = None;
        let mut tell = |holder: &Holder, consumer: Option<S>, timeout: Option<Duration>| {
            if told.replace(holder.number) != Some(holder.number) {
                let origin = holder.origin;
                overdue.push(Overdue {
                    origin,
                    consumer,
                    timeout,
                });
            }
        };
        match self.settings.rules.timeout {
            Timeout::Nothing => {}
            Timeout::ClosesChannel => {
                for out in self.out.values_mut().filter(|out| is_due(out)) {
                    out.due = None;
                    tell(&out.holder, None, Some(out.holder.timeout));
                }
            }
            Timeout::CancelsConsumer => {
                for out in self.take_back(is_due) {
                    tell(
                        &out.holder,
                        self.consumers.timed_out(out.holder.number),
                        None,
                    );
                    self.end(out, Settlement::Returned, now);
                }
                self.consumers.activate();
            }
        }
        self.first_due = self.out.values().filter_map(|out| out.due).min();
        overdue
    }
}
