//! Every excuse for a loss, a copy, a failure, a delay or a change of order.
//!
//! An incident excuses only what it has touched, by its target and its span. The comment above an
//! excuse names the behaviour of the broker that forces it. One that begins with `NOT FORCED` is a
//! shortcoming or a choice of the client, and has to go when the client changes.

use std::time::Duration;

use amqp_broker::Version;

use super::incident::{Cause, Incident, Span, Target};
use super::ledger::{
    Answer, Channel, Circumstance, Commit, Entry, FLIGHT, Ledger, REACTION, Sequence, Told,
    Transfer,
};
use super::plan::{Backlog, CONSUMER_TIMEOUT, Kind, Plan, Queue, READ_MAX, Role, Stay};
use super::progress::{CONNECT, REPAIR, Wait, Work, channel_trial};
use super::worker_results::results_returned_at;

/// How long an ending consumer waits for the program, in milliseconds.
const TIME_TO_SETTLE: u64 = 1000;
/// How long a stop waits for the confirms of a call's results, in milliseconds.
const TIME_FOR_RESULTS: u64 = 5000;

/// Its name, by which a run counts the seeds that have used it.
pub(super) type Excuse = &'static str;

pub(super) struct Excuses<'a> {
    plan: &'a Plan,
    ledger: &'a Ledger,
}

/// Returns the first excuse whose condition holds.
macro_rules! first {
    ($($name:literal if $condition:expr;)+) => {
        $(if $condition { Some(concat!("excuse: ", $name)) } else)+ { None }
    };
}

/// Returns each excuse whose condition holds, with its amount.
macro_rules! each {
    ($($name:literal if $condition:expr => $amount:expr;)+) => {
        [$($condition.then_some((concat!("excuse: ", $name), $amount))),+]
            .into_iter()
            .flatten()
            .collect()
    };
}

impl<'a> Excuses<'a> {
    pub(super) fn new(plan: &'a Plan, ledger: &'a Ledger) -> Self {
        Excuses { plan, ledger }
    }

    // ----- calls -----

    /// For an error of a call, which includes an unknown or refused commit.
    pub(super) fn error(&self, service: usize, queue: Option<usize>, span: Span) -> Option<Excuse> {
        let causes: Vec<Cause> = self.ledger.touching_service(service, queue, span).collect();
        let is_fault = |cause: &Cause| !matches!(cause, Cause::Stop | Cause::SlowReader);
        first! {
            // The broker refuses the call, or does not answer.
            "error during a fault" if causes.iter().any(is_fault);
            // The answer waits in the socket behind the deliveries.
            "error behind a slow reader" if causes.contains(&Cause::SlowReader);
        }
    }

    /// For a replay that fails because its queue has not grown.
    pub(super) fn shortfall(&self, queue: usize) -> Option<Excuse> {
        first! {
            // A queue that drops its head looks like one that somebody reads with basic.get.
            "shortfall beside a getter" if self.has_getter(queue);
        }
    }

    fn has_getter(&self, queue: usize) -> bool {
        let mut roles = self.plan.services.iter().flatten();
        roles.any(|role| matches!(role, Role::Getter(read) if *read == queue))
    }

    /// For a commit of `count` messages that the client has not sent. `last_commit` tells when the
    /// last one on its channel began.
    pub(super) fn unsent_commit(
        &self,
        service: usize,
        queue: usize,
        count: u64,
        last_commit: Option<u64>,
        span: Span,
    ) -> Option<Excuse> {
        let limit: u64 = self.plan.queues[queue].max_length.unwrap_or(u64::MAX);
        let lengths = || self.ledger.queues[queue].lengths.iter();
        let told = lengths().filter(|(at, _)| span.contains(at));
        let length: u64 = told.map(|(_, length)| *length).max().unwrap_or(0);
        let mark: u64 = limit - limit.div_ceil(5);
        let has_risen: bool = last_commit.is_some_and(|since| {
            length > mark && lengths().any(|&(at, earlier)| at >= since && earlier <= mark)
        });
        let may_be_quorum: bool = !self.plan.queues[queue].is_declared_classic();
        let mut causes = self
            .ledger
            .touching_service(service, Some(queue), span.clone());
        let is_touched: bool = causes.any(|cause| !matches!(cause, Cause::Stop | Cause::FullQueue));
        let excuse = first! {
            // A full queue drops the messages of a commit.
            "no room for a commit" if length + count > limit;
            // A quorum queue that goes over its limit does so for its publishers of that time,
            // until it is down to 80 %. Nothing tells whether it has between two commits.
            "no commit into a queue that may have been full"
                if has_risen && may_be_quorum;
            // The queue would take the messages of a new channel, but all transactions of a client
            // count as one.
            "NOT FORCED: no commit of a new channel above 80 %"
                if length > mark && may_be_quorum && last_commit.is_none()
                    && self.ledger.queues[queue].committers.contains(&service);
        };
        excuse.or_else(|| {
            self.error(service, Some(queue), span)
                .filter(|_| is_touched)
        })
    }

    /// For a subscription that has lost its consumer or its deliveries.
    pub(super) fn interruption(
        &self,
        service: usize,
        queue: Option<usize>,
        span: Span,
    ) -> Option<Excuse> {
        // The news waits behind the deliveries of a slow reader.
        let since: u64 = self
            .ledger
            .with_cause(Cause::SlowReader)
            .filter(|reader| reader.target == Target::Service(service) && reader.meets(&span, 0))
            .map(|reader| *reader.span.start())
            .fold(*span.start(), u64::min);
        let mut causes = self
            .ledger
            .touching_service(service, queue, since..=*span.end());
        first! {
            // A consumer ends with its connection, its channel or its queue.
            "interrupted by a fault" if causes.any(Cause::ends_consumers);
        }
    }

    // ----- progress -----

    /// For work that has taken longer than its usual time, by however much.
    pub(super) fn delay(&self, wait: &Wait) -> Option<Excuse> {
        let span: Span = wait.ready_at..=*wait.span.end();
        let queues = (0..self.plan.queues.len()).filter(|queue| wait.involves(*queue));
        let causes: Vec<Cause> = queues
            .map(Some)
            .chain([None])
            .flat_map(|queue| {
                self.ledger
                    .touching_service(wait.service, queue, span.clone())
            })
            .collect();
        let is_fault = |cause: &Cause| !matches!(cause, Cause::Stop | Cause::SlowReader);
        first! {
            // The broker does not answer, or the client has to try again.
            "delay during a fault" if causes.iter().any(is_fault);
            // The answer waits in the socket behind the deliveries.
            "delay behind a slow reader" if causes.contains(&Cause::SlowReader);
            // A close waits for the confirms that are missing.
            "close behind a lost confirm"
                if wait.work == Work::Stop && wait.queue.is_none() && self.lacks_confirm(wait);
            // The broker allows no more than `channel_max`.
            "delay for lack of channels" if self.was_under(wait, Circumstance::FewFreeChannels);
            // The broker may deliver to another consumer.
            "delay behind a single active consumer"
                if wait.work == Work::Delivery && self.has_single_active(wait);
        }
    }

    /// What else work may wait for without a fault, each with its milliseconds.
    pub(super) fn pauses(&self, wait: &Wait) -> Vec<(Excuse, u64)> {
        let is_stop: bool = wait.work == Work::Stop;
        let is_start: bool = matches!(wait.work, Work::Consume | Work::Get);
        let mut earlier =
            self.ledger
                .touching_service(wait.service, wait.queue, 0..=*wait.span.end());
        let is_replaced = |queue: usize| self.was_under(wait, Circumstance::StreamReplaced(queue));
        let may_keep_order = |queue: usize| {
            self.was_under(wait, Circumstance::OrderedStop(queue))
                && !self.has_single_active(wait)
                && !self.plan.queues[queue].is_declared_classic()
        };
        let is_moving = matches!(wait.work, Work::Publish(_) | Work::Add | Work::Commit)
            && self.was_under(wait, Circumstance::SecondConnection);
        let round_trip: u64 = 2 * self.plan.roads.latency;
        let too_large: u64 = self.too_large_during(wait);
        let new_consumer: u64 = Work::Delivery.usual_time(self.plan).unwrap_or(0) + 100;
        each! {
            // A close discards the commands that a channel holds back for a quorum queue.
            "pause before a close" if is_stop && self.may_hold_back(wait) => 200;
            // The client waits whether the prefetch fills up, because a close then keeps the order.
            "NOT FORCED: pause of a single active consumer"
                if (is_stop || is_start) && self.has_single_active(wait) => 500;
            // The same wait, because a quorum queue puts a delivery that crosses the cancel ahead
            // of the messages that the worker gives back.
            "NOT FORCED: pause of a worker with ordered_by"
                if is_stop && wait.queue.is_some_and(may_keep_order) => 500;
            // The next reader would get the messages of a dropped one out of order.
            "NOT FORCED: pause behind the deliveries of a dropped reader"
                if is_start && self.follows_dropped_reader(wait) => 2000;
            // Each change leaves a channel behind.
            "NOT FORCED: pause between two changes of the prefetch"
                if wait.work == Work::Delivery && self.changes_consumer(wait) => 100;
            // Such a message stays unsettled, and can fill the prefetch. The client then replaces
            // the consumer, with the pause above.
            "NOT FORCED: new consumer behind each message that is too large"
                if wait.work == Work::Delivery && too_large > 0 => too_large * new_consumer;
            // A delivery that crosses the cancel would count as failed, so the client waits whether
            // the prefetch fills up. Each settlement meanwhile starts that wait again.
            "NOT FORCED: pause before a higher prefetch near the delivery limit"
                if wait.work == Work::Delivery && self.plan.counts_requeues()
                    && (self.is_near_delivery_limit(wait) || self.has_raised_low_start(wait))
                    => 500 * (1 + self.settled_during(wait));
            // Messages that have failed may crash the process. The client waits until their
            // requeues have arrived, and lets a worker survive each for two seconds.
            "NOT FORCED: pause while suspects are separated"
                if wait.work == Work::Delivery && self.has_had_suspect(wait) => 200 + 2000;
            // While a stream is empty, the client asks from time to time whether it is a new one.
            "NOT FORCED: pause until a new stream is noticed"
                if wait.work == Work::Delivery && wait.queue.is_some_and(is_replaced) => 1000;
            // The first publish of a burst starts the write for all.
            "NOT FORCED: pause behind a publish that is not polled"
                if self.was_under(wait, Circumstance::CallNotPolled) => 1;
            // The client looks from time to time whether a stall holds anybody up.
            "NOT FORCED: pause until a slow reader gets a limit"
                if self.was_under(wait, Circumstance::UnlimitedReader) => 100;
            // The trial may hold the broker's last channels, and one more would cost a connection.
            "NOT FORCED: pause while spare channels are tried"
                if self.was_under(wait, Circumstance::ChannelTrial) => channel_trial(self.plan);
            // The publishers leave a connection that has stalled, or that has consumers.
            "wait for the second connection"
                if self.may_stall(wait.service) || is_moving => CONNECT * round_trip;
            // Only the next use repairs what has vanished, or opens the spare connection.
            "round trips after an earlier fault"
                if earlier.any(Cause::ends_consumers) => REPAIR * round_trip;
        }
    }

    /// The channels on which the service has read the queues of this work meanwhile.
    fn channels_of(&self, wait: &Wait) -> impl Iterator<Item = (usize, &Channel)> {
        let channels = self.ledger.channels.iter().enumerate();
        channels.filter(|(number, channel)| {
            self.ledger.service_of(*number) == wait.service
                && channel.ended_at >= wait.span.start().saturating_sub(FLIGHT)
                && channel.reads.iter().any(|queue| wait.involves(*queue))
        })
    }

    /// A channel with up to 15 messages stays below the broker's 32 commands, but for its cancel.
    fn may_hold_back(&self, wait: &Wait) -> bool {
        self.channels_of(wait).any(|(_, channel)| {
            let mut queues = channel
                .reads
                .iter()
                .map(|number| &self.plan.queues[*number]);
            queues.any(|queue| {
                queue.kind == Kind::Quorum || channel.messages > 15 && !queue.is_declared_classic()
            })
        })
    }

    fn lacks_confirm(&self, wait: &Wait) -> bool {
        self.ledger.messages.iter().any(|entry| {
            entry.publishes.iter().any(|publish| {
                self.ledger.service_of(publish.channel) == wait.service
                    && publish.span.contains(wait.span.start())
                    && self.met(entry, publish, Cause::BadConfirms)
            })
        })
    }

    fn follows_dropped_reader(&self, wait: &Wait) -> bool {
        let channels: Vec<usize> = self.channels_of(wait).map(|(number, _)| number).collect();
        self.ledger.messages.iter().any(|entry| {
            entry.deliveries.iter().any(|delivery| {
                channels.contains(&delivery.channel)
                    && delivery.span.end() > wait.span.start()
                    && self.met(entry, delivery, Cause::Stop)
            })
        })
    }

    fn changes_consumer(&self, wait: &Wait) -> bool {
        let lately: u64 = wait.span.start().saturating_sub(REACTION);
        wait.queue.is_some_and(|queue| {
            self.was_under(wait, Circumstance::PrefetchChanged(queue))
                || self.ledger.has_cancelled(wait.service, queue, lately)
        })
    }

    /// How often the queue has sent the service a message that it cannot read.
    fn too_large_during(&self, wait: &Wait) -> u64 {
        let entries = self.ledger.messages.iter();
        let deliveries = entries
            .filter(|entry| entry.queue == wait.queue && entry.size >= READ_MAX)
            .flat_map(|entry| &entry.deliveries)
            .filter(|delivery| self.ledger.service_of(delivery.channel) == wait.service)
            .filter(|delivery| wait.span.contains(delivery.span.start()));
        deliveries.count() as u64
    }

    /// How many deliveries of the queue the service has settled meanwhile.
    fn settled_during(&self, wait: &Wait) -> u64 {
        let entries = self.ledger.messages.iter();
        let deliveries = entries
            .filter(|entry| entry.queue == wait.queue)
            .flat_map(|entry| &entry.deliveries)
            .filter(|delivery| self.ledger.service_of(delivery.channel) == wait.service)
            .filter(|delivery| wait.span.contains(delivery.span.end()));
        deliveries.count() as u64
    }

    /// Whether the service has had a message of the queue with half of its attempts used up, on the
    /// present channel or before the wait. A lowered prefetch outlasts its channel.
    fn is_near_delivery_limit(&self, wait: &Wait) -> bool {
        self.has_had_failures(wait, usize::MAX)
    }

    /// A subscription starts with a prefetch of 1 if the topology states a low delivery limit. A
    /// redelivery raises that in steps.
    fn has_raised_low_start(&self, wait: &Wait) -> bool {
        let starts_low = |queue: &Queue| {
            !queue.is_foreign && !queue.single_active && matches!(queue.delivery_limit, Some(3..20))
        };
        wait.queue
            .is_some_and(|queue| starts_low(&self.plan.queues[queue]))
            && self.has_had_failures(wait, 1)
    }

    fn has_had_suspect(&self, wait: &Wait) -> bool {
        self.has_had_failures(wait, 3)
    }

    /// Whether that message has had half of its attempts, or at least `enough`.
    fn has_had_failures(&self, wait: &Wait, enough: usize) -> bool {
        let channels: Vec<usize> = self.channels_of(wait).map(|(number, _)| number).collect();
        let counts = |entry: &Entry, delivery: &Transfer| {
            let is_earlier: bool = entry.queue == wait.queue
                && self.ledger.service_of(delivery.channel) == wait.service
                && delivery.span.start() <= wait.span.start();
            channels.contains(&delivery.channel) || is_earlier
        };
        self.ledger.messages.iter().any(|entry| {
            self.queue_of(entry).is_some_and(|queue| {
                let half: usize = (queue.delivery_limit.unwrap_or(20) as usize / 2).max(1);
                let mut later = entry.deliveries.iter().skip(half.min(enough));
                queue.kind == Kind::Quorum && later.any(|delivery| counts(entry, delivery))
            })
        })
    }

    // ----- losses -----

    /// For a confirmed or committed message that is nowhere.
    pub(super) fn loss(&self, entry: &Entry) -> Option<Excuse> {
        let (number, queue) = (entry.queue?, self.queue_of(entry)?);
        let held_it = |incident: &Incident| match queue.kind {
            Kind::Stream => entry.began <= *incident.span.start(),
            _ => entry.was_at_broker(&(*incident.span.start()..=*incident.span.start())),
        };
        let mut deletions = self.ledger.with_cause(Cause::DeletedQueue);
        let was_deleted: bool =
            deletions.any(|deletion| deletion.target == Target::Queue(number) && held_it(deletion));
        let is_in_memory: bool = entry.is_transient && queue.kind == Kind::Classic;
        let excuse = first! {
            // A queue takes its messages with it. An exclusive one goes with its connection.
            "lost with its queue" if was_deleted;
            // A classic queue keeps only persistent messages.
            "lost in a restart"
                if is_in_memory && self.ledger.with_cause(Cause::Restart).any(held_it);
        };
        let mut deliveries = entry.deliveries.iter();
        excuse
            .or_else(|| self.loss_on_arrival(entry))
            .or_else(|| deliveries.find_map(|delivery| self.loss_without_ack(entry, delivery)))
            .or_else(|| self.loss_before_writing(entry))
    }

    fn loss_on_arrival(&self, entry: &Entry) -> Option<Excuse> {
        let publish: &Transfer = entry.publishes.last()?;
        let met = |cause: Cause| entry.deliveries.is_empty() && self.met(entry, publish, cause);
        let has_no_room: bool = met(Cause::FullQueue) || met(Cause::UnavailableQueue);
        let is_refusal_hidden: bool = match self.plan.version {
            Version::RobustMq => has_no_room || met(Cause::BadConfirms),
            Version::LavinMq => has_no_room,
            _ => self.queue_of(entry)?.kind == Kind::Quorum && met(Cause::FullQueue),
        };
        first! {
            // A full quorum queue, LavinMQ and RobustMQ answer a commit whose messages they refuse.
            "lost in a commit" if entry.told == Told::Committed && is_refusal_hidden;
            // The broker confirms what it cannot route, and tells no publisher of a deletion.
            "lost on a deleted route"
                if !entry.is_mandatory && (met(Cause::DeletedQueue) || met(Cause::DeletedBinding));
        }
    }

    fn loss_without_ack(&self, entry: &Entry, delivery: &Transfer) -> Option<Excuse> {
        if delivery.answer != Some(Answer::NotNeeded) {
            return None;
        }
        let sent_at: u64 = *delivery.span.start();
        let channel: &Channel = &self.ledger.channels[delivery.channel];
        let during = |span: Span| Transfer { span, ..*delivery };
        let service: usize = self.ledger.service_of(delivery.channel);
        let mut reports = self.ledger.queues[entry.queue?].reported_losses.iter();
        // A client that gives up on a consumer reports what the broker may yet send.
        let is_reported: bool = reports
            .any(|&(by, at)| by == service && self.met(entry, &during(at..=at), Cause::Stop));
        let unread: Transfer = during(sent_at..=channel.ended_at);
        let mut causes = self.ledger.touching(entry, &unread);
        let is_cut_off: bool = entry.read_at < Some(sent_at) && causes.any(Cause::ends_connections);
        first! {
            // With `no_ack` the broker forgets a message as it sends it, and takes none back.
            "lost on the way with no_ack" if is_cut_off;
            "lost unread with no_ack, and reported" if is_reported;
        }
    }

    fn loss_before_writing(&self, entry: &Entry) -> Option<Excuse> {
        let queue: usize = entry.queue?;
        let has_taken_it = |(number, channel): (usize, &Channel)| {
            let mut unwritten =
                Transfer::new(number, None, self.ledger.made_at(number, channel.ended_at));
            unwritten.end(None, channel.ended_at);
            channel.no_ack
                && channel.ends_with_connection
                && channel.reads.contains(&queue)
                && entry.was_at_broker(&unwritten.span)
                && self
                    .ledger
                    .touching(entry, &unwritten)
                    .any(Cause::ends_connections)
        };
        let mut channels = self.ledger.channels.iter().enumerate();
        first! {
            // The same, but the broker could not write the delivery before the connection ended.
            "lost on the way with no_ack" if channels.any(has_taken_it);
        }
    }

    // ----- copies -----

    /// Each excuse is good for one more copy.
    pub(super) fn copies(&self, entry: &Entry) -> Vec<Excuse> {
        // A request is sent once, whatever happens.
        let repeats: usize = entry
            .queue
            .map_or(0, |_| entry.publishes.len().saturating_sub(1));
        let (publishes, deliveries) = (entry.publishes.iter(), entry.deliveries.iter());
        publishes
            .filter_map(|publish| self.repeated_publish(entry, publish))
            .take(repeats)
            .chain(deliveries.filter_map(|delivery| self.repeated_delivery(entry, delivery)))
            .collect()
    }

    fn repeated_publish(&self, entry: &Entry, publish: &Transfer) -> Option<Excuse> {
        if publish.answer == Some(Answer::Reject) {
            return None;
        }
        let is_late: bool = publish.span.end() > publish.span.start();
        first! {
            // Without a confirm, nothing tells whether the broker has stored the message.
            "copy for a confirm that was cut off"
                if self.ledger.touching(entry, publish).any(Cause::ends_channels);
            "copy for a late confirm" if is_late && self.met(entry, publish, Cause::BadConfirms);
            // The publishers move to the second connection without waiting for their confirms.
            "NOT FORCED: copy after a stall" if self.met(entry, publish, Cause::SlowReader);
        }
    }

    fn repeated_delivery(&self, entry: &Entry, delivery: &Transfer) -> Option<Excuse> {
        let is_parked: bool =
            entry.queue.is_some() && self.ledger.channels[delivery.channel].reads.is_empty();
        let meets_shortfall = |queue: usize| {
            let mut reports = self.ledger.queues[queue].reported_losses.iter();
            self.has_getter(queue) && reports.any(|(_, at)| delivery.span.contains(at))
        };
        let may_be_no_stream =
            |queue: &Queue| queue.kind == Kind::Stream && self.plan.hides_type_of(queue);
        let has_successor: bool = entry
            .deliveries
            .iter()
            .any(|later| later.reader == delivery.reader && later.channel > delivery.channel);
        first! {
            // The broker delivers again what it has taken back before the ack.
            "copy of a delivery that was taken back" if self.is_taken_back(entry, delivery);
            // Only RabbitMQ tells a stream from a queue whose messages have offsets. A new consumer
            // that skipped messages of the latter would lose them.
            "copy from what may be no stream"
                if has_successor && self.queue_of(entry).is_some_and(may_be_no_stream);
            // The client closes its other connections when it loses the main one.
            "NOT FORCED: copy of a delivery on another connection"
                if delivery.answer.is_none() && self.ends_with_another_connection(delivery);
            // The broker stores the results and withholds a confirm. A stop does not wait for ever.
            "copy for a result's late confirm at a stop" if self.outwaits_stop(entry, delivery);
            // The queue may have dropped the copies of that round, so their originals stay.
            "copy after a shortfall beside a getter"
                if is_parked && entry.queue.is_some_and(meets_shortfall);
            // A close does not wait until a replay has acked what it has published.
            "NOT FORCED: copy from a replay during a close"
                if is_parked && delivery.answer != Some(Answer::Ack)
                    && self.met(entry, delivery, Cause::Stop);
        }
    }

    /// Whether a stopped worker has requeued a delivery after the whole time for its results, and
    /// a fault has kept their confirms back until then.
    fn outwaits_stop(&self, entry: &Entry, delivery: &Transfer) -> bool {
        let requeued_at = *delivery.span.end();
        let has_waited = |returned_at: u64| {
            returned_at + TIME_FOR_RESULTS <= requeued_at
                && self
                    .ledger
                    .had_bad_confirms(&(requeued_at - FLIGHT..=requeued_at))
        };
        delivery.answer == Some(Answer::Requeue)
            && self.met(entry, delivery, Cause::Stop)
            && results_returned_at(self.ledger, delivery).is_some_and(has_waited)
    }

    // ----- delivery limits -----

    /// For a delivery that a quorum queue counts as failed, after the `earlier` ones.
    pub(super) fn failed_delivery(
        &self,
        entry: &Entry,
        delivery: &Transfer,
        earlier: &[&Transfer],
    ) -> Option<Excuse> {
        let is_stopped: bool = self.met(entry, delivery, Cause::Stop);
        let connection: usize = self.ledger.channels[delivery.channel].connection;
        // RabbitMQ 4.3 does not count a consumer timeout. Each copy has its own count.
        let counted = earlier
            .iter()
            .filter(|earlier| !self.is_forgotten(entry, earlier));
        let is_first: bool = counted.count() < entry.publishes.len().max(1);
        first! {
            // The end of a channel counts against all its unsettled messages.
            "attempt lost to a fault" if self.is_taken_back(entry, delivery);
            // Before 4.3, each way to give an unread message back counts.
            "attempt lost to a stop before 4.3" if is_stopped && self.plan.counts_requeues();
            // A crash counts against every prefetched message, and the counts do not tell which
            // one has caused it. Before 4.3, no way to part the others from a suspect is free.
            "attempt lost to an isolation before 4.3"
                if self.plan.counts_requeues() && self.is_parted_from_suspect(entry, delivery);
            // After a cancel the next consumer gets later messages first. Only a close keeps the
            // order.
            "first attempt lost to a single active consumer's stop"
                if is_stopped && is_first && self.queue_of(entry)?.single_active;
            // RabbitMQ delivers after cancel-ok only from a deleted queue, where nothing counts.
            // The races do so from any queue.
            "NOT FORCED: attempt lost after cancel-ok"
                if entry.after_cancel.contains(&(connection, delivery.tag));
            // It looks like a message of a stream, whose nack ends the connection on RabbitMQ 3.10.
            // The client leaves it to the close, even if it knows the version or the type.
            "NOT FORCED: first attempt lost to a stop, with x-stream-offset"
                if is_stopped && is_first && self.queue_of(entry)?.is_shovelled;
            // A worker gives its spare batch back, which the consumer timeout would take anyway.
            "NOT FORCED: attempt lost with a spare batch"
                if delivery.answer == Some(Answer::Requeue) && self.has_slow_batches(entry);
            // The client closes its other connections when it loses the main one.
            "NOT FORCED: attempt lost with another connection"
                if self.ends_with_another_connection(delivery);
            // The client closes the channel of a consume, get or commit that has no answer at its
            // deadline.
            "NOT FORCED: attempt lost to a call behind a slow reader"
                if self.ends_at_deadline(delivery) && self.met(entry, delivery, Cause::SlowReader);
        }
    }

    // ----- transactions of relays -----

    /// For a commit whose acks may be in effect without all their results.
    pub(super) fn missing_result(&self, commit: &Commit) -> Option<Excuse> {
        let span: &Span = commit.at_broker.as_ref()?;
        let is_refused: bool = self.ledger.had_bad_confirms(span);
        first! {
            // A broker that rejects or returns a result applies the rest.
            "ack without its refused result" if is_refused && commit.told == Told::Unknown;
            // RobustMQ answers a commit whose messages it has not stored.
            "ack without its result on RobustMQ"
                if is_refused && self.plan.version == Version::RobustMq;
        }
    }

    /// For a commit of which only the first part is in effect.
    pub(super) fn partial_commit(&self, commit: &Commit) -> Option<Excuse> {
        first! {
            // RobustMQ applies each method at once.
            "part of an unknown commit on RobustMQ"
                if commit.told == Told::Unknown && self.plan.version == Version::RobustMq;
            // The results are confirmed one by one, before the acks are committed.
            "part of an unknown commit with confirms"
                if commit.told == Told::Unknown && self.plan.confirms_results()
                    && self.has_met_fault(commit);
        }
    }

    fn has_met_fault(&self, commit: &Commit) -> bool {
        let span: Option<Span> = commit.at_broker.clone();
        span.is_some_and(|span| {
            let span = *span.start()..=span.end() + self.plan.deadline.as_millis() as u64;
            self.error(commit.service, Some(commit.queue), span)
                .is_some()
        })
    }

    /// For a commit whose results are stored in another order.
    pub(super) fn reordered_results(&self, commit: &Commit) -> Option<Excuse> {
        let span: &Span = commit.at_broker.as_ref()?;
        // A transaction sends a result again only after a return, which needs a strict plan.
        let is_sent_again = self.plan.confirms_results() || self.plan.is_strict;
        first! {
            // The broker rejects or returns one result, and stores the next before that one is sent
            // again.
            "result overtaken during its retry"
                if is_sent_again && self.ledger.had_bad_confirms(span);
        }
    }

    /// For a result of this commit whose message has stayed in its queue.
    pub(super) fn missing_ack(&self, commit: &Commit, entry: &Entry) -> Option<Excuse> {
        let span: &Span = commit.at_broker.as_ref()?;
        let is_void = |delivery: &Transfer| {
            delivery.span.contains(span.start()) && self.is_forgotten(entry, delivery)
        };
        let excuse = first! {
            // The broker commits the ack of a delivery that its queue has taken back.
            "result of a delivery that was taken back" if entry.deliveries.iter().any(is_void);
        };
        excuse.or_else(|| self.partial_commit(commit))
    }

    /// For the close of a channel on which the client has settled a delivery twice.
    pub(super) fn unknown_tag(&self, channel: usize) -> Option<Excuse> {
        first! {
            // RobustMQ ignores a rollback, and the client does not recognize it. Any other broker
            // needs the requeues again.
            "NOT FORCED: requeue repeated after a rollback on RobustMQ"
                if self.plan.version == Version::RobustMq
                    && self.ledger.channels[channel].has_rolled_back_settlement;
        }
    }

    // ----- results of workers -----

    /// For the ack of a delivery whose results are not all stored, and that has no copy.
    pub(super) fn ack_without_results(
        &self,
        entry: &Entry,
        delivery: &Transfer,
        returned_at: u64,
    ) -> Option<Excuse> {
        let service = self.ledger.service_of(delivery.channel);
        let span = returned_at..=*delivery.span.end();
        let mut reports = self.ledger.queues[entry.queue?].reported_losses.iter();
        let is_reported = reports.any(|(by, at)| *by == service && span.contains(at));
        let is_copy_refused = self
            .ledger
            .touching(entry, delivery)
            .any(|cause| cause == Cause::BadConfirms || cause.ends_connections());
        first! {
            // A stream takes no message back, and a fault can refuse the parked copy until the stop
            // gives up. The ack only gives credit, so the message stays in the stream.
            "message of a stream given up at a stop, and reported"
                if self.queue_of(entry)?.kind == Kind::Stream && is_reported && is_copy_refused
                    && self.met(entry, delivery, Cause::Stop);
        }
    }

    /// For a message that is parked although its call has succeeded.
    pub(super) fn parked_after_success(
        &self,
        entry: &Entry,
        delivery: &Transfer,
    ) -> Option<Excuse> {
        let queue = self.queue_of(entry)?;
        first! {
            // Only RabbitMQ tells a stream from a queue whose messages have offsets. A requeue
            // would lose the message of a stream.
            "parked at a stop, from what may be a stream"
                if queue.is_shovelled && self.plan.hides_type_of(queue)
                    && self.met(entry, delivery, Cause::Stop);
        }
    }

    // ----- order -----

    /// For a message that is in its queue behind the `next` one of its sequence.
    pub(super) fn overtaken(&self, entry: &Entry, next: &Entry) -> Option<Excuse> {
        // After a silence, the broker stores what an abandoned connection had sent.
        let is_late: bool = entry.has_arrived_late && entry.told == Told::Unknown;
        if let Some(Sequence::Ordered(_)) = entry.sequence {
            let mut answers = entry.publishes.iter().map(|publish| publish.answer);
            let was_refused: bool = answers.any(|answer| answer == Some(Answer::Reject));
            let has_lost_refusal = |publish: &Transfer| {
                let causes = || self.ledger.touching(entry, publish);
                let is_cut_off: bool =
                    causes().any(Cause::ends_channels) || self.outlives_main_connection(publish);
                causes().any(Cause::refuses_messages) && is_cut_off
            };
            return first! {
                // The broker refuses one message and stores the next, and the client never hears.
                "overtaken after a lost refusal" if entry.publishes.iter().any(has_lost_refusal);
                "overtaken on an abandoned connection" if is_late && was_refused;
            };
        }
        let last: &Transfer = entry.publishes.last()?;
        let service: usize = self.ledger.service_of(last.channel);
        let span: Span = entry.began..=*last.span.end();
        let mut causes = self.ledger.touching_service(service, entry.queue, span);
        let is_fault = |cause: Cause| cause.refuses_messages() || cause.ends_channels();
        let connection_of = |publish: &Transfer| self.ledger.channels[publish.channel].connection;
        let has_moved: bool = connection_of(next.publishes.first()?) > connection_of(last);
        first! {
            // The broker stores later messages while this one has to be sent again.
            "overtaken during its retry" if entry.writes > 1 && causes.any(is_fault);
            "overtaken on an abandoned connection" if is_late;
            // After a stall, the next message takes the second connection and waits for no confirm.
            "NOT FORCED: overtaken on the second connection during a silence"
                if has_moved && entry.told == Told::Unknown && self.may_stall(service)
                    && self.met(entry, last, Cause::Silence);
        }
    }

    // ----- recovery -----

    /// For a queue that is still missing when the first service has recovered.
    pub(super) fn missing_queue(&self, queue: usize) -> Option<Excuse> {
        let deletions = self.ledger.with_cause(Cause::DeletedQueue);
        let deletion: &Incident = deletions
            .filter(|deletion| deletion.target == Target::Queue(queue))
            .last()?;
        let is_told: bool =
            self.plan.lasting_readers(queue) > 0 || self.is_named_since(queue, deletion);
        first! {
            // The broker tells only consumers of a deletion.
            "deleted queue is not noticed" if deletion.goes_on() && !is_told;
            // At its deadline a get or consume closes its channel. No event reports a 404 that
            // crosses this close, so only the next call starts the repair.
            "NOT FORCED: late 404 is ignored" if deletion.goes_on() && self.is_named_late(queue);
        }
    }

    /// For the one returned message that shows the first service that a binding is missing.
    pub(super) fn missing_binding(&self, queue: usize, exchange: &str) -> Option<Excuse> {
        let target = Target::Binding(queue, exchange.to_owned());
        let deletions = self.ledger.with_cause(Cause::DeletedBinding);
        let deletion: &Incident = deletions
            .filter(|deletion| deletion.target == target)
            .last()?;
        let deleted_at: u64 = *deletion.span.start();
        let is_named: bool = self.is_named_since(queue, deletion);
        let has_lost_consumer: bool = self.plan.lasting_readers(queue) > 0
            && self.ledger.with_cause(Cause::DeletedQueue).any(|other| {
                other.target == Target::Queue(queue) && *other.span.start() == deleted_at
            });
        first! {
            // The broker tells nobody of a deleted binding before it returns a message.
            "deleted binding is not noticed" if !is_named && !has_lost_consumer;
            "NOT FORCED: late 404 is ignored" if self.is_named_late(queue);
        }
    }

    /// For retries that stay in their queue until the next worker binds the deleted queue again.
    pub(super) fn missing_way_back(&self, queue: usize) -> Option<Excuse> {
        let deletions = self.ledger.with_cause(Cause::DeletedQueue);
        let deletion = deletions
            .filter(|deletion| deletion.target == Target::Queue(queue))
            .last()?;
        let deleted_at = *deletion.span.start();
        let was_reading = self.ledger.channels.iter().any(|channel| {
            self.ledger.connections[channel.connection] == 0
                && channel.reads.contains(&queue)
                && (channel.asked_at..=channel.ended_at).contains(&deleted_at)
        });
        let stays = self.plan.services[0].contains(&Role::Worker(queue, Stay::Lasting));
        first! {
            // The broker tells only consumers of a deletion, and keeps a dead letter without a route.
            "retry waits for the next worker" if !(stays && was_reading);
        }
    }

    /// For a message of the first service that has failed after the last fault.
    pub(super) fn failed_probe(&self, span: &Span) -> Option<Excuse> {
        let has_just_ended = |expiry: &Incident| match expiry.target {
            Target::Connection(number) => {
                self.ledger.connections[number] == 0 && span.contains(expiry.span.end())
            }
            _ => false,
        };
        first! {
            // The broker tells a connection of an expired token only when it is used.
            "probe meets an expired token"
                if self.ledger.with_cause(Cause::ExpiredToken).any(has_just_ended);
        }
    }

    /// For a lasting reader of the first service that waits at an offset of a stream's predecessor.
    pub(super) fn missing_offset(&self, queue: usize) -> Option<Excuse> {
        let entries = self.ledger.messages.iter();
        let deliveries = entries
            .filter(|entry| entry.queue == Some(queue))
            .flat_map(|entry| &entry.deliveries)
            .filter(|delivery| self.ledger.service_of(delivery.channel) == 0);
        let is_unnoticed = |reader: &u64, deleted_at: u64| {
            let own = deliveries
                .clone()
                .filter(|delivery| delivery.reader == Some(*reader));
            let first: Option<u64> = own.map(|delivery| *delivery.span.start()).min();
            // The client's own consumers have no reader.
            let has_asked = |since: u64| {
                deliveries.clone().any(|probe| {
                    probe.reader.is_none() && (since..deleted_at).contains(probe.span.end())
                })
            };
            first.is_some_and(|first| first <= deleted_at && !has_asked(first))
        };
        let mut deletions = self.ledger.with_cause(Cause::DeletedQueue);
        let is_early: bool = deletions.any(|deletion| {
            let mut readers = self.ledger.queues[queue].lasting_readers.keys();
            deletion.target == Target::Queue(queue)
                && readers.any(|reader| is_unnoticed(reader, *deletion.span.start()))
        });
        first! {
            // Only the oldest message tells a new stream from a replica that lags, and the client
            // first asks for it after a second.
            "NOT FORCED: wait at an offset of a stream that was replaced early" if is_early;
        }
    }

    /// For a queue that is not as the last declaration or deletion has left it.
    pub(super) fn undone_change(&self, queue: &str) -> Option<Excuse> {
        first! {
            // After a silence, the broker carries out what an abandoned connection had sent.
            "undone by an abandoned connection" if self.ledger.changed_late.contains(queue);
        }
    }

    // ----- what the excuses share -----

    fn queue_of(&self, entry: &Entry) -> Option<&'a Queue> {
        entry.queue.map(|number| &self.plan.queues[number])
    }

    fn was_under(&self, wait: &Wait, circumstance: Circumstance) -> bool {
        self.ledger.circumstances.get(&(wait.service, circumstance)) >= Some(wait.span.start())
    }

    fn may_stall(&self, service: usize) -> bool {
        let mut roles = self.plan.services[service].iter();
        roles.any(|role| {
            matches!(
                role,
                Role::Backlog(_, Backlog::Slow | Backlog::SlowWithoutAcks)
            )
        })
    }

    fn has_single_active(&self, wait: &Wait) -> bool {
        let mut queues = self.plan.queues.iter().enumerate();
        queues.any(|(number, queue)| queue.single_active && wait.involves(number))
    }

    fn is_named_since(&self, queue: usize, deletion: &Incident) -> bool {
        self.ledger.queues[queue].named_missing_at > Some(deletion.span.start() + FLIGHT)
    }

    fn is_named_late(&self, queue: usize) -> bool {
        let Some(at) = self.ledger.queues[queue].named_missing_at else {
            return false;
        };
        let mut causes = self.ledger.touching_service(0, None, at..=at);
        self.plan.lasting_readers(queue) == 0
            && causes.any(|cause| matches!(cause, Cause::Silence | Cause::Alarm))
    }

    fn met(&self, entry: &Entry, transfer: &Transfer, cause: Cause) -> bool {
        let mut causes = self.ledger.touching(entry, transfer);
        causes.any(|other| other == cause)
    }

    fn has_slow_batches(&self, entry: &Entry) -> bool {
        let is_worker =
            |role: &Role| matches!(role, Role::Worker(queue, _) if Some(*queue) == entry.queue);
        self.queue_of(entry)
            .is_some_and(|queue| queue.consumer_timeout)
            && self.plan.services.iter().flatten().any(is_worker)
    }

    /// Whether a delivery was requeued after a cancel, while its channel kept a message that had
    /// failed more often than a low delivery limit allows.
    fn is_parted_from_suspect(&self, entry: &Entry, delivery: &Transfer) -> bool {
        const LOW_LIMIT: usize = 5;
        let requeued_at = *delivery.span.end();
        let is_kept = |suspect: &Transfer| {
            suspect.channel == delivery.channel
                && suspect.tag < delivery.tag
                && *suspect.span.end() >= requeued_at
        };
        let mut others = self.ledger.messages.iter();
        let cancelled_at = self.ledger.channels[delivery.channel].cancelled_at;
        delivery.answer == Some(Answer::Requeue)
            && cancelled_at >= Some(*delivery.span.start())
            && others.any(|other| {
                other.queue == entry.queue
                    && other.deliveries.iter().skip(LOW_LIMIT + 1).any(is_kept)
            })
    }

    fn ends_at_deadline(&self, transfer: &Transfer) -> bool {
        let asked_at: u64 = self.ledger.channels[transfer.channel].asked_at;
        let deadline: u64 = asked_at + self.plan.deadline.as_millis() as u64;
        transfer.span.end().abs_diff(deadline) <= FLIGHT
    }

    fn ends_with_another_connection(&self, transfer: &Transfer) -> bool {
        let (service, end) = (
            self.ledger.service_of(transfer.channel),
            *transfer.span.end(),
        );

        let channel = &self.ledger.channels[transfer.channel];
        // The client first waits for the deliveries that the program holds.
        let span = end.saturating_sub(TIME_TO_SETTLE)..=end;
        let mut causes = self.ledger.touching_service(service, None, span);
        causes.any(Cause::ends_connections)
            && match transfer.answer {
                None => channel.ends_with_connection,
                // The unread deliveries go back just before the close.
                Some(Answer::Requeue) => {
                    channel.ends_with_connection && channel.ended_at <= end + REACTION
                }
                Some(_) => false,
            }
    }

    /// Whether a publish has waited in vain on a connection that the client closed with another
    /// one. That close waits for confirms, so it can end long after the fault.
    fn outlives_main_connection(&self, publish: &Transfer) -> bool {
        let service: usize = self.ledger.service_of(publish.channel);
        let mut causes = self
            .ledger
            .touching_service(service, None, publish.span.clone());
        publish.answer.is_none()
            && causes.any(Cause::ends_connections)
            && self.ledger.channels[publish.channel].ends_with_connection
    }

    /// Whether a fault has ended a delivery before an ack could take effect.
    fn is_taken_back(&self, entry: &Entry, delivery: &Transfer) -> bool {
        let ended_at: u64 = self.ledger.channels[delivery.channel].ended_at;
        // A blocked broker has read frames that it does not handle.
        let is_acked: bool = delivery.answer == Some(Answer::Ack)
            && *delivery.span.end() < ended_at
            && !self.met(entry, delivery, Cause::Alarm);
        let mut causes = self.ledger.touching(entry, delivery);
        !is_acked && causes.any(Cause::ends_consumers) || self.is_forgotten(entry, delivery)
    }

    /// Whether the queue has taken a delivery back while its channel stays open. RabbitMQ 4.3 does
    /// so after a consumer timeout, and a classic queue when it goes down.
    fn is_forgotten(&self, entry: &Entry, delivery: &Transfer) -> bool {
        let Some(queue) = self.queue_of(entry) else {
            return false;
        };
        let met = |cause: Cause| self.met(entry, delivery, cause);
        // A silence can keep the broker from writing its cancel.
        let is_overdue: bool = queue.consumer_timeout
            && Duration::from_millis(delivery.span.end() - delivery.span.start())
                >= CONSUMER_TIMEOUT;
        met(Cause::ConsumerTimeout)
            || is_overdue && met(Cause::Silence)
            || queue.kind == Kind::Classic && met(Cause::UnavailableQueue)
    }
}
