//! A `Sink` and `Stream` adapter for a publisher.

use std::panic::resume_unwind;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker, ready};

use amqp_codec::content::Property;
use futures_core::Stream;
use futures_sink::Sink;
use slab::Slab;
use tracing::Instrument;

use super::Publisher;
use super::in_flight::InFlight;
use super::lane::Lane;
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
/// publisher also yields the outcomes in that order. The calls of [`on_unroutable`](Publisher::on_unroutable) take
/// turns, so one that blocks holds up the outcomes of the other messages.
#[must_use = "a sink publishes only the messages that are sent into it"]
pub struct PublishSink {
    publisher: Arc<Publisher>,
    concurrency: usize,
    in_flight: InFlight<Outcome>,
    /// The number and the message of each publish in flight, by its index there. If the runtime
    /// drops the publish, the program still gets the message back.
    copies: Slab<(u64, Publication)>,
    /// The outcomes that the program has not read.
    outcomes: Lane<Outcome>,
    /// How many messages the sink has got, and how many outcomes it has yielded.
    started: u64,
    yielded: u64,
    wakers: Arc<Wakers>,
    is_closed: bool,
    /// Sender and reader can be two tasks.
    sender_yielding: Yielding,
    reader_yielding: Yielding,
}

type Outcome = Result<Published, PublishFailure>;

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
        let wakers = Arc::<Wakers>::default();
        PublishSink {
            publisher: Arc::new(self.clone()),
            concurrency: concurrency.max(1),
            in_flight: InFlight::new(&self.client.connections.runtime, wakers.clone().into()),
            copies: Slab::new(),
            outcomes: Lane::new(),
            started: 0,
            yielded: 0,
            wakers,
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

    /// Returns the outcome if the publish has ended at once.
    fn start(&mut self, number: u64, mut publication: Publication) -> Poll<Outcome> {
        let (publisher, client) = (self.publisher.clone(), &self.publisher.client);
        let message = &mut publication.message;
        let origin: IdOrigin = id_origin(message);
        if origin == IdOrigin::New {
            message.set_string(Property::MessageId, client.ids.next().as_bytes());
        }
        if client.connections.check_runtime().is_err() {
            let reason = FailureReason::NotSent(NotSentReason::ClientClosed);
            return Poll::Ready(Err(PublishFailure::new(reason, publication)));
        }

        let copy: Publication = publication.clone();
        let publish = async move { publisher.run(publication, None, origin).await };
        let slot = self.copies.vacant_entry();
        let _entered = client.connections.runtime.enter();
        let polled = (self.in_flight).start(slot.key(), Box::pin(publish.in_current_span()));
        if polled.is_pending() {
            slot.insert((number, copy));
        }
        polled
    }

    /// Moves the results of completed publishes to `outcomes`.
    fn collect(&mut self) {
        while let Poll::Ready(ended) = self.in_flight.next_ended() {
            let Some((index, result)) = ended else {
                for (number, copy) in self.copies.drain() {
                    self.outcomes.insert(number, abandoned(copy));
                }
                return;
            };
            let (number, copy) = self.copies.remove(index);
            match result {
                Ok(outcome) => self.outcomes.insert(number, outcome),
                // The `on_unroutable` callback panicked. Propagates the panic, as `Publisher::publish` does.
                Err(panic) => {
                    self.outcomes.insert(number, abandoned(copy));
                    resume_unwind(panic);
                }
            }
        }
    }

    /// Waits until the number of publishes in flight is below `fewer_than`.
    fn poll_running(&mut self, fewer_than: usize, cx: &Context<'_>) -> Poll<Result<(), !>> {
        // This also frees the copies of the confirmed messages.
        self.collect();
        if self.copies.len() >= fewer_than {
            store_waker(&self.wakers.sender, cx.waker());
            self.collect();
        }
        match self.copies.len() < fewer_than {
            true => Poll::Ready(Ok(())),
            false => Poll::Pending,
        }
    }

    fn next_outcome(&mut self) -> Poll<Option<Outcome>> {
        let is_ordered: bool = self.publisher.options.policy.keeps_order;
        match self.outcomes.first() {
            Some(number) if !is_ordered || number == self.yielded => {
                self.yielded += 1;
                Poll::Ready(self.outcomes.take_first())
            }
            None if self.is_closed && self.copies.is_empty() => Poll::Ready(None),
            Some(_) | None => Poll::Pending,
        }
    }
}

fn abandoned(copy: Publication) -> Outcome {
    Err(PublishFailure::new(FailureReason::abandoned(), copy))
}

impl Sink<Publication> for PublishSink {
    type Error = !;

    fn poll_ready(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), !>> {
        ready!(self.poll_yield(&self.sender_yielding, cx));
        let limit = self.concurrency;
        self.poll_running(limit, cx)
    }

    fn start_send(mut self: Pin<&mut Self>, publication: Publication) -> Result<(), !> {
        let number = self.started;
        let polled = self.start(number, publication);
        self.started += 1;
        if let Poll::Ready(outcome) = polled {
            self.outcomes.insert(number, outcome);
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
        if let Poll::Ready(next) = self.next_outcome() {
            return Poll::Ready(next);
        }
        store_waker(&self.wakers.reader, cx.waker());
        self.collect();
        self.next_outcome()
    }
}

impl std::fmt::Debug for PublishSink {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PublishSink")
            .field("in_flight", &self.copies.len())
            .field(
                "unread",
                &(self.started - self.yielded - self.copies.len() as u64),
            )
            .finish_non_exhaustive()
    }
}
