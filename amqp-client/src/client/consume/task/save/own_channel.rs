//! The save of a subscription or a get, whose copies have a channel of their own and one deadline.

use std::collections::VecDeque;
use std::error::Error as _;
use std::sync::Arc;

use amqp_codec::{MethodId, ShortStr};
use tokio::time::timeout;

use super::{Copies, Save};
use crate::api::ConfirmChannel;
use crate::client::broker_errors::{ErrorClass, is_due_to_message};
use crate::client::consume::client_context::ClientContext;
use crate::client::consume::saved_copy::SavedCopy;
use crate::client::consume::shared_state::Unsaved;
use crate::client::consume::state::DeliveryLimit;
use crate::client::session::connections::Route;
use crate::client::session::pool::Pool;
use crate::client::topology::facts::Fact;
use crate::declare::QueueType;
use crate::error::{Chain, Error, OneLine, UsageError};
use crate::outcome::Outcome;

/// Takes each message that it has saved out of `messages`, and logs the attempt.
pub(in crate::client::consume) async fn save(
    client: &ClientContext,
    queue: &ShortStr<'static>,
    messages: &mut VecDeque<Unsaved>,
    limit: &DeliveryLimit,
) -> Saving {
    let total = messages.len();
    let saving = save_silently(client, queue, messages, limit).await;
    saving.log(queue, total, messages.len());
    saving
}

pub(in crate::client::consume) async fn save_silently(
    client: &ClientContext,
    queue: &ShortStr<'static>,
    messages: &mut VecDeque<Unsaved>,
    limit: &DeliveryLimit,
) -> Saving {
    // The other half of the deadline is for the acks and the close.
    let time = client.options.close_deadline() / 2;
    let attempt = async {
        if limit.facts.counts_deliveries != Fact::Yes && cannot_drop(client, queue).await {
            return Ok(Saving::Needless);
        }

        let mut copies = OnOwnChannel { client, messages };
        let mut save = Save::new(client, queue.clone(), *limit, time / 2);
        save.run(&mut copies).await?;
        Ok(Saving::Done)
    };
    match timeout(time, attempt).await {
        Ok(result) => result.unwrap_or_else(Saving::Failed),
        Err(_) => Saving::TimedOut,
    }
}

#[derive(Debug)]
pub(in crate::client::consume) enum Saving {
    Needless,
    Done,
    Failed(Error),
    TimedOut,
}

impl Saving {
    /// Whether the queue has nacked a copy, or a channel has ended for a reason that passes. An
    /// attempt without an answer can still store its copy, and so could each further one.
    pub(in crate::client::consume) fn is_worth_repeating(&self) -> bool {
        let Saving::Failed(error) = self else {
            return false;
        };
        let outcome = error.source().and_then(|source| source.downcast_ref());
        let class = error.closed().map(ErrorClass::of_close);
        matches!(outcome, Some(Outcome::Nacked(_))) || class.is_some_and(ErrorClass::is_temporary)
    }

    pub(in crate::client::consume) fn log(
        &self,
        queue: &ShortStr<'_>,
        messages: usize,
        unsaved: usize,
    ) {
        let error = match self {
            Saving::Needless => return,
            Saving::Failed(error) => Some(tracing::field::display(Chain(error))),
            Saving::Done | Saving::TimedOut => None,
        };
        tracing::warn!(
            queue = %OneLine(queue),
            messages,
            saved = messages - unsaved,
            error,
            "messages may reach the delivery limit of their queue, so copies go to its end: if the \
             queue has a higher limit or a dead-letter exchange, state that in the topology"
        );
    }
}

/// Whether the broker says that the queue is gone, or that it is a classic one. There the count of
/// a message is only a header from its publisher.
async fn cannot_drop(client: &ClientContext, queue: &ShortStr<'static>) -> bool {
    let reading = (MethodId::BASIC_CONSUME, queue.clone());
    let ask = |pool: Arc<Pool>| async move { client.topology.ask_queue_type(&pool, queue).await };
    let connections = &client.connections;
    match connections
        .on_connection(Route::Reading(&reading), ask)
        .await
    {
        Ok(answers) => answers.queue_type == Some(QueueType::Classic),
        Err(error) => ErrorClass::of(&error) == ErrorClass::Gone,
    }
}

struct OnOwnChannel<'a> {
    client: &'a ClientContext,
    messages: &'a mut VecDeque<Unsaved>,
}

impl Copies for OnOwnChannel<'_> {
    type Error = Error;

    fn unsent(&self) -> impl Iterator<Item = &SavedCopy> {
        self.messages.iter().map(|message| &message.copy)
    }

    async fn publish(&mut self, exchange: Option<&ShortStr<'static>>) -> Result<(), Error> {
        publish_copies(self.client, exchange, self.messages).await
    }
}

/// Acks each message whose copy is confirmed, and takes it out of `messages`. Is cancel safe.
async fn publish_copies(
    client: &ClientContext,
    exchange: Option<&ShortStr<'static>>,
    messages: &mut VecDeque<Unsaved>,
) -> Result<(), Error> {
    // During an alarm, a publish would block the connection of the consumers.
    let open = async || {
        let open = |pool: Arc<Pool>| async move { pool.channel().await?.confirm_select().await };
        let connections = &client.connections;
        connections
            .on_connection(Route::SecondConnection, open)
            .await
    };
    let mut channel = open().await?;
    let mut result = publish_first(messages.len(), &channel, exchange, messages).await;
    if !has_refused_a_message(&channel) || messages.len() == 1 {
        return result;
    }

    // The close has failed the other copies too, and does not say which one was refused. Those
    // that were tried move to the back.
    for _ in 0..messages.len() {
        if has_refused_a_message(&channel) {
            channel = open().await?;
        }
        if let Err(error) = publish_first(1, &channel, exchange, messages).await {
            messages.rotate_left(1);
            result = Err(error);
        }
    }
    result
}

fn has_refused_a_message(channel: &ConfirmChannel) -> bool {
    let closed = channel.close_reason();
    closed.is_some_and(|closed| is_due_to_message(&UsageError::ChannelClosed(closed)))
}

/// Like [`publish_copies`], for the first `count` messages, which are sent together.
async fn publish_first(
    count: usize,
    channel: &ConfirmChannel,
    exchange: Option<&ShortStr<'static>>,
    messages: &mut VecDeque<Unsaved>,
) -> Result<(), Error> {
    let mut confirms = Vec::new();
    for message in messages.iter().take(count) {
        let copy = message.copy.through(exchange);
        confirms.push(
            channel
                .publish(copy.exchange, copy.routing_key, copy.message)
                .await,
        );
    }
    let mut result = Ok(());
    let mut failed = 0;
    for confirm in confirms {
        let outcome = match confirm {
            Ok(confirm) => confirm.await.into_result(),
            Err(unsent) => Err(unsent.into()),
        };
        match outcome.is_ok() {
            // If the channel has ended, the queue has dropped the original, or has both.
            true => _ = messages.remove(failed).map(|saved| saved.original.ack()),
            false => failed += 1,
        }
        result = result.and(outcome);
    }
    result
}
