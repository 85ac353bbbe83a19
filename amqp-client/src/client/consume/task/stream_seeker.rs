//! Starts each consumer of a stream at its [`Bookmark`], and checks that the stream is the same.
//!
//! No method identifies a stream, so the client compares messages at offsets that it knows.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use amqp_codec::ReplyCode;
use tokio::time::{Instant, sleep};

use super::{open, peek, questions};
use crate::api::{Consume, Consumer};
use crate::client::broker_errors::ErrorClass;
use crate::client::consume::client_context::ClientContext;
use crate::client::consume::shared_state::{Inlet, SharedState};
use crate::client::consume::state::{Event, SubscriptionState, Trigger};
use crate::client::consume::stream::{Bookmark, Mark, Start};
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

/// The parts of a task that it takes to find a place in a stream.
pub(super) struct StreamSeeker<'t> {
    pub(super) client: &'t ClientContext,
    pub(super) shared: &'t Arc<SharedState>,
    pub(super) pool: &'t Arc<Pool>,
    pub(super) bookmark: &'t mut Bookmark,
}

/// The stream is not the one that the last consumer has read.
pub(super) struct Replaced;

impl StreamSeeker<'_> {
    /// Turns a named offset of the first consumer into one that still holds after an outage, where
    /// the broker allows that. The queue is known to be a stream.
    pub(super) async fn pin(&mut self, first: Consume) -> Result<Consume, Error> {
        if !self.broker().counts_streams || first.method.no_ack {
            return Ok(first);
        }
        let offset = self.shared.consume.method.arguments.get(STREAM_OFFSET);
        let named = match offset.as_ref().map(|offset| offset.as_str()) {
            None | Some(Some("next")) => StreamOffset::Next,
            Some(Some("first")) => StreamOffset::First,
            Some(Some("last")) => StreamOffset::Last,
            Some(_) => return Ok(first),
        };

        let pinned = peek::pin(self.client, self.pool, self.shared.queue(), named).await?;
        // Only the start of the stream is sure to skip nothing of the last chunk.
        self.bookmark.start = Start::At(match pinned {
            StreamOffset::Last => StreamOffset::First,
            pinned => pinned,
        });
        Ok(peek::at(self.pool, first, pinned))
    }

    fn broker(&self) -> Behaviour {
        self.pool.connection.broker()
    }

    fn may_probe(&self) -> bool {
        self.is_stream() == Fact::Yes || questions::can_find_type(self.shared, self.pool)
    }

    fn is_stream(&self) -> Fact {
        self.shared.read(SubscriptionState::is_stream)
    }

    fn set_type(&self, is_stream: Fact) {
        self.shared.handle(Event::StreamAnswered(is_stream));
    }

    /// The broker has cancelled the consumer, so the stream may be a new one. A consumer at an
    /// offset that it lacks would be silent, and without a probe only the start of the stream is
    /// sure to skip nothing.
    pub(super) fn note_cancel(&mut self) {
        if self.is_stream() == Fact::Unknown && !self.may_probe() {
            self.start_over();
        }
    }

    async fn open(&self, consume: &Consume) -> Result<Inlet, Error> {
        open::open_for_reader(self.client, self.pool, consume, self.shared).await
    }

    /// Starts a consumer where the last one has stopped. The queue may be a stream.
    pub(super) async fn open_at_position(&mut self, consume: &Consume) -> Result<Inlet, Error> {
        self.bookmark.anchor = self.bookmark.track.position.lock().anchor();
        self.bookmark.has_resumed = true;
        // A stream refuses a consumer without a limit.
        let limited: Consume = match consume.prefetch {
            0 => consume.clone().prefetch(u16::MAX),
            _ => consume.clone(),
        };
        let at = |offset: StreamOffset| peek::at(self.pool, limited.clone(), offset);
        let opened = match self.bookmark.offset() {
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

    /// Starts a consumer at `age` before the subscription began. Asks for an interval, not for a
    /// time, because the client's clock may be ahead of the broker's.
    async fn open_before(&self, consume: &Consume, age: Duration) -> Result<Inlet, Error> {
        let mut transit: Duration = ASSUMED_TRANSIT;
        loop {
            let asked = Instant::now();
            let elapsed = (asked - self.bookmark.since.0)
                .max(self.bookmark.since.1.elapsed().unwrap_or_default());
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
    pub(super) async fn check(&mut self, consumer: &Consumer) -> Result<(), Replaced> {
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
        let oldest = match self.bookmark.anchor {
            Some(anchor) if first == anchor => None,
            // LavinMQ reads an offset beyond the end as `next`.
            Some(anchor) if first.offset <= anchor.offset => return Err(self.start_over()),
            _ if self.is_origin(first) && self.is_stream() == Fact::Yes => Some(first),
            _ => self.oldest().await,
        };
        if oldest.is_some_and(|oldest| self.contradicts_origin(oldest)) {
            return Err(self.start_over());
        }
        if self.is_stream() == Fact::Unknown && !self.may_probe() && self.bookmark.anchor.is_none()
        {
            let queue = OneLine(self.shared.queue());
            tracing::warn!(%queue, "the queue may be a stream, and this broker cannot tell: name its type in the topology");
        }
        self.start_at(first, oldest);
        Ok(())
    }

    /// Returns only if the stream is another one. A consumer at an offset beyond the end gets no
    /// error, and the stream may be a new one, or a replica that lags.
    async fn explain_silence(&mut self) -> Replaced {
        while let Start::At(StreamOffset::Offset(offset)) = self.bookmark.offset()
            && self.may_probe()
        {
            let Some(oldest) = self.oldest().await else {
                sleep(PROBE_INTERVAL).await;
                continue;
            };
            if self.contradicts_origin(oldest) {
                return self.start_over();
            }
            if self.bookmark.anchor.is_some() && oldest.offset <= offset {
                let queue = OneLine(self.shared.queue());
                tracing::warn!(%queue, offset, "waiting for an offset that the stream does not have");
                self.shared.handle(Trigger::OffsetMissing);
            }
            break;
        }
        pending().await
    }

    /// The offset of the first message that the stream has ever had. `None` if somebody else may
    /// have chosen it.
    fn initial_offset(&self) -> Option<u64> {
        let broker = self.broker();
        let facts = self.client.topology.facts(self.shared.queue());
        match facts.initial_offset {
            _ if !broker.takes_initial_offset => Some(broker.first_offset),
            None if facts.is_declared => Some(broker.first_offset),
            stated => stated,
        }
    }

    /// The lowest offset that the stream of this message can have had. A stream that was made
    /// before the broker knew of initial offsets has ignored its own.
    fn lowest_offset(&self, message: Mark) -> u64 {
        self.initial_offset()
            .filter(|initial| *initial <= message.offset)
            .unwrap_or(self.broker().first_offset)
    }

    fn is_origin(&self, message: Mark) -> bool {
        message.offset <= self.lowest_offset(message)
    }

    /// Another offset alone proves nothing, unless it is the first, because each replica applies the
    /// retention at its own time.
    fn contradicts_origin(&mut self, oldest: Mark) -> bool {
        let origin = *self.bookmark.origin.get_or_insert(oldest);
        origin != oldest && (origin.offset == oldest.offset || self.is_origin(oldest))
    }

    /// Records the first message of a consumer, and reports what retention has removed before it.
    fn start_at(&self, first: Mark, oldest: Option<Mark>) {
        let lost = self.bookmark.track.position.lock().start_at(first);
        let lost = match self.bookmark.start {
            _ if self.is_stream() != Fact::Yes => Some(0),
            _ if self.bookmark.anchor.is_some() => Some(lost),
            _ if self.is_origin(first) || oldest.is_some_and(|mark| mark.offset < first.offset) => {
                Some(0)
            }
            Start::At(StreamOffset::Offset(wanted)) => {
                let wanted = wanted.max(self.lowest_offset(first));
                Some(first.offset.saturating_sub(wanted))
            }
            // Nothing says at which offset the first consumer had begun.
            _ if self.bookmark.has_resumed => None,
            _ => Some(0),
        };
        if lost == Some(0) {
            return;
        }
        if self.bookmark.anchor.is_none() && self.initial_offset().is_none() {
            tracing::warn!(
                queue = %OneLine(self.shared.queue()),
                offset = first.offset,
                "the stream starts later than expected: nothing is lost if this offset is its \
                 `x-stream-initial-offset`, which you can state in the topology"
            );
        }
        self.client.report_loss(self.shared.queue(), lost);
    }

    /// Reports the messages that retention removes before the running consumer comes to them. Also
    /// repeats the first probe until it has an answer.
    pub(super) async fn watch(&mut self) -> Infallible {
        while self.may_probe() {
            sleep(PROBE_INTERVAL).await;
            if self.bookmark.origin.is_some() && self.bookmark.track.position.lock().gaps.is_none()
            {
                continue;
            }
            let oldest = self.oldest().await;
            self.bookmark.origin = self.bookmark.origin.or(oldest);
            let is_stream: bool = self.shared.is_stream();
            let gaps = self
                .bookmark
                .track
                .position
                .lock()
                .gaps
                .take_if(|_| is_stream);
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
        let probe = peek::probe(self.client, self.pool, queue, StreamOffset::First);
        let probe: Option<Inlet> = probe.await.ok()?;
        self.set_type(probe.as_ref().map_or(Fact::No, |_| Fact::Yes));
        peek::message_of(self.client, &probe?).await
    }

    fn start_over(&mut self) -> Replaced {
        if self.bookmark.start_over() && self.is_stream() == Fact::Yes {
            let queue = self.shared.queue().clone();
            let event = ClientEvent::StreamReplaced { queue };
            self.client.options.report(event);
        }
        Replaced
    }
}
