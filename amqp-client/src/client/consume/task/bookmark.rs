//! Decides where each consumer of a stream starts.
//!
//! No method identifies a stream, so the client compares messages at offsets that it knows.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use amqp_codec::ReplyCode;
use tokio::time::{Instant, sleep};

use super::{open, peek};
use crate::api::{Consume, Consumer};
use crate::client::broker_errors::ErrorClass;
use crate::client::consume::client_context::ClientContext;
use crate::client::consume::shared_state::{Inlet, SharedState, Source};
use crate::client::consume::state::{Event, PrefetchEvent, SubscriptionState, Trigger};
use crate::client::consume::stream::{Mark, Start, Track};
use crate::client::event::ClientEvent;
use crate::client::session::pool::Pool;
use crate::client::topology::facts::Fact;
use crate::declare::StreamOffset;
use crate::error::{Error, OneLine};
use crate::proto::{Behaviour, STREAM_OFFSET};

/// The broker does not announce what retention removes, so the client asks. The interval only
/// limits the cost: each probe takes a channel, and a filtered stream is full of gaps.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The broker counts an interval back from when the request arrives. If that may have taken longer
/// than this, the client asks again.
const ASSUMED_TRANSIT: Duration = Duration::from_secs(1);

/// Starts the successive consumers of a subscription, each where the last one stopped.
pub(in crate::client::consume) struct Bookmark {
    client: Arc<ClientContext>,
    /// The pool of the last attempt to consume.
    pub(in crate::client::consume) pool: Arc<Pool>,
    shared: Arc<SharedState>,
    track: Track,
    /// The message at which the current consumer was asked to start.
    anchor: Option<Mark>,
    /// The oldest message of the stream when the subscription first looked.
    origin: Option<Mark>,
    /// Where to start while no message is known.
    start: Start,
    /// When the subscription began, by both clocks: one stops while the machine sleeps, and the
    /// other can be set back.
    since: (Instant, SystemTime),
    has_resumed: bool,
}

/// The stream is not the one that the last consumer has read.
pub(in crate::client::consume) struct Replaced;

impl Bookmark {
    /// Starts the first consumer of a subscription.
    pub(in crate::client::consume) async fn begin(
        client: &Arc<ClientContext>,
        pool: &Arc<Pool>,
        shared: &Arc<SharedState>,
    ) -> Result<(Self, Arc<Source>), Error> {
        let consume: &Consume = &shared.consume;
        let (queue, broker) = (&consume.method.queue, pool.connection.broker());
        let offset = consume.method.arguments.get(STREAM_OFFSET);
        let is_stream = match offset {
            // A stream refuses such a consumer.
            None if consume.method.no_ack || consume.prefetch == 0 => Fact::No,
            Some(_) | None => client.topology.states_stream(consume),
        };
        let can_pin: bool = is_stream == Fact::Yes && broker.counts_streams;
        let named: Option<StreamOffset> = match offset.as_ref().map(|offset| offset.as_str()) {
            _ if !can_pin || consume.method.no_ack => None,
            None | Some(Some("next")) => Some(StreamOffset::Next),
            Some(Some("first")) => Some(StreamOffset::First),
            Some(Some("last")) => Some(StreamOffset::Last),
            Some(_) => None,
        };
        let mut first: Consume = consume.clone().prefetch(shared.prefetch());
        let since = (Instant::now(), SystemTime::now());
        let mut start: Option<Start> = Start::of(offset);
        if let Some(named) = named {
            let pinned: StreamOffset = peek::pin(client, pool, queue, named).await?;
            start = (pinned != StreamOffset::Last).then_some(Start::At(pinned));
            first = peek::at(pool, first, pinned);
        }
        let track = Track::default();
        let inlet: Inlet = open::open(client, pool, &first, shared.acks).await?;
        shared.handle(PrefetchEvent::Applied(first.prefetch));
        let source = Source::new(shared, inlet, track.clone());
        shared.handle(Event::StreamAnswered(is_stream));
        let bookmark = Bookmark {
            start: start.unwrap_or(Start::At(StreamOffset::First)),
            since,
            client: client.clone(),
            pool: pool.clone(),
            shared: shared.clone(),
            track,
            anchor: None,
            origin: None,
            has_resumed: false,
        };
        Ok((bookmark, source))
    }

    /// Whether the type of the queue is unknown, and the broker can tell it.
    pub(in crate::client::consume) fn can_find_type(&self) -> bool {
        self.is_stream() == Fact::Unknown && self.broker().refuses_offset_without_stream
    }

    fn broker(&self) -> Behaviour {
        self.pool.connection.broker()
    }

    fn may_probe(&self) -> bool {
        self.is_stream() == Fact::Yes || self.can_find_type()
    }

    fn is_stream(&self) -> Fact {
        self.shared.read(SubscriptionState::is_stream)
    }

    fn set_type(&self, is_stream: Fact) {
        self.shared.handle(Event::StreamAnswered(is_stream));
    }

    /// Asks the broker whether the queue is a stream, without waiting for a delivery.
    pub(in crate::client::consume) async fn find_type(&mut self) -> Result<(), Error> {
        let topology = &self.client.topology;
        let answers = topology.ask_queue_type(&self.pool, self.shared.queue());
        self.set_type(answers.await?.is_stream);
        Ok(())
    }

    /// Makes the next consumer hand out the unsettled messages again.
    pub(in crate::client::consume) fn rewind(&mut self) {
        self.track.cursor = Arc::default();
    }

    /// The broker has cancelled the consumer, so the stream may be a new one. A consumer at an
    /// offset that it lacks would be silent, and without a probe only the start of the stream is
    /// sure to skip nothing.
    pub(in crate::client::consume) fn note_cancel(&mut self) {
        if self.is_stream() == Fact::Unknown && !self.may_probe() {
            self.start_over();
        }
    }

    /// Starts the next consumer.
    pub(in crate::client::consume) async fn resume(
        &mut self,
        predecessor: Option<&Source>,
    ) -> Result<Arc<Source>, Error> {
        let prefetch: u16 = self.shared.prefetch();
        let consume: Consume = self.shared.consume.clone().prefetch(prefetch);
        let inlet: Inlet = match predecessor {
            _ if self.is_stream() != Fact::No => self.open_at_position(&consume).await?,
            Some(old) if old.committer.is_some() => {
                open::open_beside(&self.client, &self.pool, consume, old).await?
            }
            Some(_) | None => self.open(&consume).await?,
        };
        self.shared.handle(PrefetchEvent::Applied(prefetch));
        Ok(Source::new(&self.shared, inlet, self.track.clone()))
    }

    async fn open(&self, consume: &Consume) -> Result<Inlet, Error> {
        open::open(&self.client, &self.pool, consume, self.shared.acks).await
    }

    async fn open_at_position(&mut self, consume: &Consume) -> Result<Inlet, Error> {
        self.anchor = self.track.position.lock().anchor();
        self.has_resumed = true;
        // A stream refuses a consumer without a limit.
        let limited: Consume = match consume.prefetch {
            0 => consume.clone().prefetch(u16::MAX),
            _ => consume.clone(),
        };
        let at = |offset: StreamOffset| peek::at(&self.pool, limited.clone(), offset);
        let opened = match self.offset() {
            Start::At(offset) => self.open(&at(offset)).await,
            Start::Before(_)
                if self.broker().starts_at_oldest && self.is_stream() == Fact::Unknown =>
            {
                self.open(consume).await
            }
            Start::Before(age) => match self.open_before(&limited, age).await {
                // The broker knows no intervals. Only the stream's start is sure to skip nothing.
                Err(error)
                    if !self.broker().refuses_offset_without_stream
                        && error.closed().map(|closed| closed.code)
                            == Some(ReplyCode::PRECONDITION_FAILED)
                        && !peek::is_no_stream(&error) =>
                {
                    self.open(&at(StreamOffset::First)).await
                }
                opened => opened,
            },
        };
        match &opened {
            Ok(_) if self.broker().refuses_offset_without_stream => self.set_type(Fact::Yes),
            Err(error) if peek::is_no_stream(error) => {
                let inlet: Inlet = self.open(consume).await?;
                self.set_type(Fact::No);
                return Ok(inlet);
            }
            Err(error) if ErrorClass::of(error) == ErrorClass::Gone => _ = self.start_over(),
            Ok(_) | Err(_) => {}
        }
        opened
    }

    fn offset(&self) -> Start {
        match self.anchor {
            Some(anchor) => Start::At(StreamOffset::Offset(anchor.offset)),
            None => self.start,
        }
    }

    /// Starts a consumer at `age` before the subscription began. Asks for an interval, not for a
    /// time, because the client's clock may be ahead of the broker's.
    async fn open_before(&self, consume: &Consume, age: Duration) -> Result<Inlet, Error> {
        let mut transit: Duration = ASSUMED_TRANSIT;
        loop {
            let asked = Instant::now();
            let elapsed = (asked - self.since.0).max(self.since.1.elapsed().unwrap_or_default());
            let seconds = age
                .as_secs()
                .saturating_add((elapsed + transit).as_secs() + 1);
            let interval = format!("{seconds}s");
            let consume = consume.clone().argument(STREAM_OFFSET, interval.as_str());
            let inlet: Inlet = self.open(&consume).await?;
            if asked.elapsed() <= transit {
                return Ok(inlet);
            }
            transit = 2 * asked.elapsed();
        }
    }

    /// Unless the queue is known to be no stream, waits for the first delivery of a consumer and
    /// checks it.
    pub(in crate::client::consume) async fn check(
        &mut self,
        consumer: &Consumer,
    ) -> Result<(), Replaced> {
        if self.is_stream() == Fact::No {
            return Ok(());
        }
        tokio::select! {
            biased;
            _ = consumer.wait_for_unread(1) => {}
            replaced = self.explain_silence() => return Err(replaced),
        }
        let first = match consumer.peek(Mark::of) {
            Some(Some(first)) => first,
            // A stream puts an offset on each message.
            Some(None) => {
                self.set_type(Fact::No);
                return Ok(());
            }
            None => return Ok(()),
        };
        let oldest = match self.anchor {
            Some(anchor) if first == anchor => None,
            // LavinMQ reads an offset beyond the end as `next`.
            Some(anchor) if first.offset <= anchor.offset => return Err(self.start_over()),
            _ if self.is_origin(first) && self.is_stream() == Fact::Yes => Some(first),
            _ => self.oldest().await,
        };
        if oldest.is_some_and(|oldest| self.contradicts_origin(oldest)) {
            return Err(self.start_over());
        }
        if self.is_stream() == Fact::Unknown && !self.may_probe() && self.anchor.is_none() {
            let queue = OneLine(self.shared.queue());
            tracing::warn!(%queue, "the queue may be a stream, and this broker cannot tell: name its type in the topology");
        }
        self.start_at(first, oldest);
        Ok(())
    }

    /// Returns only if the stream is another one. A consumer at an offset beyond the end gets no
    /// error, and the stream may be a new one, or a replica that lags.
    async fn explain_silence(&mut self) -> Replaced {
        while let Start::At(StreamOffset::Offset(offset)) = self.offset()
            && self.may_probe()
        {
            let Some(oldest) = self.oldest().await else {
                sleep(PROBE_INTERVAL).await;
                continue;
            };
            if self.contradicts_origin(oldest) {
                return self.start_over();
            }
            if self.anchor.is_some() && oldest.offset <= offset {
                let queue = OneLine(self.shared.queue());
                tracing::warn!(%queue, offset, "waiting for an offset that the stream does not have");
                self.shared.handle(Trigger::OffsetMissing);
            }
            break;
        }
        pending().await
    }

    fn is_origin(&self, message: Mark) -> bool {
        message.offset <= self.broker().first_offset
    }

    /// Only the first offset is compared, because each replica applies the retention at its own
    /// time.
    fn contradicts_origin(&mut self, oldest: Mark) -> bool {
        *self.origin.get_or_insert(oldest) != oldest && self.is_origin(oldest)
    }

    /// Records the first message of a consumer, and reports what retention has removed before it.
    fn start_at(&self, first: Mark, oldest: Option<Mark>) {
        let lost = self.track.position.lock().start_at(first);
        let lost = match self.start {
            _ if self.is_stream() != Fact::Yes => Some(0),
            _ if self.anchor.is_some() => Some(lost),
            _ if self.is_origin(first) || oldest.is_some_and(|mark| mark.offset < first.offset) => {
                Some(0)
            }
            Start::At(StreamOffset::Offset(wanted)) => {
                let wanted: u64 = wanted.max(self.broker().first_offset);
                Some(first.offset.saturating_sub(wanted))
            }
            // Nothing says at which offset the first consumer had begun.
            _ if self.has_resumed => None,
            _ => Some(0),
        };
        if lost != Some(0) {
            self.client.report_loss(self.shared.queue(), lost);
        }
    }

    /// Reports the messages that retention removes before the running consumer comes to them. Also
    /// repeats the first probe until it has an answer.
    pub(in crate::client::consume) async fn watch(&mut self) -> Infallible {
        while self.may_probe() {
            sleep(PROBE_INTERVAL).await;
            if self.origin.is_some() && self.track.position.lock().gaps.is_none() {
                continue;
            }
            let oldest = self.oldest().await;
            self.origin = self.origin.or(oldest);
            let is_stream: bool = self.shared.is_stream();
            let gaps = self.track.position.lock().gaps.take_if(|_| is_stream);
            if let Some(gaps) = gaps
                && oldest.is_none_or(|oldest| oldest.offset >= gaps.first_end)
            {
                self.client
                    .report_loss(self.shared.queue(), Some(gaps.offsets));
            }
        }
        pending().await
    }

    /// Asks for the oldest message. The reply also tells the type of the queue.
    async fn oldest(&mut self) -> Option<Mark> {
        if !self.may_probe() {
            return None;
        }
        let queue = self.shared.queue();
        let probe = peek::probe(&self.client, &self.pool, queue, StreamOffset::First);
        let probe: Option<Inlet> = probe.await.ok()?;
        self.set_type(probe.as_ref().map_or(Fact::No, |_| Fact::Yes));
        peek::message_of(&self.client, &probe?).await
    }

    fn start_over(&mut self) -> Replaced {
        // Deliveries from the old stream keep the old position.
        self.track = Track::default();
        self.start = Start::At(StreamOffset::First);
        let known = self.anchor.take().or(self.origin.take());
        if known.is_some() && self.is_stream() == Fact::Yes {
            let queue = self.shared.queue().clone();
            let event = ClientEvent::StreamReplaced { queue };
            self.client.options.report(event);
        }
        Replaced
    }
}
