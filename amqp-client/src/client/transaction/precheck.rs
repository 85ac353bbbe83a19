//! Finds the results that the broker would refuse, before any message of their commit is sent.
//!
//! The messages before a refused one would stay in their queues, and again with each attempt. So
//! the client asks first: whether a new exchange exists, whether it, a new size or a user id is allowed,
//! whether it takes a property that it is known to refuse, whatever it has refused before, and whether a queue with a stated limit has room.

mod refusable;
mod trial;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use amqp_codec::{ReplyCode, ShortStr};

use self::trial::Trial;
use super::full_queues::{FullQueues, Gates, Part, Refusal};
use super::held::Held;
use crate::client::backoff::Backoff;
use crate::client::broker_errors::{ErrorClass, transaction_limit};
use crate::client::publish::failure::NotSentReason;
use crate::client::publish::state::PublishState;
use crate::client::session::pool::Pool;
use crate::client::topology::hold_for::HoldFor;
use crate::client::topology::writer::Writer;
use crate::error::{Closed, CommitError, Error, UsageError};
use crate::mutex::Mutex;

/// The number of exchanges that a subscription remembers.
const MAX_EXCHANGES: usize = 1024;

/// The default of RabbitMQ's `channel_tx_message_max`.
const DEFAULT_TRANSACTION_LIMIT: usize = 10_000;

/// What a subscription, or all transactions of a client, have learned about their messages.
pub(in crate::client) struct Precheck(Mutex<Learned>);

struct Learned {
    exchanges: BTreeMap<ShortStr<'static>, Exchange>,
    /// Whether the broker has refused a message for its size or its properties.
    doubts_messages: bool,
    /// Whether the user may not write to the default exchange, where messages are tried out.
    lacks_default_exchange: bool,
    /// Whether an exchange has vanished. Until then, those of the topology are taken to exist.
    doubts_topology: bool,
    /// The largest body and the last user id that have passed a trial.
    largest: usize,
    user_id: Option<ShortStr<'static>>,
    transaction_limit: usize,
    full_queues: FullQueues,
    backoff: Backoff,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Exchange {
    NotMissing,
    /// The broker has taken a publish to it.
    Writable,
    /// The broker has denied a publish to it. That can depend on the routing key.
    Denied,
}

/// What it would cost if the broker refused a message of a commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::client) enum AfterRefusal {
    /// A single message with a confirm is its own trial.
    NothingLost,
    /// The channel of a consumer closes.
    DeliveriesRequeued,
    /// New sizes and user ids are then tried out too.
    EarlierStored,
}

/// A commit that has failed, and the indices of the deliveries whose results were refused.
pub(in crate::client) struct Failed {
    pub(in crate::client) error: CommitError,
    pub(in crate::client) culprits: Vec<usize>,
}

impl From<CommitError> for Failed {
    fn from(error: CommitError) -> Self {
        Failed {
            error,
            culprits: Vec::new(),
        }
    }
}

impl From<Failed> for CommitError {
    fn from(failed: Failed) -> Self {
        failed.error
    }
}

impl Precheck {
    pub(in crate::client) fn new() -> Self {
        Precheck(Mutex::new(Learned {
            exchanges: BTreeMap::new(),
            doubts_messages: false,
            lacks_default_exchange: false,
            doubts_topology: false,
            largest: 0,
            user_id: None,
            transaction_limit: DEFAULT_TRANSACTION_LIMIT,
            full_queues: FullQueues::default(),
            backoff: Backoff::steady(),
        }))
    }

    /// How long a delivery waits whose result was refused.
    pub(in crate::client) fn next_pause(&self) -> Duration {
        self.0.lock().backoff.next()
    }

    /// The most messages that the broker takes in one transaction.
    pub(super) fn transaction_limit(&self) -> usize {
        self.0.lock().transaction_limit
    }

    pub(super) fn note_success(&self) {
        self.0.lock().backoff.reset();
    }

    /// Fails if a queue is known to be full. Its nacks would hold up the subscription until the
    /// deadline, and the other results would be stored again with each redelivery.
    pub(in crate::client) async fn look_for_room(
        &self,
        client: &PublishState,
        pool: &Arc<Pool>,
        gates: &Mutex<Gates>,
        results: &[Held],
    ) -> Result<(), Failed> {
        if !client.topology.has_rejecting_queue() {
            return Ok(());
        }
        let parts = Vec::from_iter(results.iter().map(|held| Part::of(client, held)));
        if !parts.iter().any(Part::needs_room) {
            return Ok(());
        }
        let mut queues: FullQueues = std::mem::take(&mut self.0.lock().full_queues);
        let checked: Result<(), Refusal> = queues.check(client, pool, gates, &parts).await;
        if checked.is_ok() {
            self.note_success();
        }
        // What another commit has left there may have a channel, which closes outside of the lock.
        std::mem::swap(&mut self.0.lock().full_queues, &mut queues);
        checked.map_err(|refusal| Failed {
            error: CommitError::not_sent(refusal.error),
            culprits: refusal.parts,
        })
    }

    /// Checks the results of each delivery of a commit.
    pub(in crate::client) async fn run(
        &self,
        pool: &Pool,
        topology: &Writer,
        results: &[Held],
        after_refusal: AfterRefusal,
    ) -> Result<(), Failed> {
        let mut trial = Trial::new(&self.0, pool, topology, results, after_refusal);
        let is_alone = after_refusal == AfterRefusal::NothingLost;
        let hold_for = match is_alone {
            true => HoldFor::Missing,
            false => HoldFor::MissingOrReturning,
        };
        let mut failed: Option<Failed> = None;
        for (index, held) in results.iter().enumerate() {
            for result in held.publications() {
                // The other deliveries would wait behind this one until the deadline, each time.
                if topology.awaits_operator(result, hold_for) {
                    let error = CommitError::not_sent(Error::other(NotSentReason::NotRestored));
                    failed.get_or_insert(error.into()).culprits.push(index);
                    break;
                }
                if is_alone {
                    continue;
                }
                let refusal = trial
                    .refusal_of(result)
                    .await
                    .map_err(CommitError::not_sent)?;
                if let Some(closed) = refusal {
                    let error = CommitError::NotCommitted(UsageError::ChannelClosed(closed));
                    failed.get_or_insert(error.into()).culprits.push(index);
                    break;
                }
            }
        }
        failed.map_or(Ok(()), Err)
    }

    /// Notes that the broker has closed a channel during the commit of these results.
    pub(in crate::client) fn learn(
        &self,
        closed: &Closed,
        results: &[Held],
        after_refusal: AfterRefusal,
    ) {
        if !closed.is_about_a_publish() {
            return;
        }
        let mut learned = self.0.lock();
        match ErrorClass::of_close(closed) {
            ErrorClass::Gone => {
                learned.doubts_topology = true;
                learned
                    .exchanges
                    .retain(|_, known| *known == Exchange::Denied);
            }
            ErrorClass::Refused if closed.code == ReplyCode::ACCESS_REFUSED => {
                let results = results.iter().flat_map(Held::publications);
                for denied in results.filter(|result| closed.may_name(result)) {
                    learned.note(&denied.exchange, Exchange::Denied);
                }
            }
            ErrorClass::Refused => match transaction_limit(closed) {
                Some(limit) => learned.transaction_limit = limit,
                None => learned.doubts_messages |= after_refusal != AfterRefusal::NothingLost,
            },
            ErrorClass::Unavailable | ErrorClass::Locked | ErrorClass::Expired => {}
        }
    }
}

impl Learned {
    fn note(&mut self, exchange: &ShortStr<'static>, known: Exchange) {
        if self.exchanges.len() >= MAX_EXCHANGES {
            self.exchanges.clear();
        }
        self.exchanges.insert(exchange.clone(), known);
    }
}
