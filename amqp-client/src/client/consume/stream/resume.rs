//! Finds out whether a queue is a stream, and where each consumer of a stream starts.
//!
//! No method tells the type of a queue, and anybody can put the header `x-stream-offset` on a message. But RabbitMQ
//! refuses the consumer argument `x-stream-offset` on other queues.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use amqp_codec::{MethodId, ReplyCode, ShortStr};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::position::{Cursor, Mark, Position};
use crate::api::{Consume, Consumer};
use crate::client::broker_errors::Verdict;
use crate::client::consume::source::Source;
use crate::client::consume::state::ConsumeState;
use crate::client::event::ClientEvent;
use crate::client::session::pool::Pool;
use crate::declare::StreamOffset;
use crate::error::{Error, ErrorKind};
use crate::proto::STREAM_OFFSET;

/// A stream that does not deliver a known message in this time no longer has it. The broker reports no error.
const SILENCE: Duration = Duration::from_secs(3);

/// The broker refuses consumers while it deletes a stream. If it still does so this long after a cancel, and the stream
/// exists, the cancel had another reason.
const NOT_DELETING: Duration = Duration::from_secs(30);

/// The time between two checks of gaps. A check costs a consumer, and a filtered stream is full of gaps.
const GAP_CHECKS: Duration = Duration::from_secs(1);

/// Starts the successive consumers of a subscription, each where the last one stopped.
pub(in crate::client::consume) struct Bookmark {
    consume: Consume,
    /// `None` while the type of the queue is unknown.
    is_stream: Option<bool>,
    position: Arc<Mutex<Position>>,
    cursor: Arc<Cursor>,
    /// The message at which the current consumer was asked to start.
    anchor: Option<Mark>,
    /// Where to start while no message is known. `None` is where the application said.
    start: Option<StreamOffset>,
    /// When the broker has cancelled a consumer, until the reason is known. It does that when it deletes a stream. For
    /// its other reasons, a removed replica or a lost right, it keeps refusing new consumers.
    cancelled_at: Option<Instant>,
}

/// The stream is not the one that the last consumer has read.
pub(in crate::client::consume) struct Replaced;

impl Bookmark {
    /// `declared` is what the topology says about the type of the queue. `since` is when the subscription began.
    pub(in crate::client::consume) fn new(
        consume: Consume,
        declared: Option<bool>,
        pool: &Pool,
        since: SystemTime,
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
        let starts_at_end = offset.is_none_or(|it| matches!(it.as_str(), Some("next" | "last")));
        Bookmark {
            consume,
            is_stream,
            position: Arc::default(),
            cursor: Arc::default(),
            anchor: None,
            start: starts_at_end.then_some(StreamOffset::Timestamp(since)),
            cancelled_at: None,
        }
    }

    pub(in crate::client::consume) fn cancelled(&mut self) {
        self.cancelled_at = Some(Instant::now());
    }

    pub(in crate::client::consume) fn is_stream(&self) -> Option<bool> {
        self.is_stream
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
            return open(shared, pool, &self.consume, None).await;
        }
        self.anchor = self.position.lock().anchor();
        let offset = match self.anchor {
            _ if self.cancelled_at.is_some() => Some(StreamOffset::First),
            Some(anchor) => Some(StreamOffset::Offset(anchor.offset)),
            None => self.start,
        };
        // A stream refuses a consumer without a limit.
        let limit = if prefetch == 0 { u16::MAX } else { prefetch };
        let opened = open(shared, pool, &self.consume.clone().prefetch(limit), offset).await;
        match &opened {
            Ok(_) => {
                self.is_stream = Some(true);
                if self.cancelled_at.is_some() {
                    self.start_over(shared);
                }
            }
            Err(error) if is_no_stream(error) => {
                let source = open(shared, pool, &self.consume, None).await?;
                self.is_stream = Some(false);
                return Ok(source);
            }
            Err(error) if Verdict::of(error) == Verdict::Gone => self.start_over(shared),
            Err(error) if is_refused(error, ReplyCode::ACCESS_REFUSED, "") => {
                self.cancelled_at = None
            }
            Err(_) => _ = self.cancelled_at.take_if(|at| at.elapsed() > NOT_DELETING),
        }
        opened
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
        let is_silent = self.anchor.is_some() && self.stays_silent(consumer).await;
        if !is_silent && consumer.wait_for_unread(1).await.is_err() {
            return Ok(());
        }
        let peeked = consumer.peek(Mark::of);
        let first = peeked.flatten();
        if is_silent
            || first
                .zip(self.anchor)
                .is_some_and(|(it, anchor)| it.contradicts(anchor))
        {
            self.start_over(shared);
            return Err(Replaced);
        }
        if self.is_stream.is_none() && peeked.is_some() {
            let queue = &self.consume.method.queue;
            self.is_stream =
                Some(first.is_some() && takes_offset(shared, pool, queue).await.unwrap_or(true));
        }
        if let (Some(true), Some(first)) = (self.is_stream, first) {
            let lost = self.position.lock().start_at(first);
            if lost > 0 {
                shared.report_loss(&self.consume.method.queue, Some(lost));
            }
            (source.position).get_or_init(|| (self.position.clone(), self.cursor.clone()));
        }
        Ok(())
    }

    async fn stays_silent(&self, consumer: &Consumer) -> bool {
        while timeout(SILENCE, consumer.wait_for_unread(1)).await.is_err() {
            // The reply rules out a slow network.
            if consumer.round_trip(self.consume.prefetch).await.is_ok() {
                return consumer.unread().count == 0 && consumer.is_active();
            }
        }
        false
    }

    /// Reports the messages that retention removes before the running consumer comes to them.
    pub(in crate::client::consume) async fn watch_gaps(
        &self,
        shared: &ConsumeState,
        pool: &Pool,
    ) -> Infallible {
        while self.is_stream == Some(true) {
            sleep(GAP_CHECKS).await;
            let Some(gaps) = self.position.lock().take_gaps() else {
                continue;
            };
            let oldest = self.oldest(shared, pool).await;
            if oldest.is_none_or(|oldest| oldest.offset >= gaps.first_end) {
                shared.report_loss(&self.consume.method.queue, Some(gaps.offsets));
            }
        }
        std::future::pending().await
    }

    async fn oldest(&self, shared: &ConsumeState, pool: &Pool) -> Option<Mark> {
        let queue = &self.consume.method.queue;
        let probe = probe(shared, pool, queue, StreamOffset::First).await.ok()?;
        let consumer = probe.consumer.as_ref()?;
        timeout(SILENCE, consumer.wait_for_unread(1))
            .await
            .ok()?
            .ok()?;
        consumer.peek(Mark::of)?
    }

    fn start_over(&mut self, shared: &ConsumeState) {
        // Deliveries from the old stream keep the old position.
        self.position = Arc::default();
        self.rewind();
        self.cancelled_at = None;
        self.start = Some(StreamOffset::First);
        if self.anchor.take().is_some() {
            let queue = self.consume.method.queue.clone();
            shared.options.report(ClientEvent::StreamReplaced { queue });
        }
    }
}

/// Starts a consumer on a new channel. `offset` replaces that of `consume`.
pub(in crate::client::consume) async fn open(
    shared: &ConsumeState,
    pool: &Pool,
    consume: &Consume,
    offset: Option<StreamOffset>,
) -> Result<Arc<Source>, Error> {
    let mut sent = match offset {
        Some(offset) => consume.clone().stream_offset(offset),
        None => consume.clone(),
    };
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
    match probe(shared, pool, queue, StreamOffset::Next).await {
        Ok(_) => Ok(true),
        Err(error) if is_no_stream(&error) => Ok(false),
        Err(error) => Err(error),
    }
}

async fn probe(
    shared: &ConsumeState,
    pool: &Pool,
    queue: &ShortStr<'static>,
    offset: StreamOffset,
) -> Result<Arc<Source>, Error> {
    open(shared, pool, &Consume::new(queue).prefetch(1), Some(offset)).await
}

fn is_no_stream(error: &Error) -> bool {
    is_refused(
        error,
        ReplyCode::PRECONDITION_FAILED,
        "invalid arg 'x-stream-offset'",
    )
}

fn is_refused(error: &Error, code: ReplyCode, text: &str) -> bool {
    (error.closed()).is_some_and(|it| it.code == code && it.text.to_string_lossy().contains(text))
}
