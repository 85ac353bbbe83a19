//! Holds the fate of each message against what its publisher and its readers were told.

use super::excuses::Excuses;
use super::ledger::{Answer, Entry, FLIGHT, Ledger, Told, Transfer};
use super::plan::{Kind, Queue};
use super::stage::Stage;

/// For how many milliseconds one report covers what a queue misses of `FireAndForget`.
const REPORT_INTERVAL: u64 = 60_000;

pub(super) fn judge(stage: &Stage) {
    let ledger = &*stage.ledger();
    for (id, entry) in ledger.messages.iter().enumerate() {
        let fate = Fate {
            stage,
            ledger,
            excuses: Excuses::new(&stage.plan, ledger),
            id,
            entry,
            queue: entry.queue.map(|number| &stage.plan.queues[number]),
        };
        fate.check_copies();
        fate.check_loss();
        fate.check_report();
        fate.check_failed_deliveries();
    }
}

struct Fate<'a> {
    stage: &'a Stage,
    ledger: &'a Ledger,
    excuses: Excuses<'a>,
    id: usize,
    entry: &'a Entry,
    queue: Option<&'a Queue>,
}

impl Fate<'_> {
    fn check_copies(&self) {
        let copies: usize = self.copies();
        if self.entry.told == Told::InNoQueue && copies > 0 {
            self.complain("reached a queue");
        } else if copies > 1 {
            let mut excuses = self.excuses.copies(self.entry).into_iter();
            match (1..copies).all(|_| self.stage.accepts(excuses.next())) {
                true => self.stage.saw("explained duplicate"),
                false => self.complain("has a duplicate that no fault explains"),
            }
        }
    }

    fn check_loss(&self) {
        if matches!(self.entry.told, Told::Confirmed | Told::Committed)
            && self.is_missed()
            && !self.stage.accepts(self.excuses.loss(self.entry))
        {
            self.complain("is lost");
        }
    }

    fn check_report(&self) {
        let (Some((service, sent_at)), Some(queue)) =
            (self.entry.sent_before_binding, self.entry.queue)
        else {
            return;
        };
        let span = sent_at.saturating_sub(REPORT_INTERVAL)..=sent_at + FLIGHT;
        let mut reports = self.ledger.queues[queue].reported_losses.iter();
        match reports.any(|(by, at)| *by == service && span.contains(at)) {
            true => self.stage.saw("loss reported before a binding"),
            false => self.complain("was sent before its binding, and no loss is reported"),
        }
    }

    /// Each failure that a quorum queue counts needs a reason, whether or not it is the last one.
    fn check_failed_deliveries(&self) {
        let (stage, entry) = (self.stage, self.entry);
        if self.queue.is_none_or(|queue| queue.kind != Kind::Quorum) {
            return;
        }
        let is_counted = |delivery: &&Transfer| match delivery.answer {
            // It is from the queue of parked messages.
            _ if self.ledger.channels[delivery.channel].reads.is_empty() => false,
            None | Some(Answer::RequeueAsFailed) => true,
            Some(Answer::Requeue) => stage.plan.counts_requeues(),
            Some(Answer::Ack | Answer::NotNeeded | Answer::Reject) => false,
        };
        let failed: Vec<&Transfer> = entry.deliveries.iter().filter(is_counted).collect();
        if failed.len() <= entry.failed_by_program {
            return;
        }
        let mut unexcused: Vec<&Transfer> = Vec::new();
        for (place, delivery) in failed.iter().enumerate() {
            if !stage.accepts(
                self.excuses
                    .failed_delivery(entry, delivery, &failed[..place]),
            ) {
                unexcused.push(delivery);
            }
        }
        if unexcused.len() > entry.failed_by_program {
            let what: &str = match entry.has_reached_limit {
                true => "has reached its delivery limit",
                false => "has lost a delivery attempt",
            };
            self.complain(&format!("{what} by the client's own act, in {unexcused:?}"));
        }
    }

    /// Each reader of a stream gets a copy of its own.
    fn copies(&self) -> usize {
        let readers = self.entry.handled.iter();
        match self.copies_in_stream() {
            Some(stored) => readers
                .map(|reader| self.handled_by(*reader))
                .fold(stored, usize::max),
            None => readers.len() + self.entry.found_in.len(),
        }
    }

    fn is_missed(&self) -> bool {
        let (Some(stored), Some(queue)) = (self.copies_in_stream(), self.entry.queue) else {
            return self.copies() == 0;
        };
        let is_parked: bool = self.entry.found_in.len() > stored;
        let mut readers = self.ledger.queues[queue].lasting_readers.iter();
        let is_skipped: bool =
            readers.any(|(reader, first)| self.id >= *first && self.handled_by(*reader) == 0);
        stored == 0 || is_skipped && !is_parked
    }

    fn copies_in_stream(&self) -> Option<usize> {
        let stream: &Queue = self.queue.filter(|queue| queue.kind == Kind::Stream)?;
        let places = self.entry.found_in.iter();
        Some(places.filter(|name| **name == stream.name).count())
    }

    fn handled_by(&self, reader: u64) -> usize {
        let readers = self.entry.handled.iter();
        readers.filter(|other| **other == reader).count()
    }

    fn complain(&self, what: &str) {
        let (id, entry) = (self.id, self.entry);
        self.stage
            .fault(format_args!("message {id} {what}: {entry:?}"));
    }
}
