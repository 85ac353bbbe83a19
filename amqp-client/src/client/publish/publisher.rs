//! Publishing with automatic retries.

mod batch;
mod options;
mod publish;
mod queue;
mod reply;
mod round;
mod sender;
mod sink;
mod ticket;
mod unroutable;

use std::pin::Pin;
use std::sync::Arc;

use amqp_codec::{ShortStr, TooLong};
use tokio::time::Instant;

pub use self::batch::Batch;
use self::options::Options;
pub use self::publish::POSSIBLE_DUPLICATE;
use self::publish::{AttemptChannel, Publish, why_not_sent};
pub use self::sink::PublishSink;
use self::ticket::Ticket;
pub use self::unroutable::Unroutable;
use super::attempts::Next;
use super::decision::Neighbours;
use super::failure::{
    FailureReason, Invalid, NotSentReason, PublishFailure, Published, publication,
};
use super::outcomes::PublishRecord;
use super::prepare::id_origin;
use super::state::PublishState;
use crate::client::session::lazy::Opened;
use crate::client::session::pool::{Lease, Pool, StreamId};
use crate::error::NotSent;
use crate::message::{IdOrigin, Message, Publication, Unsent};
use crate::names::placeholder_error;
use crate::outcome::Outcome;

/// Publishes messages. Retries after temporary failures, until a queue has the message or the deadline passes.
///
/// Publishers of a client share their channels if they have the same deadline, limits and options for returned
/// messages. Clones are cheap.
///
/// By default, messages are published as mandatory. They are persistent unless they are marked as
/// [transient](Message::transient).
///
/// # Many messages
/// To publish many messages, map a stream of messages to a stream of outcomes. With a limit on the messages in flight,
/// a million messages take no more memory than a thousand:
///
/// ```no_run
/// use amqp_client::{Client, Message};
/// use futures_util::{StreamExt, stream};
///
/// # async fn example(client: Client) {
/// let publisher = client.publisher();
/// let numbers = stream::iter(0..1_000_000);
/// let publishes = numbers.map(|number| publisher.publish("", "numbers", Message::new(number.to_string())));
/// let mut outcomes = publishes.buffer_unordered(1000);
/// while let Some(outcome) = outcomes.next().await {
///     if let Err(failure) = outcome {
///         println!("{failure}");
///     }
/// }
/// # }
/// ```
///
/// Alternatively, send the messages into the [`Sink`](futures_sink::Sink) that [`sink`](Self::sink) returns.
///
/// # Order
/// While nothing fails, the publishes to one exchange go out in the order in which their futures are first polled. A
/// message that is retried arrives after later ones, unless you await each publish before the next, or use an
/// [`ordered`](Self::ordered) publisher. After an unknown outcome a message may arrive twice, and the duplicate may
/// arrive at any later time.
#[derive(Clone)]
pub struct Publisher {
    pub(in crate::client) client: Arc<PublishState>,
    pub(in crate::client) options: Arc<Options>,
}

/// The channel and the result of an attempt that did not go through the queue.
type DirectAttempt = (Opened<Lease>, Result<Outcome, NotSent>);

impl Publisher {
    pub(in crate::client) fn new(client: Arc<PublishState>) -> Self {
        let options: Arc<Options> = Arc::new(Options::new());
        Publisher { client, options }
    }

    /// Publishes a message, and waits until a queue has it.
    ///
    /// If the message has no message id, the publisher generates an id. All attempts use the same id.
    ///
    /// # Errors
    /// Returns a [`PublishFailure`], which contains the message and the reason.
    ///
    /// # Cancel safety
    /// The message may be sent as soon as the future is first polled. Dropping the future discards the outcome and
    /// stops the retries. It also stops an [`ordered`](Self::ordered) publisher.
    pub fn publish<'e, 'k, E, K>(
        &self,
        exchange: E,
        routing_key: K,
        message: Message,
    ) -> impl Future<Output = Result<Published, PublishFailure>> + Send
    where
        E: TryInto<ShortStr<'e>>,
        K: TryInto<ShortStr<'k>>,
        TooLong: From<E::Error> + From<K::Error>,
    {
        let (publication, invalid) = publication(exchange, routing_key, message);
        let origin: IdOrigin = id_origin(&publication.message);
        self.run(publication, invalid, origin)
    }

    /// Publishes an unconfirmed message again, with the same exchange, routing key and id.
    ///
    /// # Errors
    /// Like [`publish`](Self::publish).
    ///
    /// # Cancel safety
    /// Like [`publish`](Self::publish).
    pub fn publish_again(
        &self,
        publication: Publication,
    ) -> impl Future<Output = Result<Published, PublishFailure>> + Send {
        let origin: IdOrigin = id_origin(&publication.message);
        self.run(publication, None, origin)
    }

    /// Returns an empty batch. Its messages are published together, in order.
    pub fn batch(&self) -> Batch {
        Batch::new(self.clone())
    }

    /// Returns a sink that publishes messages, at most `concurrency` at the same time. The sink is also a stream that
    /// yields the outcome of each message.
    pub fn sink(&self, concurrency: usize) -> PublishSink {
        PublishSink::new(self.clone(), concurrency)
    }

    #[inline]
    fn run(
        &self,
        mut publication: Publication,
        invalid: Invalid,
        id_origin: IdOrigin,
    ) -> impl Future<Output = Result<Published, PublishFailure>> + Send {
        let invalid = invalid.or_else(|| placeholder_error(&publication).map(Box::new));
        let id = self
            .options
            .defaults
            .prepare(&self.client, &mut publication);
        let mut unsent = Unsent::new(publication);
        unsent.id_origin = id_origin;
        // `Message` is a large struct, so this code takes care to move it only twice: into the future, then into the
        // channel's list of publishes in flight.
        async move {
            let record = PublishRecord::new(&self.client.recorder, unsent.publication());
            let number: u64 = self.options.queue.next_number();
            // The block keeps its variables out of the future.
            let rest: Pin<Box<_>> = {
                let first: Option<DirectAttempt> =
                    match self.cached_channel(unsent.publication(), &invalid) {
                        // This is the fast path. Nearly every publish is acked at the first attempt.
                        Some(channel) => {
                            let outcome: Result<Outcome, NotSent> = channel.send(&mut unsent).await;
                            if let Ok(Outcome::Acked) = outcome {
                                return record.end(id, Ok(()));
                            }
                            Some((channel, outcome))
                        }
                        None => None,
                    };
                Box::pin(self.finish(unsent, invalid, number, record.began(), first))
            };
            let result: Result<(), PublishFailure> = rest.await;
            record.end(id, result)
        }
    }

    /// Takes a publish to its end if the fast path has not. A sent message comes back with its
    /// outcome, and any other is still in `unsent`.
    fn finish(
        &self,
        mut unsent: Unsent,
        invalid: Invalid,
        number: u64,
        began: Instant,
        first: Option<DirectAttempt>,
    ) -> impl Future<Output = Result<(), PublishFailure>> {
        let sent: Option<Publication> = match &first {
            Some((_, Ok(outcome))) => outcome.clone().into_publication(),
            Some((_, Err(_))) | None => None,
        };
        let publication: Publication = sent.unwrap_or_else(|| unsent.take());
        let mut publish: Box<Publish> =
            Publish::new(self, number, publication, unsent.id_origin, began);
        let original: Arc<Publication> = publish.original.clone();
        let next: Option<Next> = first.and_then(|(lease, result)| match result {
            Ok(outcome) => {
                let channel = AttemptChannel { lease, spare: None };
                let outcome: Result<(), FailureReason> = FailureReason::check(&outcome);
                Some(publish.settle_sent(&channel, outcome, Neighbours::default()))
            }
            Err(reason) => match why_not_sent(&lease, reason) {
                invalid @ FailureReason::Invalid(_) => Some(publish.settle_unsent(invalid)),
                // That was no attempt yet. The message waits for room, or for a new channel.
                _ => None,
            },
        });
        // Thousands of these futures can wait, so they hold no more than this.
        async move {
            let failure = |reason| PublishFailure::new(reason, Arc::unwrap_or_clone(original));
            let ticket: Result<Ticket<'_>, FailureReason> = match next {
                Some(Next::End(result)) => return result.map_err(failure),
                Some(Next::SendAgain) => Ticket::for_retry(self, publish).await,
                None => Ticket::if_valid(self, publish, invalid),
            };
            match ticket {
                Ok(mut ticket) => ticket.result().await.map_err(failure),
                Err(reason) => Err(failure(reason)),
            }
        }
    }

    /// Returns the cached channel for the message's exchange. Returns `None` if the publish cannot
    /// take the fast path: if it is invalid, quarantined, not ready to be sent, or behind others.
    #[inline]
    fn cached_channel(
        &self,
        publication: &Publication,
        invalid: &Invalid,
    ) -> Option<Opened<Lease>> {
        let Options { confirm, route, .. } = &*self.options;
        let sendable = invalid.is_none() && self.client.is_ready(publication);
        // With `wait_for_returns`, the outcome may come after the deadline. The fast path has no timer of its own, so
        // such a publish goes through the queue.
        if !sendable || self.client.is_suspect(publication) || confirm.return_wait.is_some() {
            return None;
        }
        let options: &Options = &self.options;
        if options.own_lane.is_some() || options.queue.holds_back(options, publication) {
            return None;
        }
        let stream: Option<StreamId> = self.client.stream_of(publication);
        let cached = |pool: &Arc<Pool>| pool.cached(&publication.exchange, confirm, stream);
        self.client
            .connections
            .with_publishing_pool(*route, cached)
            .filter(|channel| channel.takes(&publication.routing_key))
    }

    /// Makes an ordered publisher send no message from `number` on.
    fn stop_if_ordered(&self, number: u64) {
        if self.options.policy.keeps_order {
            self.stop(number);
        }
    }

    /// Makes an ordered publisher or a batch send no message from `number` on.
    fn stop(&self, number: u64) {
        let options: &Options = &self.options;
        if let Some(own) = &options.own_lane {
            options
                .queue
                .stop(own, number, NotSentReason::EarlierFailed);
        }
    }
}

/// Leaves out the default headers, whose values can be secrets.
impl std::fmt::Debug for Publisher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Publisher")
            .field("deadline", &self.options.deadline)
            .finish_non_exhaustive()
    }
}
