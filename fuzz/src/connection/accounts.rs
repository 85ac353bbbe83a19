//! Checks the client's reports to its user: each publish has one outcome, each request its own answer, each channel one
//! end, in a valid order.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use amqp_client::error::{CloseCause, Closed, Initiator};
use amqp_client::proto::{
    ChannelId, ConsumerId, Delivery, Event, PublishData, PublishSeq, Reply, RequestError, RequestId,
};
use amqp_client::{Counts, FollowedBy, Outcome, Publication, UnknownReason};
use amqp_codec::{Method, MethodId};

use super::server::{Verdict, Words};
use super::wire::Received;

#[derive(Default)]
pub(super) struct Accounts {
    pub(super) publishes: Vec<Published>,
    pub(super) requests: BTreeMap<RequestId, Asked>,
    pub(super) channels: Vec<Opened>,
    pub(super) consumers: Vec<Consumer>,
    pub(super) deliveries: Vec<Delivery>,
    pub(super) words: Words,
    /// The number of the server's answers before the last bytes that arrived.
    pub(super) words_before: usize,
    /// The server has only sent correct answers so far.
    pub(super) honest: bool,
    /// The server's close of a channel has crossed the user's.
    pub(super) closes_crossed: bool,
    opened: bool,
    over: bool,
}

/// A publish that the client has accepted.
#[derive(Debug)]
pub(super) struct Published {
    pub(super) channel: ChannelId,
    /// The number of the publish. Outside confirm mode there is none, and no outcome.
    pub(super) seq: Option<PublishSeq>,
    pub(super) publication: Publication,
    pub(super) at: Instant,
    /// The number of the server's answers before it.
    pub(super) words: usize,
    /// Its outcome has no event.
    pub(super) quiet: bool,
    pub(super) settled: bool,
}

/// The value that the connection keeps for a publish: its index in the list.
#[derive(Debug, Default)]
pub(super) struct Kept {
    pub(super) index: usize,
    pub(super) quiet: bool,
}

impl PublishData for Kept {
    fn wants_event(&self) -> bool {
        !self.quiet
    }
}

/// A request without an answer, or with one.
#[derive(Debug)]
pub(super) struct Asked {
    pub(super) method: MethodId,
    /// None for channel 0.
    pub(super) channel: Option<ChannelId>,
    pub(super) waiting: bool,
}

#[derive(Debug)]
pub(super) struct Opened {
    pub(super) id: ChannelId,
    pub(super) closed: bool,
    /// How often the channel's number has been used.
    pub(super) opening: usize,
    pub(super) confirm_timeout: Option<Duration>,
    /// The channel closes when its publishes are settled.
    pub(super) draining: bool,
    /// Who has closed it, by the latest report.
    closed_by: Option<Initiator>,
    counts: Counts,
    publishes: u64,
    /// The number of publishes that have reached the server.
    received: usize,
}

#[derive(Debug)]
pub(super) struct Consumer {
    pub(super) id: ConsumerId,
    pub(super) channel: ChannelId,
    pub(super) ended: bool,
}

impl Accounts {
    pub(super) fn new() -> Self {
        Accounts {
            honest: true,
            ..Default::default()
        }
    }

    pub(super) fn is_over(&self) -> bool {
        self.over
    }

    pub(super) fn asked(
        &mut self,
        request: RequestId,
        method: MethodId,
        channel: Option<ChannelId>,
    ) {
        let asked = Asked {
            method,
            channel,
            waiting: true,
        };
        assert!(self.requests.insert(request, asked).is_none());
    }

    pub(super) fn opening(&mut self, id: ChannelId, opening: usize) {
        self.channels.push(Opened {
            id,
            closed: false,
            opening,
            confirm_timeout: None,
            draining: false,
            closed_by: None,
            counts: Counts::default(),
            publishes: 0,
            received: 0,
        });
    }

    pub(super) fn channel(&mut self, id: ChannelId) -> &mut Opened {
        let mut channels = self.channels.iter_mut();
        channels
            .find(|channel| channel.id == id)
            .expect("one of ours")
    }

    /// Records a publish. Its number follows that of the last publish on the channel.
    pub(super) fn published(&mut self, published: Published) {
        if let Some(seq) = published.seq {
            let channel = self.channel(published.channel);
            channel.publishes += 1;
            assert_eq!(seq.0, channel.publishes, "numbers in order");
        }
        self.publishes.push(published);
    }

    pub(super) fn happened(&mut self, event: Event<Kept>, now: Instant) {
        assert!(!self.over, "after the end: {event:?}");
        match event {
            Event::Opened => {
                assert!(!self.opened);
                self.opened = true;
            }
            Event::HandshakeFailed(_) => {
                assert!(!self.opened && self.channels.is_empty());
                self.over = true;
            }
            Event::Closed(_) => {
                self.over = true;
                self.nothing_is_left();
            }
            Event::Blocked(_) | Event::Unblocked => assert!(self.opened),
            Event::ChannelClosed(id, closed, counts) => {
                self.channel_closed(id, counts, &closed.cause);
                self.channel(id).closed_by = Some(closed.initiator);
            }
            Event::LateChannelError(id, closed) => self.late_error(id, &closed),
            Event::Reply(request, result) => self.replied(request, result),
            Event::Settled(id, kept, outcome) => {
                let publish = &self.publishes[kept.index];
                assert_eq!((id.channel, Some(id.seq)), (publish.channel, publish.seq));
                self.settled(kept.index, outcome, now);
            }
            Event::Returned(id, returned) => {
                assert!(!self.channel(id).closed);
                assert_eq!(returned.followed_by, FollowedBy::Nothing);
                assert!(!self.honest || self.words.returned(id.number, 0..self.words.len()));
            }
            Event::Delivered(consumer, delivery) => {
                self.delivered(consumer, delivery.tag().channel());
                self.deliveries.push(delivery);
            }
            Event::MessageTooLarge(consumer, tag, _) => self.delivered(consumer, tag.channel()),
            Event::Recovering(id, tags) => {
                assert!(!self.channel(id).closed);
                assert!(tags.is_sorted());
            }
            Event::ConsumerCancelled(id, consumer, _) => {
                assert!(!self.channel(id).closed);
                let consumer = self.consumer(consumer);
                assert!(!consumer.ended && consumer.channel == id);
                consumer.ended = true;
            }
            Event::LateCancelOk(consumer) => {
                let consumer: &mut Consumer = self.consumer(consumer);
                assert!(!consumer.ended);
                consumer.ended = true;
                let channel: Option<ChannelId> = Some(consumer.channel);
                let given_up = |asked: &Asked| {
                    asked.method == MethodId::BASIC_CANCEL
                        && asked.channel == channel
                        && !asked.waiting
                };
                assert!(self.requests.values().any(given_up), "no cancel is late");
            }
            other => panic!("not checked yet: {other:?}"),
        }
    }

    fn nothing_is_left(&self) {
        let unsettled = |publish: &&Published| publish.seq.is_some() && !publish.settled;
        assert_eq!(
            self.publishes
                .iter()
                .find(unsettled)
                .map(|publish| publish.seq),
            None
        );
        let unanswered = self.requests.iter().find(|(_, asked)| asked.waiting);
        assert!(unanswered.is_none(), "{unanswered:?}");
        assert!(self.channels.iter().all(|channel| channel.closed));
    }

    // ----- publishes -----

    pub(super) fn settled(&mut self, keep: usize, outcome: Outcome, now: Instant) {
        let publish = &mut self.publishes[keep];
        assert!(!publish.settled, "settled twice");
        publish.settled = true;
        let publish = &self.publishes[keep];
        let seq = publish
            .seq
            .expect("outside confirm mode there is no outcome")
            .0;
        let number = publish.channel.number;
        let since = publish.words..self.words.len();
        let verdict = self.words.verdict(number, seq, since.clone());
        // The client has handled what arrived before the last bytes.
        let earlier = publish.words..self.words_before.max(publish.words);
        let earlier = self.words.verdict(number, seq, earlier);
        assert!(
            earlier.is_none() || publish.quiet,
            "{seq} has been settled before: {outcome:?}"
        );
        match &outcome {
            Outcome::Acked => assert_eq!(verdict, Some(Verdict::Ack)),
            Outcome::Nacked(_) => assert_eq!(verdict, Some(Verdict::Nack)),
            Outcome::Returned(returned) => {
                assert!(self.words.returned(number, since));
                match returned.followed_by {
                    FollowedBy::Ack => assert_eq!(verdict, Some(Verdict::Ack)),
                    FollowedBy::Nack => panic!("{seq} was nacked"),
                    FollowedBy::Nothing => {}
                }
            }
            Outcome::Unknown { .. } => {}
        }
        self.count(keep, &outcome, now);
        if let Some(publication) = outcome.into_publication() {
            assert_eq!(publication, self.publishes[keep].publication);
        }
    }

    /// The publishes of a channel whose outcomes have no event.
    pub(super) fn quiet(&self, id: ChannelId) -> Vec<(usize, PublishSeq)> {
        let publishes = self.publishes.iter().enumerate();
        publishes
            .filter(|(_, publish)| publish.channel == id && publish.quiet && !publish.settled)
            .filter_map(|(index, publish)| Some((index, publish.seq?)))
            .collect()
    }

    fn count(&mut self, keep: usize, outcome: &Outcome, now: Instant) {
        let (id, at) = (self.publishes[keep].channel, self.publishes[keep].at);
        let channel = self.channel(id);
        assert!(!channel.closed, "after the end of its channel");
        match outcome {
            Outcome::Acked => channel.counts.acked += 1,
            Outcome::Nacked(_) => channel.counts.nacked += 1,
            Outcome::Returned(_) => channel.counts.returned += 1,
            Outcome::Unknown { reason, .. } => {
                channel.counts.unknown += 1;
                if *reason == UnknownReason::TimedOut {
                    let timeout = channel.confirm_timeout.expect("a timeout was set");
                    assert!(now >= at + timeout, "too early");
                }
            }
        }
    }

    /// Records a message that has reached the server. It must be the next one that was published on its channel,
    /// unchanged.
    pub(super) fn received(&mut self, message: &Received) {
        let mut channels = self.channels.iter_mut();
        let channel = channels
            .find(|channel| {
                channel.id.number == message.channel && channel.opening == message.opening
            })
            .expect("one of ours");
        let (id, nth) = (channel.id, channel.received);
        channel.received += 1;
        let mut published = self
            .publishes
            .iter()
            .filter(|publish| publish.channel == id);
        let publish = published.nth(nth).expect("as many were published");
        message.assert_is(&publish.publication);
    }

    // ----- requests -----

    fn replied(&mut self, request: RequestId, result: Result<Reply, RequestError>) {
        let asked = self.requests.get_mut(&request).expect("a request of ours");
        assert!(asked.waiting, "answered twice, or given up");
        asked.waiting = false;
        let (method, id) = (asked.method, asked.channel);
        let Ok(reply) = result else { return };
        let expected = match &reply {
            Reply::Method(reply) => method.replies().contains(&reply.id()),
            Reply::Channel(opened) => method == MethodId::CHANNEL_OPEN && id == Some(*opened),
            Reply::Committed(_) => method == MethodId::TX_COMMIT,
            Reply::RolledBack(_) => method == MethodId::TX_ROLLBACK,
            Reply::Got(_) => method == MethodId::BASIC_GET,
            _ => false,
        };
        assert!(expected, "{reply:?} to {method}");
        self.replied_in_order(request, method, id);
        match reply {
            Reply::Method(Method::QueueDeclareOk(ok)) if self.honest => {
                assert_eq!(ok.queue, queue_of(request).as_str(), "another's answer");
            }
            Reply::Method(Method::BasicConsumeOk(_)) => {
                let channel = id.expect("on a channel");
                self.started(ConsumerId(request), channel);
            }
            Reply::Method(Method::ChannelCloseOk(_)) => {
                let by: Option<Initiator> = self.channel(id.expect("on a channel")).closed_by;
                assert!(
                    by.is_some_and(|by| by != Initiator::Server),
                    "the close hides an error"
                );
            }
            Reply::Got(Some((delivery, _))) => self.deliveries.push(delivery),
            _ => {}
        }
    }

    /// Earlier requests on the channel must have their answers. Closes are separate.
    fn replied_in_order(&self, request: RequestId, method: MethodId, id: Option<ChannelId>) {
        let is_close = |method| method == MethodId::CHANNEL_CLOSE;
        if !is_close(method) {
            let before = self.requests.range(..request);
            let mut before = before.filter(|(_, asked)| asked.channel == id);
            let waiting = before.find(|(_, asked)| asked.waiting && !is_close(asked.method));
            assert!(waiting.is_none(), "{waiting:?} was asked before {method}");
        }
    }

    // ----- channels and consumers -----

    fn channel_closed(&mut self, id: ChannelId, counts: Counts, cause: &Option<CloseCause>) {
        let mut publishes = self.publishes.iter();
        let unsettled = publishes
            .find(|publish| publish.channel == id && publish.seq.is_some() && !publish.settled);
        assert!(unsettled.is_none(), "{unsettled:?} at {cause:?}");
        let mut requests = self.requests.values();
        let unanswered = requests.find(|asked| {
            asked.channel == Some(id) && asked.waiting && asked.method != MethodId::CHANNEL_CLOSE
        });
        assert!(unanswered.is_none(), "{unanswered:?} at {cause:?}");
        let channel = self.channel(id);
        assert!(!channel.closed, "closed twice");
        channel.closed = true;
        // The client itself counts late confirms.
        let mut expected = channel.counts;
        (expected.late, expected.late_returns) = (counts.late, counts.late_returns);
        assert_eq!(counts, expected);
        for consumer in &mut self.consumers {
            consumer.ended |= consumer.channel == id;
        }
    }

    /// The server's reason replaces the user's, once, when its close arrives.
    fn late_error(&mut self, id: ChannelId, closed: &Closed) {
        assert_eq!(closed.initiator, Initiator::Server);
        assert!(
            self.words
                .closed(id.number, closed.code, self.words_before..self.words.len())
        );
        let before: Option<Initiator> = self.channel(id).closed_by.replace(closed.initiator);
        assert_eq!(before, Some(Initiator::Client));
        self.closes_crossed = true;
    }

    pub(super) fn started(&mut self, id: ConsumerId, channel: ChannelId) {
        if self.consumers.iter().all(|consumer| consumer.id != id) {
            self.consumers.push(Consumer {
                id,
                channel,
                ended: false,
            });
        }
    }

    fn consumer(&mut self, id: ConsumerId) -> &mut Consumer {
        let mut consumers = self.consumers.iter_mut();
        consumers
            .find(|consumer| consumer.id == id)
            .expect("one of ours")
    }

    fn delivered(&mut self, id: ConsumerId, channel: ChannelId) {
        // The answer to a consume is reported before the messages that arrive with it.
        let ConsumerId(request) = id;
        if let Some(asked) = self.requests.get(&request)
            && asked.waiting
            && asked.method == MethodId::BASIC_CONSUME
        {
            let channel = asked.channel.expect("on a channel");
            self.started(id, channel);
        }
        let consumer = self.consumer(id);
        assert!(!consumer.ended, "to a consumer that has ended");
        assert_eq!(channel, consumer.channel);
    }
}

/// The name of the queue that this request declares.
pub(super) fn queue_of(request: RequestId) -> String {
    format!("queue-{}", request.0)
}
