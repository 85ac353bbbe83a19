//! Finds out whether a queue is a stream, and where each consumer of a stream starts.
//!
//! No method tells the type of a queue, and anybody can put the header `x-stream-offset` on a message. But RabbitMQ
//! refuses the consumer argument `x-stream-offset` on other queues. No method identifies a stream either, so the
//! client compares messages at offsets that it knows.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use amqp_codec::{MethodId, ShortStr};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::position::{Cursor, Mark, Position, Start};
use crate::api::{Consume, Consumer};
use crate::client::broker_errors::Verdict;
use crate::client::consume::life::Phase;
use crate::client::consume::source::Source;
use crate::client::consume::state::ConsumeState;
use crate::client::event::ClientEvent;
use crate::client::session::pool::Pool;
use crate::declare::StreamOffset;
use crate::error::{Error, ErrorKind, OneLine};
use crate::proto::STREAM_OFFSET;

/// The time between two probes. It only limits their cost: each takes a channel, and a filtered stream is full of gaps.
const PROBES: Duration = Duration::from_secs(1);

/// Starts the successive consumers of a subscription, each where the last one stopped.
pub(in crate::client::consume) struct Bookmark {
    consume: Consume,
    /// `None` while the type of the queue is unknown.
    is_stream: Option<bool>,
    position: Arc<Mutex<Position>>,
    cursor: Arc<Cursor>,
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
    /// `declared` is what the topology says about the type of the queue. `since` is when the subscription began.
    pub(in crate::client::consume) fn new(
        consume: Consume,
        declared: Option<bool>,
        pool: &Pool,
        since: (Instant, SystemTime),
    ) -> Self {
        let offset = consume.method.arguments.get(STREAM_OFFSET);
        let may_be_stream = pool.connection.server().is_rabbitmq()
            && !consume.method.no_ack
            && consume.prefetch > 0;
        let is_stream = match offset {
            Some(_) => Some(true),
            None if may_be_stream => declared,
            None => Some(false),
        };
        Bookmark {
            start: Start::of(offset).unwrap_or(Start::At(StreamOffset::First)),
            since,
            consume,
            is_stream,
            position: Arc::default(),
            cursor: Arc::default(),
            anchor: None,
            origin: None,
            has_resumed: false,
        }
    }

    pub(in crate::client::consume) fn is_stream(&self) -> Option<bool> {
        self.is_stream
    }

    /// Tells a consumer the type of its queue, if that is known by now.
    pub(in crate::client::consume) fn label(&self, source: &Source) {
        if let Some(is_stream) = self.is_stream {
            source.is_stream.get_or_init(|| is_stream);
        }
    }

    /// Asks the broker whether the queue is a stream, without waiting for a delivery.
    pub(in crate::client::consume) async fn find_type(
        &mut self,
        shared: &ConsumeState,
        pool: &Pool,
    ) -> Result<(), Error> {
        self.is_stream = Some(takes_offset(shared, pool, &self.consume.method.queue).await?);
        Ok(())
    }

    /// Makes the next consumer hand out the unsettled messages again.
    pub(in crate::client::consume) fn rewind(&mut self) {
        self.cursor = Arc::default();
    }

    /// Starts the next consumer.
    pub(in crate::client::consume) async fn resume(
        &mut self,
        shared: &ConsumeState,
        pool: &Pool,
        prefetch: u16,
    ) -> Result<Arc<Source>, Error> {
        self.consume.prefetch = prefetch;
        if self.is_stream == Some(false) {
            return open(shared, pool, &self.consume).await;
        }
        self.anchor = self.position.lock().anchor();
        self.has_resumed = true;
        // A stream refuses a consumer without a limit.
        let limit = if prefetch == 0 { u16::MAX } else { prefetch };
        let consume = self.consume.clone().prefetch(limit);
        let opened = match self.offset() {
            Start::At(offset) => open(shared, pool, &consume.stream_offset(offset)).await,
            Start::Before(age) => self.open_before(shared, pool, &consume, age).await,
        };
        match &opened {
            Ok(_) => self.is_stream = Some(true),
            Err(error) if is_no_stream(error) => {
                let source = open(shared, pool, &self.consume).await?;
                self.is_stream = Some(false);
                return Ok(source);
            }
            Err(error) if Verdict::of(error) == Verdict::Gone => _ = self.start_over(shared),
            Err(_) => {}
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
        pool: &Pool,
        consume: &Consume,
        age: Duration,
    ) -> Result<Arc<Source>, Error> {
        // Other brokers may know no intervals.
        if !pool.connection.server().is_rabbitmq() && age.is_zero() {
            let time = StreamOffset::Timestamp(self.since.1);
            return open(shared, pool, &consume.clone().stream_offset(time)).await;
        }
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
            let source = open(shared, pool, &consume).await?;
            if asked.elapsed() <= transit {
                return Ok(source);
            }
            transit = 2 * asked.elapsed();
        }
    }

    /// Unless the queue is known to be no stream, waits for the first delivery of a consumer and checks it.
    pub(in crate::client::consume) async fn check(
        &mut self,
        shared: &ConsumeState,
        pool: &Pool,
        source: &Source,
        consumer: &Consumer,
    ) -> Result<(), Replaced> {
        if self.is_stream == Some(false) {
            return Ok(());
        }
        tokio::select! {
            biased;
            _ = consumer.wait_for_unread(1) => {}
            replaced = self.explain_silence(shared, pool, source) => return Err(replaced),
        }
        let first = match consumer.peek(Mark::of) {
            Some(Some(first)) => first,
            // A stream puts an offset on each message.
            Some(None) => {
                self.is_stream = Some(false);
                return Ok(());
            }
            None => return Ok(()),
        };
        let oldest = match self.anchor {
            Some(anchor) if first == anchor => None,
            Some(anchor) if first.offset == anchor.offset => return Err(self.start_over(shared)),
            _ if first.offset == 0 && self.is_stream == Some(true) => Some(first),
            _ => self.oldest(shared, pool).await,
        };
        if oldest.is_some_and(|oldest| self.contradicts_origin(oldest)) {
            return Err(self.start_over(shared));
        }
        self.label(source);
        self.start_at(shared, first, oldest);
        (source.position).get_or_init(|| (self.position.clone(), self.cursor.clone()));
        Ok(())
    }

    /// Returns only if the stream is another one. A consumer at an offset beyond the end gets no error, and the stream
    /// may be a new one, or a replica that lags.
    async fn explain_silence(
        &mut self,
        shared: &ConsumeState,
        pool: &Pool,
        source: &Source,
    ) -> Replaced {
        while let Start::At(StreamOffset::Offset(offset)) = self.offset() {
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
                source.advance(Phase::Waiting);
            }
            break;
        }
        pending().await
    }

    /// Only offset 0 is compared, because each replica applies the retention at its own time.
    fn contradicts_origin(&mut self, oldest: Mark) -> bool {
        *self.origin.get_or_insert(oldest) != oldest && oldest.offset == 0
    }

    /// Records the first message of a consumer, and reports what retention has removed before it.
    fn start_at(&self, shared: &ConsumeState, first: Mark, oldest: Option<Mark>) {
        let lost = self.position.lock().start_at(first);
        let lost = match self.start {
            _ if self.is_stream != Some(true) => Some(0),
            _ if self.anchor.is_some() => Some(lost),
            _ if first.offset == 0 || oldest.is_some_and(|it| it.offset < first.offset) => Some(0),
            Start::At(StreamOffset::Offset(wanted)) => Some(first.offset.saturating_sub(wanted)),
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
        pool: &Pool,
        source: &Source,
    ) -> Infallible {
        while self.is_stream != Some(false) {
            sleep(PROBES).await;
            if self.origin.is_some() && self.position.lock().gaps.is_none() {
                continue;
            }
            let oldest = self.oldest(shared, pool).await;
            self.origin = self.origin.or(oldest);
            self.label(source);
            let gaps = (self.position.lock().gaps).take_if(|_| source.is_stream());
            if let Some(gaps) = gaps.filter(|it| oldest.is_none_or(|o| o.offset >= it.first_end)) {
                shared.report_loss(&self.consume.method.queue, Some(gaps.offsets));
            }
        }
        pending().await
    }

    /// Asks for the oldest message. The reply also tells the type of the queue.
    async fn oldest(&mut self, shared: &ConsumeState, pool: &Pool) -> Option<Mark> {
        let queue = &self.consume.method.queue;
        let probe = probe(shared, pool, queue, StreamOffset::First).await.ok()?;
        self.is_stream = Some(probe.is_some());
        let consumer = probe.as_ref()?.consumer.as_ref()?;
        let _ = timeout(shared.options.call_deadline(), consumer.wait_for_unread(1)).await;
        consumer.peek(Mark::of)?
    }

    fn start_over(&mut self, shared: &ConsumeState) -> Replaced {
        // Deliveries from the old stream keep the old position.
        self.position = Arc::default();
        self.rewind();
        self.start = Start::At(StreamOffset::First);
        let known = self.anchor.take().or(self.origin.take());
        if known.is_some() && self.is_stream == Some(true) {
            let queue = self.consume.method.queue.clone();
            shared.options.report(ClientEvent::StreamReplaced { queue });
        }
        Replaced
    }
}

/// Starts a consumer on a new channel.
pub(in crate::client::consume) async fn open(
    shared: &ConsumeState,
    pool: &Pool,
    consume: &Consume,
) -> Result<Arc<Source>, Error> {
    let mut sent = consume.clone();
    let name = shared.topology.name(&consume.method.queue)?;
    sent.method.queue = name.clone();
    let channel = pool.channel().await?;
    let reading = (MethodId::BASIC_CONSUME, consume.method.queue.clone());
    let mut unanswered = Unanswered(
        consume
            .method
            .no_ack
            .then_some((shared, &consume.method.queue)),
    );
    let consumer = shared
        .connections
        .quarantine
        .watch(reading, name, &pool.connection, channel.consume(sent))
        .await;
    if !consumer
        .as_ref()
        .is_err_and(|error| error.kind() == ErrorKind::Timeout)
    {
        unanswered.0 = None;
    }
    drop(unanswered);
    Ok(Source::new(consume.clone(), channel, Some(consumer?)))
}

/// Reports a loss if the client gives up on basic.consume with `no_ack`. The broker may have begun to deliver.
struct Unanswered<'a>(Option<(&'a ConsumeState, &'a ShortStr<'static>)>);

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        if let Some((shared, queue)) = self.0 {
            shared.report_loss(queue, None);
        }
    }
}

/// Asks whether a queue is a stream. RabbitMQ logs a channel error if it is none.
pub(in crate::client) async fn takes_offset(
    shared: &ConsumeState,
    pool: &Pool,
    queue: &ShortStr<'static>,
) -> Result<bool, Error> {
    Ok((probe(shared, pool, queue, StreamOffset::Next).await?).is_some())
}

/// Starts a consumer for one message. Returns `None` if the queue is no stream.
async fn probe(
    shared: &ConsumeState,
    pool: &Pool,
    queue: &ShortStr<'static>,
    offset: StreamOffset,
) -> Result<Option<Arc<Source>>, Error> {
    let consume = Consume::new(queue).prefetch(1).stream_offset(offset);
    match open(shared, pool, &consume).await {
        Err(error) if is_no_stream(&error) => Ok(None),
        opened => opened.map(Some),
    }
}

/// Reads only the start of the text, because the name of the queue follows.
fn is_no_stream(error: &Error) -> bool {
    const START: &str = "PRECONDITION_FAILED - invalid arg 'x-stream-offset'";
    (error.closed()).is_some_and(|it| it.text.to_string_lossy().starts_with(START))
}
