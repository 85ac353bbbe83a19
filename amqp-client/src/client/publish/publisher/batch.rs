use std::sync::Arc;

use amqp_codec::{ShortStr, TooLong};
use tokio::time::{Instant, timeout_at};

use super::Publisher;
use super::call::Call;
use super::sequence::Sequence;
use crate::client::publish::failure::{
    FailureReason, Invalid, PublishFailure, Published, publication,
};
use crate::client::publish::outcomes::PublishRecord;
use crate::client::session::connections::Route;
use crate::message::{Message, Publication};
use crate::outcome::{Outcome, UnknownReason};

/// A list of messages, which [`finish`](Self::finish) publishes in order. Returned by [`Publisher::batch`].
///
/// A batch is not atomic, so some of its messages may be confirmed while others fail. The batch of an
/// [ordered](Publisher::ordered) publisher retries and stops as the calls of that publisher do. Any other batch tries
/// each message once, and does not call the handler of [`Publisher::on_unroutable`].
///
/// ```no_run
/// # async fn example(client: amqp_client::Client) {
/// use amqp_client::Message;
///
/// let mut batch = client.publisher().batch();
/// batch.add("", "lines", Message::new("one"));
/// batch.add("", "lines", Message::new("two"));
/// for failure in batch.finish().await.into_iter().filter_map(Result::err) {
///     println!("{failure}");
/// }
/// # }
/// ```
#[must_use = "nothing is published before `finish`"]
pub struct Batch {
    publisher: Publisher,
    messages: Vec<(Publication, Invalid)>,
}

impl Batch {
    pub(super) fn new(publisher: Publisher) -> Self {
        Batch {
            publisher,
            messages: Vec::new(),
        }
    }

    /// Adds a message to the batch. If the message is invalid, [`finish`](Self::finish) reports the error.
    pub fn add<'e, 'k, E, K>(&mut self, exchange: E, routing_key: K, message: Message)
    where
        E: TryInto<ShortStr<'e>>,
        K: TryInto<ShortStr<'k>>,
        TooLong: From<E::Error> + From<K::Error>,
    {
        self.messages
            .push(publication(exchange, routing_key, message));
    }

    /// Publishes the messages in order on one channel, and returns their results in the same order. The
    /// publisher's [deadline](Publisher::deadline) applies to the batch as a whole.
    ///
    /// # Cancel safety
    /// Messages may be sent as soon as the future is first polled. Dropping the future discards the outcomes of the
    /// sent messages, and the remaining messages are not published.
    #[must_use = "check the results to see which messages were confirmed"]
    pub async fn finish(self) -> Vec<Result<Published, PublishFailure>> {
        let Batch {
            publisher,
            messages,
        } = self;
        if let Some(sequence) = &publisher.options.sequence {
            return publish_in_sequence(&publisher, sequence, messages).await;
        }
        let until = Instant::now() + publisher.options.deadline;
        let is_apart = messages.iter().any(|it| publisher.client.is_suspect(&it.0));
        let route = if is_apart {
            Route::SpareConnection
        } else {
            publisher.options.route
        };
        let channel = match publisher.pool(route, until).await {
            Ok(pool) => publisher.channel(&pool, None, until).await,
            Err(reason) => Err(reason),
        };
        if let (Ok(channel), true) = (&channel, is_apart) {
            // The spare connection closes when it has no channel left.
            channel.discard(&ShortStr::EMPTY);
        }
        let mut sent = Vec::with_capacity(messages.len());
        for (mut publication, invalid) in messages {
            let id = (publisher.options.defaults).prepare(&publisher.client, &mut publication);
            let record = PublishRecord::new(&publisher.client.recorder, &publication);
            let confirm = match (invalid, &channel) {
                (Some(error), _) => Err(FailureReason::Invalid(*error)),
                (None, Err(reason)) => Err(FailureReason::NotSent(reason.clone())),
                (None, Ok(channel)) => {
                    publisher
                        .send(channel, publication.clone(), false, until)
                        .await
                }
            };
            sent.push((id, record, publication, confirm));
        }
        let mut results = Vec::with_capacity(sent.len());
        for (id, record, publication, confirm) in sent {
            let outcome = match confirm {
                Ok(confirm) => match (timeout_at(until, confirm).await)
                    .inspect(|outcome| _ = publisher.client.accuse(&publication, outcome))
                {
                    Ok(Outcome::Acked) => Ok(()),
                    Ok(outcome) => Err(FailureReason::of(&outcome)),
                    Err(_) => Err(FailureReason::Unknown(
                        channel
                            .as_ref()
                            .map_or(UnknownReason::TimedOut, |channel| channel.why_unconfirmed()),
                    )),
                },
                Err(reason) => Err(reason),
            };
            let result = outcome.map_err(|reason| PublishFailure::new(reason, publication));
            results.push(record.end(id, result));
        }
        if let (Ok(channel), Some(Ok(_))) = (&channel, results.last()) {
            channel.seat.note_success();
        }
        results
    }

    /// The same as [`finish`](Self::finish).
    #[deprecated(note = "use `finish`: a batch is not atomic")]
    #[must_use = "check the results to see which messages were confirmed"]
    pub async fn commit(self) -> Vec<Result<Published, PublishFailure>> {
        self.finish().await
    }
}

async fn publish_in_sequence(
    publisher: &Publisher,
    sequence: &Arc<Sequence>,
    messages: Vec<(Publication, Invalid)>,
) -> Vec<Result<Published, PublishFailure>> {
    let began: Instant = Instant::now();
    let mut calls = Vec::with_capacity(messages.len());
    for (mut publication, invalid) in messages {
        let id = (publisher.options.defaults).prepare(&publisher.client, &mut publication);
        let record = PublishRecord::new(&publisher.client.recorder, &publication);
        let call = Call::new(publisher, began, false);
        calls.push((id, record, sequence.publish(call, publication, invalid)));
    }
    let mut results = Vec::with_capacity(calls.len());
    for (id, record, call) in calls {
        results.push(record.end(id, call.await));
    }
    results
}

impl std::fmt::Debug for Batch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Batch")
            .field("messages", &self.messages.len())
            .finish_non_exhaustive()
    }
}
