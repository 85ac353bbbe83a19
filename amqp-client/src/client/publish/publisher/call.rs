//! One call of `publish`: the fast path, and the way into the queue if that is not enough.

use std::future::ready;

use amqp_codec::{ShortStr, TooLong};
use tokio::time::Instant;

use super::Publisher;
use super::message_state::MessageState;
use super::options::Options;
use super::publish::{AttemptChannel, Ending, Publish, why_not_sent};
use super::ticket::Ticket;
use crate::boxed::Boxed;
use crate::client::publish::attempts::Next;
use crate::client::publish::decision::Neighbours;
use crate::client::publish::failure::{
    FailureReason, Invalid, PublishFailure, Published, publication,
};
use crate::client::publish::outcomes::PublishRecord;
use crate::client::publish::prepare::id_origin;
use crate::client::session::lazy::Opened;
use crate::client::session::pool::Lease;
use crate::error::NotSent;
use crate::message::{IdOrigin, Message, Publication, Unsent};
use crate::names::placeholder_error;
use crate::outcome::Outcome;

/// The channel and the result of an attempt that did not go through the queue.
type DirectAttempt = (Opened<Lease>, Result<Outcome, NotSent>);

/// What is left to do for a publish that the fast path has not ended.
enum Rest<'p> {
    /// The publish waits in the queue for its first attempt.
    Queued(Ticket<'p>),
    /// The publish has failed, or needs another attempt.
    Other(Boxed<'p, Ending>),
}

impl<'p> Rest<'p> {
    fn into_ending(self) -> Boxed<'p, Ending> {
        match self {
            Rest::Queued(mut ticket) => Box::pin(async move { ticket.result().await }),
            Rest::Other(ending) => ending,
        }
    }
}

impl Publisher {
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

    #[inline]
    pub(super) fn run(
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
            let mut record = PublishRecord::new(&self.client.recorder, unsent.publication());
            let number: u64 = self.queue.next_number();
            let ending = 'attempts: {
                // The block keeps its variables out of the future.
                let mut rest = {
                    let first = match self.cached_channel(unsent.publication(), &invalid) {
                        // This is the fast path. Nearly every publish is acked at the first attempt.
                        Some(channel) => {
                            let outcome = channel.send(&mut unsent).await;
                            if let Ok(Outcome::Acked) = outcome {
                                break 'attempts Ok(());
                            }
                            Some((channel, outcome))
                        }
                        None => None,
                    };
                    self.finish(&mut unsent, invalid, number, record.began(), first)
                };
                if let Rest::Queued(ticket) = &mut rest
                    && ticket.is_acked().await
                {
                    break 'attempts Ok(());
                }
                let ending = rest.into_ending().await;
                if self.options.leaves_refusals_to_caller
                    && matches!(&ending, Err(failure) if failure.reason.is_nack_or_return())
                {
                    record.withdraw();
                }
                ending
            };
            let latency = record.began().elapsed();
            record.end(latency, id, ending)
        }
    }

    /// Takes over a publish that the fast path has not ended. A sent message comes back with its
    /// outcome, and any other is still in `unsent`.
    fn finish(
        &self,
        unsent: &mut Unsent,
        invalid: Invalid,
        number: u64,
        began: Instant,
        first: Option<DirectAttempt>,
    ) -> Rest<'_> {
        let sent: Option<Publication> = match &first {
            Some((_, Ok(outcome))) => outcome.clone().into_publication(),
            Some((_, Err(_))) | None => None,
        };
        let publication: Publication = sent.unwrap_or_else(|| unsent.take());
        let mut publish: Box<Publish> = Publish::new(
            &self.client,
            &self.options,
            number,
            MessageState::Owned(publication),
            unsent.id_origin,
            began,
        );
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
        match next {
            Some(Next::End(result)) => Rest::Other(Box::pin(ready(publish.end(result)))),
            Some(Next::SendAgain) => Rest::Other(Box::pin(async move {
                Ticket::for_retry(self, publish).await?.result().await
            })),
            None => match Ticket::if_valid(self, publish, invalid) {
                Ok(ticket) => Rest::Queued(ticket),
                Err(failure) => Rest::Other(Box::pin(ready(Err(failure)))),
            },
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
        let options: &Options = &self.options;
        if invalid.is_some()
            || !options.has_fast_path
            || self.queue.holds_back(options, publication)
        {
            return None;
        }
        options.ready_channel(&self.client, publication)
    }
}
