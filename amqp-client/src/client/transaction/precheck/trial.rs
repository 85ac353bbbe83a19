//! Asks the broker whether it would take the messages of one commit.

use std::collections::BTreeMap;
use std::sync::Arc;

use amqp_codec::{MethodId, ReplyCode, ShortStr};
use bytes::Bytes;
use tokio::time::timeout;

use super::refusable::has_refusable_property;
use super::{AfterRefusal, Exchange, Learned};
use crate::api::TxChannel;
use crate::client::session::pool::Pool;
use crate::client::topology::key::Key;
use crate::client::topology::writer::Writer;
use crate::client::transaction::held::Held;
use crate::declare::ExchangeDeclare;
use crate::error::{Closed, Error, ErrorKind, Initiator, Operation};
use crate::message::{Message, Publication};
use crate::mutex::Mutex;

/// The broker's refusal, if there is one. An error means that it has not answered in time.
pub(super) type Answer = Result<Option<Arc<Closed>>, Error>;

/// The questions before one commit.
pub(super) struct Trial<'a> {
    /// The largest body of the commit. `None` if new sizes and user ids need no trial.
    largest: Option<usize>,
    /// Whether a refusal of one exchange would leave the messages of another one stored.
    tries_exchanges: bool,
    learned: &'a Mutex<Learned>,
    pool: &'a Pool,
    topology: &'a Writer,
    channel: Option<TxChannel>,
    missing: BTreeMap<ShortStr<'static>, Arc<Closed>>,
}

impl<'a> Trial<'a> {
    pub(super) fn new(
        learned: &'a Mutex<Learned>,
        pool: &'a Pool,
        topology: &'a Writer,
        results: &[Held],
        after_refusal: AfterRefusal,
    ) -> Self {
        let could_tear = after_refusal == AfterRefusal::EarlierStored;
        let all = results.iter().flat_map(Held::publications);
        let sizes = all.map(|result| result.message.body().len());
        Trial {
            largest: could_tear.then(|| sizes.max()).flatten(),
            tries_exchanges: could_tear && has_several_exchanges(results),
            learned,
            pool,
            topology,
            channel: None,
            missing: BTreeMap::new(),
        }
    }

    /// An exchange of a plugin may act on a message despite a rollback. So the destination is tried
    /// without the message, and the message without its destination if the user may do that.
    pub(super) async fn refusal_of(&mut self, result: &Publication) -> Answer {
        let refusal = self.refusal_of_destination(result).await?;
        let is_refusable = has_refusable_property(&result.message);
        if refusal.is_some() || !is_refusable && !self.doubts(&result.message) {
            return Ok(refusal);
        }

        let refusal = self.refusal_of_message(result, is_refusable).await?;
        if refusal.is_none() {
            self.note_passed(&result.message);
        }
        Ok(refusal)
    }

    async fn refusal_of_message(&mut self, result: &Publication, is_refusable: bool) -> Answer {
        let Publication {
            exchange,
            routing_key: key,
            message,
        } = result;
        if !self.learned.lock().lacks_default_exchange {
            match self
                .rehearse(&ShortStr::EMPTY, key, message.clone())
                .await?
            {
                Some(closed) if closed.code == ReplyCode::ACCESS_REFUSED => {
                    self.learned.lock().lacks_default_exchange = true;
                }
                answer => return Ok(answer),
            }
        }

        // The broker refuses such a property before any exchange gets the message.
        let sample = match (is_refusable, message.properties().user_id) {
            (true, _) => message.clone(),
            (false, Some(user_id)) => sample(message.body().clone()).user_id(user_id.as_bytes()),
            (false, None) => sample(message.body().clone()),
        };
        self.rehearse(exchange, key, sample).await
    }

    async fn refusal_of_destination(&mut self, result: &Publication) -> Answer {
        let exchange = &result.exchange;
        let key = &result.routing_key;
        // The commit waits for the repair.
        if self.topology.is_repairing(result) {
            return Ok(None);
        }
        let known = self.learned.lock().exchanges.get(exchange).copied();
        if known.is_none()
            && !exchange.is_empty()
            && let Some(missing) = self.look_up(exchange).await?
        {
            return Ok(Some(missing));
        }
        let is_new = match known {
            Some(Exchange::Denied) => false,
            Some(Exchange::NotMissing) | None if self.tries_exchanges => true,
            Some(Exchange::NotMissing | Exchange::Writable) | None => return Ok(None),
        };

        let refusal = self.rehearse(exchange, key, sample(Bytes::new())).await?;
        match refusal.as_ref().map(|closed| closed.code) {
            Some(ReplyCode::NOT_FOUND) => _ = self.topology.check(&Key::Exchange(exchange.clone())),
            None if is_new && self.pool.connection.is_open() => {
                self.learned.lock().note(exchange, Exchange::Writable)
            }
            Some(_) | None => {}
        }
        Ok(refusal)
    }

    fn note_passed(&self, message: &Message) {
        let mut learned = self.learned.lock();
        learned.largest = learned.largest.max(message.body().len());
        if let Some(user_id) = message.properties().user_id {
            learned.user_id = Some(user_id.into_owned());
        }
    }

    fn doubts(&self, message: &Message) -> bool {
        let learned = self.learned.lock();
        let is_new = |largest: usize| {
            let user_id: Option<ShortStr<'_>> = message.properties().user_id;
            message.body().len() == largest && largest > learned.largest
                || user_id.is_some_and(|id| Some(id.into_owned()) != learned.user_id)
        };
        learned.doubts_messages || self.largest.is_some_and(is_new)
    }

    async fn look_up(&mut self, exchange: &ShortStr<'static>) -> Answer {
        if let Some(closed) = self.missing.get(exchange) {
            return Ok(Some(closed.clone()));
        }
        if !self.learned.lock().doubts_topology && self.topology.exchanges().contains(exchange) {
            self.learned.lock().note(exchange, Exchange::NotMissing);
            return Ok(None);
        }
        let declare = ExchangeDeclare::new(exchange, "direct").passive();
        let declared = async { self.pool.channel().await?.exchange_declare(declare).await };
        // Any other refusal is about the question, for which the user may lack the right.
        let missing = answer(declared.await)?.filter(|closed| closed.code == ReplyCode::NOT_FOUND);
        match &missing {
            Some(closed) => {
                self.topology.check(&Key::Exchange(exchange.clone()));
                self.missing.insert(exchange.clone(), closed.clone());
            }
            None if !self.pool.connection.is_open() => {}
            None => self.learned.lock().note(exchange, Exchange::NotMissing),
        }
        Ok(missing)
    }

    /// Publishes a message and rolls it back. The broker checks a message as soon as it arrives.
    async fn rehearse(
        &mut self,
        exchange: &ShortStr<'static>,
        key: &ShortStr<'static>,
        message: Message,
    ) -> Answer {
        if !self.pool.connection.broker().rolls_back {
            return Ok(None);
        }
        // The default exchange would send a direct reply at once.
        let key: ShortStr<'static> = if exchange.is_empty() {
            ShortStr::EMPTY
        } else {
            key.clone()
        };
        let rehearsed = async {
            let mut channel: TxChannel = match self.channel.take() {
                Some(channel) => channel,
                None => self.pool.opening_channel().await?.opened_for_tx().await?,
            };
            // During an alarm, the publish would wait for as long as that of a bare channel.
            let within = self.pool.max_wait;
            let late = |_| Error::timeout(Operation::Reply(MethodId::TX_ROLLBACK), within);
            let publish = channel.publish(exchange, key, message);
            timeout(within, publish).await.map_err(late)??;
            channel.rollback().await?;
            self.channel = Some(channel);
            Ok(())
        };
        answer(rehearsed.await)
    }
}

/// The commit goes ahead if there is no channel for the question, and reports a lost connection.
fn answer(asked: Result<(), Error>) -> Answer {
    let Err(error) = asked else {
        return Ok(None);
    };
    match (error.closed(), error.kind()) {
        (Some(closed), _) if closed.initiator == Initiator::Server && !closed.code.is_hard() => {
            Ok(Some(Arc::new(closed.clone())))
        }
        (None, ErrorKind::Timeout | ErrorKind::NotSent) => Err(error),
        _ => Ok(None),
    }
}

/// A message for a trial at a real exchange. It has none of the headers on which the exchange of a
/// plugin would act, and one that keeps it out of a recent history.
fn sample(body: Bytes) -> Message {
    Message::new(body).header("x-recent-history-no-store", true)
}

fn has_several_exchanges(results: &[Held]) -> bool {
    let mut exchanges =
        (results.iter().flat_map(Held::publications)).map(|result| &result.exchange);
    exchanges
        .next()
        .is_some_and(|first| exchanges.any(|other| other != first))
}
