//! Turns the end of a transaction into an outcome for each of its messages, so that the same
//! [decision](crate::client::publish::decision) follows as after a confirm.

use std::sync::Arc;
use std::time::Duration;

use amqp_codec::ShortStr;
use rustc_hash::FxHashSet;
use tokio::time::Instant;

use crate::api::Committed;
use crate::client::broker_errors::missed_exchanges;
use crate::client::publish::attempts::{Attempts, Destination};
use crate::client::publish::decision::{Neighbours, Policy};
use crate::client::publish::failure::FailureReason;
use crate::client::publish::outcomes::PublishRecord;
use crate::client::publish::state::PublishState;
use crate::client::topology::last_destination::LastDestination;
use crate::error::Closed;
use crate::message::Publication;
use crate::outcome::UnknownReason;

/// A transaction forgets its further destinations. They miss only the quarantine, in which the
/// first one is enough to send a repeat of the transaction to the spare connection.
const MAX_DESTINATIONS: usize = 256;

/// The exchanges and routing keys of the messages since the last commit.
#[derive(Default)]
pub(super) struct Uncommitted {
    all: FxHashSet<(ShortStr<'static>, ShortStr<'static>)>,
    last: LastDestination<()>,
}

impl Uncommitted {
    pub(super) fn add(&mut self, publication: &Publication) {
        if self.last.get(publication).is_none() && self.all.len() < MAX_DESTINATIONS {
            self.last.set(publication, ());
            let exchange = publication.exchange.clone();
            self.all.insert((exchange, publication.routing_key.clone()));
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(super) fn committed(self, client: &PublishState, committed: &Committed) {
        for (exchange, key) in &self.all {
            settle(client, (exchange, key), Ok(()));
        }
        for returned in &committed.returned {
            let message = &returned.publication;
            let destination = (&message.exchange, &message.routing_key);
            settle(
                client,
                destination,
                Err(FailureReason::unroutable(returned)),
            );
        }
    }

    /// Notes that the channel of the transaction has ended.
    pub(super) fn failed(&self, client: &PublishState, closed: &Arc<Closed>) {
        let used = || self.all.iter().map(|(name, _)| name.clone()).collect();
        let missing = missed_exchanges(closed, used);
        for (exchange, key) in &self.all {
            let reason = match missing.contains(exchange) {
                true => UnknownReason::Refused(closed.clone()),
                false => UnknownReason::ChannelClosed(closed.clone()),
            };
            settle(client, (exchange, key), Err(FailureReason::Unknown(reason)));
        }
    }
}

/// Logs and counts each returned message as a publish that has failed.
pub(super) fn report_returned(client: &PublishState, committed: &Committed) {
    for returned in &committed.returned {
        let mut record = PublishRecord::new(&client.recorder, &returned.publication);
        record.failed(&FailureReason::unroutable(returned), &returned.publication);
    }
}

/// The commit itself tells the caller the result.
fn settle(client: &PublishState, destination: Destination<'_>, outcome: Result<(), FailureReason>) {
    let mut attempts = Attempts::new(Policy::IN_TRANSACTION, Instant::now(), Duration::ZERO);
    attempts.settle_among(client, destination, outcome, Neighbours::default());
}
