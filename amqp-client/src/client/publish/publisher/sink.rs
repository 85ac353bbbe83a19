//! A `Sink` and `Stream` adapter for a publisher.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker, ready};

use amqp_codec::content::Property;
use futures_core::Stream;
use futures_sink::Sink;
use tokio::task::JoinSet;
use tracing::Instrument;

use super::Publisher;
use crate::client::publish::failure::{FailureReason, NotSentReason, PublishFailure, Published};
use crate::client::publish::prepare::id_origin;
use crate::driver::{Patience, Yielding};
use crate::message::{IdOrigin, Publication};
use crate::mutex::Mutex;

/// A sink that publishes messages, and a stream of their outcomes. Made by [`Publisher::sink`].
///
/// Sending waits while the sink has as many messages in flight as [`Publisher::sink`] allows. Flushing and closing wait
/// until all messages have an outcome. These operations never fail. The sink buffers the outcomes, so no operation
/// waits for the program to read them. A successful flush does not mean that the messages have reached a queue, so
/// check the outcome of each message.
///
/// ```no_run
/// use amqp_client::{Client, Message, Publication};
/// use futures_util::{SinkExt, StreamExt};
///
/// # async fn example(client: Client) -> Result<(), Box<dyn std::error::Error>> {
/// let mut sink = client.publisher().sink(100);
/// for number in 0..1000 {
///     sink.feed(Publication::new("", "numbers", Message::new(number.to_string()))?).await?;
/// }
/// sink.close().await?;
/// while let Some(outcome) = sink.next().await {
///     if let Err(failure) = outcome {
///         println!("{failure}");
///     }
/// }
/// # Ok(())
/// # }
/// ```
///
/// Each unread failure keeps its message in memory. For an endless stream of messages, use `StreamExt::split` and read
/// the outcomes while you send. If publishing should pause while outcomes are unread, use `buffer_unordered` instead of
/// a sink, as shown in the documentation of [`Publisher`].
///
/// The messages keep their [order](Publisher#order) as calls of `publish` do. The sink of an [ordered](Publisher::ordered)
/// publisher also yields the outcomes in that order.
#[must_use = "a sink publishes only the messages that are sent into it"]
pub struct PublishSink {
    publisher: Publisher,
    concurrency: usize,
    running: JoinSet<(u64, Result<Published, PublishFailure>)>,
    /// The message of each task, by its number. If the runtime drops the task, the program still gets it back.
    copies: BTreeMap<u64, Publication>,
    /// The outcomes that the program has not read.
    outcomes: BTreeMap<u64, Result<Published, PublishFailure>>,
    next_number: u64,
    wakers: Arc<Wakers>,
    is_closed: bool,
    /// Sender and reader can be two tasks.
    sender_yielding: Yielding,
    reader_yielding: Yielding,
}

/// The wakers to notify when a publish completes. The sender is the task that polls the `Sink`, and the reader is the
/// task that polls the `Stream`.
#[derive(Default)]
struct Wakers {
    sender: Mutex<Option<Waker>>,
    reader: Mutex<Option<Waker>>,
}

impl Wake for Wakers {
    fn wake(self: Arc<Self>) {
        for stored_waker in [&self.sender, &self.reader] {
            let waker = stored_waker.lock().take();
            if let Some(waker) = waker {
                waker.wake();
            }
        }
    }
}

/// Stores the waker. Cloning or dropping a waker can run user code, so both happen outside the lock.
fn store_waker(stored_waker: &Mutex<Option<Waker>>, waker: &Waker) {
    let waker = waker.clone();
    let old_waker = stored_waker.lock().replace(waker);
    drop(old_waker);
}

impl Publisher {
    /// Returns a sink that publishes messages, at most `concurrency` at the same time. The sink is
    /// also a stream that yields the outcome of each message.
    pub fn sink(&self, concurrency: usize) -> PublishSink {
        PublishSink {
            publisher: self.clone(),
            concurrency: concurrency.max(1),
            running: JoinSet::new(),
            copies: BTreeMap::new(),
            outcomes: BTreeMap::new(),
            next_number: 0,
            wakers: Arc::default(),
            is_closed: false,
            sender_yielding: Yielding::default(),
            reader_yielding: Yielding::default(),
        }
    }
}

impl PublishSink {
    fn poll_yield(&self, yielding: &Yielding, cx: &Context<'_>) -> Poll<()> {
        let session = || self.publisher.client.connections.open_session();
        yielding.poll(cx, Patience::Reading, || {
            Some(session()?.main.connection.shared())
        })
    }

    fn start(&mut self, mut publication: Publication) {
        let (publisher, client) = (self.publisher.clone(), &self.publisher.client);
        let message = &mut publication.message;
        let origin: IdOrigin = id_origin(message);
        if origin == IdOrigin::New {
            message.set_string(Property::MessageId, client.ids.next().as_bytes());
        }
        let number: u64 = self.next_number;
        self.next_number += 1;
        if client.connections.check_runtime().is_err() {
            let reason = FailureReason::NotSent(NotSentReason::ClientClosed);
            self.outcomes
                .insert(number, Err(PublishFailure::new(reason, publication)));
            return;
        }
        let copy: Publication = publication.clone();
        let publish = async move { (number, publisher.run(publication, None, origin).await) };
        let mut publish = Box::pin(publish.in_current_span());
        // Tasks start in any order, so the first poll happens here.
        let _entered = client.connections.runtime.enter();
        match (publish.as_mut()).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready((_, outcome)) => drop(self.outcomes.insert(number, outcome)),
            Poll::Pending => {
                self.copies.insert(number, copy);
                self.running.spawn(publish);
            }
        }
    }

    /// Moves the results of completed publishes to `outcomes`. Also registers a waker, so that the sender and the
    /// reader are woken when the next publish completes.
    fn collect(&mut self) {
        let waker = Waker::from(self.wakers.clone());
        let mut cx = Context::from_waker(&waker);
        while let Poll::Ready(Some(ended)) = self.running.poll_join_next(&mut cx) {
            match ended {
                Ok((number, outcome)) => {
                    self.copies.remove(&number);
                    self.outcomes.insert(number, outcome);
                }
                // The `on_unroutable` callback panicked. Propagates the panic, as `Publisher::publish` does.
                Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                // The runtime of the client has ended.
                Err(_) => {}
            }
        }
        while self.running.is_empty()
            && let Some((number, copy)) = self.copies.pop_first()
        {
            self.outcomes.insert(
                number,
                Err(PublishFailure::new(FailureReason::abandoned(), copy)),
            );
        }
    }

    /// Waits until the number of running publishes is below `fewer_than`.
    fn poll_running(&mut self, fewer_than: usize, cx: &Context<'_>) -> Poll<Result<(), !>> {
        store_waker(&self.wakers.sender, cx.waker());
        self.collect();
        match self.running.len() < fewer_than {
            true => Poll::Ready(Ok(())),
            false => Poll::Pending,
        }
    }
}

impl Sink<Publication> for PublishSink {
    type Error = !;

    fn poll_ready(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), !>> {
        ready!(self.poll_yield(&self.sender_yielding, cx));
        let limit = self.concurrency;
        self.poll_running(limit, cx)
    }

    fn start_send(mut self: Pin<&mut Self>, publication: Publication) -> Result<(), !> {
        let unread = self.outcomes.len();
        self.start(publication);
        // If the reader last polled while the `JoinSet` was empty, no waker may be registered. `collect` registers the
        // waker, so that the reader is woken when the new publish completes.
        self.collect();
        // The publish may have ended on another thread before `collect` registered the waker. In that case nothing has
        // woken the reader yet.
        if self.outcomes.len() > unread {
            self.wakers.wake_by_ref();
        }
        Ok(())
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), !>> {
        self.poll_running(1, cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), !>> {
        if !std::mem::replace(&mut self.is_closed, true) {
            self.wakers.clone().wake();
        }
        self.poll_running(1, cx)
    }
}

impl Stream for PublishSink {
    type Item = Result<Published, PublishFailure>;

    /// Returns the next outcome, or `None` once the sink is closed and all outcomes have been read.
    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        ready!(self.poll_yield(&self.reader_yielding, cx));
        store_waker(&self.wakers.reader, cx.waker());
        self.collect();
        let is_ordered: bool = self.publisher.options.policy.keeps_order;
        let running: Option<u64> = self.copies.keys().next().copied().filter(|_| is_ordered);
        let has_ended: bool = self.is_closed && self.running.is_empty();
        let next = self.outcomes.first_entry();
        match next.filter(|it| running.is_none_or(|running| *it.key() < running)) {
            Some(outcome) => Poll::Ready(Some(outcome.remove())),
            None if has_ended => Poll::Ready(None),
            None => Poll::Pending,
        }
    }
}

impl std::fmt::Debug for PublishSink {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PublishSink")
            .field("in_flight", &self.running.len())
            .field("unread", &self.outcomes.len())
            .finish_non_exhaustive()
    }
}
