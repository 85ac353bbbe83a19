//! Decides where each consumer of a stream starts.
//!
//! No method identifies a stream, so the client compares messages at offsets that it knows. While the type of a queue is
//! unknown, the client keeps its position as for a stream, and skips no message.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use amqp_codec::ReplyCode;
use tokio::time::{Instant, sleep};

use super::open::{open, open_after};
use super::position::{Mark, Start, Track};
use super::probe::{self, is_no_stream, takes_offset};
use crate::api::{Consume, Consumer};
use crate::client::broker_errors::Verdict;
use crate::client::consume::feed::{Acks, Feed, Inlet, Source};
use crate::client::consume::life::Trigger;
use crate::client::consume::state::ConsumeState;
use crate::client::event::ClientEvent;
use crate::client::session::pool::Pool;
use crate::declare::StreamOffset;
use crate::error::{Error, OneLine};
use crate::proto::{Behaviour, STREAM_OFFSET};

/// The time between two probes. It only limits their cost: each takes a channel, and a filtered stream is full of gaps.
const PROBES: Duration = Duration::from_secs(1);

/// Starts the successive consumers of a subscription, each where the last one stopped.
pub(in crate::client::consume) struct Bookmark {
    consume: Consume,
    /// The broker of the current consumer.
    broker: Behaviour,
    feed: Arc<Feed>,
    track: Track,
    /// The message at which the current consumer was asked to start.
    anchor: Option<Mark>,
    /// The oldest message of the stream when the subscription first looked.
    origin: Option<Mark>,
    /// Where to start while no message is known.
    start: Start,
    /// When the subscription began, by both clocks: one stops while the machine sleeps, and the other can be set back.
    since: (Instant, SystemTime),
    has_resumed: bool,
}

/// The stream is not the one that the last consumer has read.
pub(in crate::client::consume) struct Replaced;

impl Bookmark {
    /// Starts the first consumer of a subscription.
    pub(in crate::client::consume) async fn begin(
        shared: &ConsumeState,
        pool: &Arc<Pool>,
        feed: &Arc<Feed>,
        prefetch: u16,
    ) -> Result<(Self, Arc<Source>), Error> {
        let consume: &Consume = &feed.consume;
        let (queue, broker) = (&consume.method.queue, pool.connection.broker());
        let offset = consume.method.arguments.get(STREAM_OFFSET);
        let is_stream = match offset {
            Some(_) => Some(true),
            None if consume.method.no_ack || consume.prefetch == 0 => Some(false),
            None => shared.topology.facts(queue).is_stream,
        };
        let named: Option<StreamOffset> = match offset.as_ref().map(|it| it.as_str()) {
            _ if is_stream != Some(true) || !broker.counts_streams || consume.method.no_ack => None,
            None | Some(Some("next")) => Some(StreamOffset::Next),
            Some(Some("first")) => Some(StreamOffset::First),
            Some(Some("last")) => Some(StreamOffset::Last),
            Some(_) => None,
        };
        let mut first: Consume = consume.clone().prefetch(prefetch);
        let since = (Instant::now(), SystemTime::now());
        let mut start: Option<Start> = Start::of(offset);
        if let Some(named) = named {
            let pinned: StreamOffset = probe::pin(shared, pool, queue, named).await?;
            start = (pinned != StreamOffset::Last).then_some(Start::At(pinned));
            first = probe::at(pool, first, pinned);
        }
        let track = Track::default();
        let source = Source::new(
            feed,
            open(shared, pool, &first, feed.acks).await?,
            track.clone(),
        );
        feed.change(|life| life.is_stream = is_stream);
        let bookmark = Bookmark {
            start: start.unwrap_or(Start::At(StreamOffset::First)),
            since,
            consume: consume.clone(),
            broker,
            feed: feed.clone(),
            track,
            anchor: None,
            origin: None,
            has_resumed: false,
        };
        Ok((bookmark, source))
    }

    /// Whether the type of the queue is unknown, and the broker can tell it.
    pub(in crate::client::consume) fn can_find_type(&self) -> bool {
        self.is_stream().is_none() && self.broker.refuses_offset_without_stream
    }

    fn may_probe(&self) -> bool {
        self.is_stream() == Some(true) || self.can_find_type()
    }

    fn is_stream(&self) -> Option<bool> {
        self.feed.read(|life| life.is_stream)
    }

    fn set_type(&self, is_stream: bool) {
        self.feed.change(|life| life.is_stream = Some(is_stream));
    }

    /// Asks the broker whether the queue is a stream, without waiting for a delivery.
    pub(in crate::client::consume) async fn find_type(
        &mut self,
        shared: &ConsumeState,
        pool: &Arc<Pool>,
    ) -> Result<(), Error> {
        self.set_type(takes_offset(shared, pool, &self.consume.method.queue).await?);
        Ok(())
    }

    /// Makes the next consumer hand out the unsettled messages again.
    pub(in crate::client::consume) fn rewind(&mut self) {
        self.track.cursor = Arc::default();
    }

    /// The broker has cancelled the consumer, so the stream may be a new one. A consumer at an offset that it lacks
    /// would be silent, and without a probe only the start of the stream is sure to skip nothing.
    pub(in crate::client::consume) fn note_cancel(&mut self, shared: &ConsumeState) {
        if self.is_stream().is_none() && !self.may_probe() {
            self.start_over(shared);
        }
    }

    /// Starts the next consumer.
    pub(in crate::client::consume) async fn resume(
        &mut self,
        shared: &ConsumeState,
        pool: &Arc<Pool>,
        prefetch: u16,
        predecessor: Option<&Source>,
    ) -> Result<Arc<Source>, Error> {
        (self.consume.prefetch, self.broker) = (prefetch, pool.connection.broker());
        let inlet: Inlet = match self.is_stream() {
            Some(false) => {
                open_after(
                    shared,
                    pool,
                    &self.consume,
                    self.feed.acks,
                    predecessor.map(|old| &**old),
                )
                .await?
            }
            Some(true) | None => self.open_at_position(shared, pool, prefetch).await?,
        };
        Ok(Source::new(&self.feed, inlet, self.track.clone()))
    }

    async fn open_at_position(
        &mut self,
        shared: &ConsumeState,
        pool: &Arc<Pool>,
        prefetch: u16,
    ) -> Result<Inlet, Error> {
        self.anchor = self.track.position.lock().anchor();
        self.has_resumed = true;
        // A stream refuses a consumer without a limit.
        let limit = if prefetch == 0 { u16::MAX } else { prefetch };
        let acks: Acks = self.feed.acks;
        let consume = self.consume.clone().prefetch(limit);
        let open_at = async |offset: StreamOffset| {
            open(
                shared,
                pool,
                &probe::at(pool, consume.clone(), offset),
                acks,
            )
            .await
        };
        let opened = match self.offset() {
            Start::At(offset) => open_at(offset).await,
            Start::Before(_) if self.broker.starts_at_oldest && self.is_stream().is_none() => {
                open(shared, pool, &self.consume, acks).await
            }
            Start::Before(age) => match self.open_before(shared, pool, &consume, age).await {
                // The broker knows no intervals. Only the start of the stream is sure to skip nothing.
                Err(error)
                    if !self.broker.refuses_offset_without_stream
                        && error.closed().map(|it| it.code)
                            == Some(ReplyCode::PRECONDITION_FAILED)
                        && !is_no_stream(&error) =>
                {
                    open_at(StreamOffset::First).await
                }
                opened => opened,
            },
        };
        match &opened {
            Ok(_) if self.broker.refuses_offset_without_stream => self.set_type(true),
            Err(error) if is_no_stream(error) => {
                let inlet: Inlet = open(shared, pool, &self.consume, acks).await?;
                self.set_type(false);
                return Ok(inlet);
            }
            Err(error) if Verdict::of(error) == Verdict::Gone => _ = self.start_over(shared),
            Ok(_) | Err(_) => {}
        }
        opened
    }

    fn offset(&self) -> Start {
        (self.anchor).map_or(self.start, |it| Start::At(StreamOffset::Offset(it.offset)))
    }

    /// Starts a consumer at `age` before the subscription began. Asks for an interval, not for a time, because the
    /// client's clock may be ahead of the broker's.
    async fn open_before(
        &self,
        shared: &ConsumeState,
        pool: &Arc<Pool>,
        consume: &Consume,
        age: Duration,
    ) -> Result<Inlet, Error> {
        // The broker counts back from when the request arrives. If that may have taken longer, the client asks again.
        let mut transit = Duration::from_secs(1);
        loop {
            let asked = Instant::now();
            let elapsed = (asked - self.since.0).max(self.since.1.elapsed().unwrap_or_default());
            let seconds = age
                .as_secs()
                .saturating_add((elapsed + transit).as_secs() + 1);
            let interval = format!("{seconds}s");
            let consume = consume.clone().argument(STREAM_OFFSET, interval.as_str());
            let inlet: Inlet = open(shared, pool, &consume, self.feed.acks).await?;
            if asked.elapsed() <= transit {
                return Ok(inlet);
            }
            transit = 2 * asked.elapsed();
        }
    }

    /// Unless the queue is known to be no stream, waits for the first delivery of a consumer and checks it.
    pub(in crate::client::consume) async fn check(
        &mut self,
        shared: &ConsumeState,
        pool: &Arc<Pool>,
        consumer: &Consumer,
    ) -> Result<(), Replaced> {
        if self.is_stream() == Some(false) {
            return Ok(());
        }
        tokio::select! {
            biased;
            _ = consumer.wait_for_unread(1) => {}
            replaced = self.explain_silence(shared, pool) => return Err(replaced),
        }
        let first = match consumer.peek(Mark::of) {
            Some(Some(first)) => first,
            // A stream puts an offset on each message.
            Some(None) => {
                self.set_type(false);
                return Ok(());
            }
            None => return Ok(()),
        };
        let oldest = match self.anchor {
            Some(anchor) if first == anchor => None,
            // LavinMQ reads an offset beyond the end as `next`.
            Some(anchor) if first.offset <= anchor.offset => return Err(self.start_over(shared)),
            _ if self.is_origin(first) && self.is_stream() == Some(true) => Some(first),
            _ => self.oldest(shared, pool).await,
        };
        if oldest.is_some_and(|oldest| self.contradicts_origin(oldest)) {
            return Err(self.start_over(shared));
        }
        if self.is_stream().is_none() && !self.may_probe() && self.anchor.is_none() {
            let queue = OneLine(&self.consume.method.queue);
            tracing::warn!(%queue, "the queue may be a stream, and this broker cannot tell: name its type in the topology");
        }
        self.start_at(shared, first, oldest);
        Ok(())
    }

    /// Returns only if the stream is another one. A consumer at an offset beyond the end gets no error, and the stream
    /// may be a new one, or a replica that lags.
    async fn explain_silence(&mut self, shared: &ConsumeState, pool: &Arc<Pool>) -> Replaced {
        while let Start::At(StreamOffset::Offset(offset)) = self.offset()
            && self.may_probe()
        {
            let Some(oldest) = self.oldest(shared, pool).await else {
                sleep(PROBES).await;
                continue;
            };
            if self.contradicts_origin(oldest) {
                return self.start_over(shared);
            }
            if self.anchor.is_some() && oldest.offset <= offset {
                let queue = OneLine(&self.consume.method.queue);
                tracing::warn!(%queue, offset, "waiting for an offset that the stream does not have");
                self.feed.advance(Trigger::OffsetMissing);
            }
            break;
        }
        pending().await
    }

    fn is_origin(&self, message: Mark) -> bool {
        message.offset <= self.broker.first_offset
    }

    /// Only the first offset is compared, because each replica applies the retention at its own time.
    fn contradicts_origin(&mut self, oldest: Mark) -> bool {
        *self.origin.get_or_insert(oldest) != oldest && self.is_origin(oldest)
    }

    /// Records the first message of a consumer, and reports what retention has removed before it.
    fn start_at(&self, shared: &ConsumeState, first: Mark, oldest: Option<Mark>) {
        let lost = self.track.position.lock().start_at(first);
        let lost = match self.start {
            _ if self.is_stream() != Some(true) => Some(0),
            _ if self.anchor.is_some() => Some(lost),
            _ if self.is_origin(first) || oldest.is_some_and(|it| it.offset < first.offset) => {
                Some(0)
            }
            Start::At(StreamOffset::Offset(wanted)) => Some(
                first
                    .offset
                    .saturating_sub(wanted.max(self.broker.first_offset)),
            ),
            // Nothing says at which offset the first consumer had begun.
            _ if self.has_resumed => None,
            _ => Some(0),
        };
        if lost != Some(0) {
            shared.report_loss(&self.consume.method.queue, lost);
        }
    }

    /// Reports the messages that retention removes before the running consumer comes to them. Also repeats the first
    /// probe until it has an answer.
    pub(in crate::client::consume) async fn watch(
        &mut self,
        shared: &ConsumeState,
        pool: &Arc<Pool>,
    ) -> Infallible {
        while self.may_probe() {
            sleep(PROBES).await;
            if self.origin.is_some() && self.track.position.lock().gaps.is_none() {
                continue;
            }
            let oldest = self.oldest(shared, pool).await;
            self.origin = self.origin.or(oldest);
            let is_stream: bool = self.feed.is_stream();
            let gaps = (self.track.position.lock().gaps).take_if(|_| is_stream);
            if let Some(gaps) = gaps.filter(|it| oldest.is_none_or(|o| o.offset >= it.first_end)) {
                shared.report_loss(&self.consume.method.queue, Some(gaps.offsets));
            }
        }
        pending().await
    }

    /// Asks for the oldest message. The reply also tells the type of the queue.
    async fn oldest(&mut self, shared: &ConsumeState, pool: &Arc<Pool>) -> Option<Mark> {
        if !self.may_probe() {
            return None;
        }
        let queue = &self.consume.method.queue;
        let probe = (probe::probe(shared, pool, queue, StreamOffset::First).await).ok()?;
        self.set_type(probe.is_some());
        probe::message_of(shared, &probe?).await
    }

    fn start_over(&mut self, shared: &ConsumeState) -> Replaced {
        // Deliveries from the old stream keep the old position.
        self.track = Track::default();
        self.start = Start::At(StreamOffset::First);
        let known = self.anchor.take().or(self.origin.take());
        if known.is_some() && self.is_stream() == Some(true) {
            let queue = self.consume.method.queue.clone();
            shared.options.report(ClientEvent::StreamReplaced { queue });
        }
        Replaced
    }
}
