//! Handing messages to consumers and to basic.get.

use std::sync::Arc;
use std::time::{Duration, Instant};

use amqp_codec::basic;
use amqp_codec::server::{Delivered, Message};

use super::super::client::{Origin, Subscriber};
use super::super::consumers::{Holder, Load, Tag};
use super::super::entry::Entry;
use super::super::held::Held;
use super::super::ready::Taken;
use super::super::rules::{Limit, Returns, Timeout, Turns};
use super::{Out, Queue, count};

/// A message for basic.get-ok.
#[derive(Debug)]
pub(crate) struct Got {
    pub(crate) held: Held,
    /// With the headers that the queue adds.
    pub(crate) message: Message,
    pub(crate) redelivered: bool,
    /// The number of messages left in the queue.
    pub(crate) ready: u32,
}

impl<S: Subscriber> Queue<S> {
    /// Numbers a consumer or a basic.get.
    fn holder(&mut self, origin: Origin, tag: Tag, timeout: Option<Duration>) -> Arc<Holder> {
        Arc::new(Holder {
            number: self.next_number(),
            origin,
            tag,
            timeout: timeout.unwrap_or(self.settings.consumer_timeout),
        })
    }

    /// In a quorum queue, a consumer takes over what a cancelled one with its tag still holds.
    pub(in super::super) fn new_consumer(
        &mut self,
        origin: Origin,
        tag: Tag,
        timeout: Option<Duration>,
    ) -> (Arc<Holder>, Load) {
        let is_quorum = self.settings.rules.turns != Turns::Classic;
        let holders = self
            .out
            .values()
            .take_while(|_| is_quorum)
            .map(|out| &out.holder);
        let mut inherited = holders.filter(|holder| holder.origin == origin && holder.tag == tag);
        match inherited.next().cloned() {
            Some(holder) => (holder, Load::holding(1 + inherited.count())),
            None => (self.holder(origin, tag, timeout), Load::default()),
        }
    }

    /// Removes the next message, for the basic.get that has this delivery tag.
    pub(in super::super) fn take(
        &mut self,
        origin: Origin,
        get: &basic::Get<'_>,
        tag: u64,
        now: Instant,
    ) -> Option<Got> {
        let is_lazy = self.settings.rules.limit == Limit::Exact;
        if !is_lazy {
            self.expire(now);
        }
        let (entry, taken) = self.ready.pop()?;
        if is_lazy || get.no_ack {
            self.expire(now);
        }
        let holder = self.holder(origin, Tag::Get(tag), None);
        let (message, redelivered) = self.delivered(&entry);
        let held = self.held(&holder, &entry);
        self.lend(held.ticket, entry, holder, Some(taken), now);
        let ready = count(self.ready.len());
        Some(Got {
            held,
            message,
            redelivered,
            ready,
        })
    }

    /// Offers the next message to the consumer whose turn it is. Returns false if either is missing.
    pub(super) fn deliver_next(&mut self, now: Instant) -> bool {
        if self.ready.len() > 0
            && let Some(place) = self.consumers.next()
            && let Some((entry, taken)) = self.ready.pop()
        {
            match self.deliver(place, entry, Some(taken), now) {
                Ok(()) => self.consumers.served(place),
                Err(entry) => self.ready.put_back(entry, taken),
            }
            return true;
        }
        false
    }

    /// Lets each consumer of a stream read on.
    pub(super) fn read_log(&mut self, now: Instant) {
        for place in 0..self.consumers.len() {
            while let consumer = self.consumers.at(place)
                && consumer.has_room()
                && let Some(letter) = self.log.seek(&mut consumer.cursor)
            {
                let entry = Entry::new(Arc::clone(letter), consumer.cursor.offset);
                if self.deliver(place, entry, None, now).is_ok() {
                    self.consumers.at(place).cursor.offset += 1;
                }
            }
        }
    }

    /// Gives the message back if the connection has no room.
    fn deliver(
        &mut self,
        place: usize,
        entry: Entry,
        taken: Option<Taken>,
        now: Instant,
    ) -> Result<(), Entry> {
        let (message, redelivered) = self.delivered(&entry);
        let holder = Arc::clone(&self.consumers.at(place).holder);
        let held = self.held(&holder, &entry);
        let ticket = held.ticket;
        match self
            .consumers
            .at(place)
            .to
            .deliver(&self.name, &message, redelivered, held)
        {
            Delivered::Unsettled => {
                self.consumers.holds(place);
                self.lend(ticket, entry, holder, taken, now);
            }
            Delivered::Settled(_) => {}
            Delivered::NoRoom(_) | Delivered::Gone(_) => {
                self.consumers.stuck(place);
                return Err(entry);
            }
        }
        Ok(())
    }

    fn held(&mut self, holder: &Holder, entry: &Entry) -> Held {
        Held {
            queue: self.id,
            holder: holder.number,
            ticket: self.next_number(),
            was_delayed: entry.was_delayed,
        }
    }

    fn lend(
        &mut self,
        ticket: u64,
        entry: Entry,
        holder: Arc<Holder>,
        taken: Option<Taken>,
        now: Instant,
    ) {
        let due = now
            .checked_add(holder.timeout)
            .filter(|_| self.settings.rules.timeout != Timeout::Nothing);
        self.first_due = self.first_due.into_iter().chain(due).min();
        self.out.insert(
            ticket,
            Out {
                entry,
                holder,
                taken,
                due,
            },
        );
    }

    /// The message as a client gets it, and whether it is marked as redelivered.
    fn delivered(&self, entry: &Entry) -> (Message, bool) {
        let (letter, rules) = (&entry.letter, self.settings.rules);
        // A dead letter that has failed in another queue is new to this one, but does not look so.
        let returns = if entry.returns > 0 {
            entry.returns
        } else {
            entry.failures
        };
        let counts: &[_] = match rules.returns {
            Returns::ToPlace
                if rules.failures.is_empty() || self.just_arrived == Some(entry.place) =>
            {
                return (letter.message.clone(), entry.returns > 0);
            }
            Returns::ToPlace => &[],
            Returns::Ignored => return (letter.in_stream(entry.place, rules), false),
            Returns::AllCount => &[("x-delivery-count", returns)],
            Returns::FailuresCount => &[
                ("x-acquired-count", returns),
                ("x-delivery-count", entry.failures),
            ],
        };
        (letter.counted(counts), returns > 0)
    }

    /// Puts a message back that was taken out but not sent.
    pub(in super::super) fn put_back(&mut self, held: &Held) {
        let Some(Out {
            mut entry, taken, ..
        }) = self.out.remove(&held.ticket)
        else {
            return;
        };
        entry.was_delayed = held.was_delayed;
        self.consumers.released(held.holder);
        match taken {
            Some(taken) => self.ready.put_back(entry, taken),
            None => self.consumers.rewind(held.holder, entry.place),
        }
    }
}
