//! The part of [`check`](super::check) that finds the results that the broker would refuse.
//!
//! The messages before a refused one would stay in their queues, and again with each attempt. So
//! the client asks first: whether a new exchange exists, whether it, a new size or a user id is allowed,
//! whether it takes a property that it is known to refuse, and whatever it has refused before.

mod refusable;
mod trial;

use std::collections::BTreeMap;
use std::time::Duration;

use amqp_codec::{ReplyCode, ShortStr};

use self::trial::Trial;
use super::failed::Failed;
use super::held::Held;
use crate::client::backoff::Backoff;
use crate::client::broker_errors::{ErrorClass, transaction_limit};
use crate::client::publish::failure::NotSentReason;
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
pub(super) struct Precheck(Mutex<Learned>);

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
pub(super) enum AfterRefusal {
    /// A single message with a confirm is its own trial, and so is a transaction without acks.
    NothingLost,
    /// The channel of a consumer closes.
    DeliveriesRequeued,
    /// New sizes and user ids are then tried out too.
    EarlierStored,
}

impl Precheck {
    pub(super) fn new() -> Self {
        Precheck(Mutex::new(Learned {
            exchanges: BTreeMap::new(),
            doubts_messages: false,
            lacks_default_exchange: false,
            doubts_topology: false,
            largest: 0,
            user_id: None,
            transaction_limit: DEFAULT_TRANSACTION_LIMIT,
            backoff: Backoff::steady(),
        }))
    }

    /// How long a delivery waits whose result was refused.
    pub(super) fn next_pause(&self) -> Duration {
        self.0.lock().backoff.next()
    }

    /// The most messages that the broker takes in one transaction.
    pub(super) fn transaction_limit(&self) -> usize {
        self.0.lock().transaction_limit
    }

    pub(super) fn note_success(&self) {
        self.0.lock().backoff.reset();
    }

    /// Checks the results of each delivery of a commit.
    pub(super) async fn run(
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
    pub(super) fn learn(&self, closed: &Closed, results: &[Held], after_refusal: AfterRefusal) {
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
                for denied in
                    results.filter(|result| closed.may_name(result, result.message.body().len()))
                {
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
