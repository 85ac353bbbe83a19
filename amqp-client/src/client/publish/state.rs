//! What all ways to publish need of their client.

use std::sync::Arc;

use amqp_codec::MethodId;
use tokio::time::{Instant, timeout_at};

use super::backlog::Backlogs;
use super::failure::{FailureReason, NotSentReason};
use crate::api::{Channel, Mode};
use crate::client::broker_errors::may_have_caused;
use crate::client::ids::Ids;
use crate::client::metrics::recorder::Recorder;
use crate::client::session::connections::{Connections, Handle};
use crate::client::session::pool::Seat;
use crate::client::session::quarantine::Suspect;
use crate::client::topology::writer::Writer;
use crate::error::Error;
use crate::message::Publication;
use crate::outcome::{Outcome, UnknownReason};

/// Keeps the client open. A background task must therefore hold only the `connections`.
pub(in crate::client) struct PublishState {
    pub(in crate::client) _handle: Arc<Handle>,
    pub(in crate::client) connections: Arc<Connections>,
    pub(in crate::client) topology: Arc<Writer>,
    pub(in crate::client) ids: Arc<Ids>,
    pub(in crate::client) recorder: Arc<Recorder>,
    pub(in crate::client) backlogs: Arc<Backlogs>,
}

impl PublishState {
    /// Whether the message may skip [`ready_to_send`](Self::ready_to_send).
    #[inline]
    pub(super) fn is_ready(&self, publication: &Publication) -> bool {
        let topology = &self.topology;
        !topology.is_repairing(&publication.exchange, &publication.routing_key)
            && !topology.may_rename(&publication.message)
    }

    /// The last step before any publish is sent. Waits for the broker's disk and for a [repair](Self::repaired), and inserts the current name of a
    /// server-named `reply_to`. Without `until`, the RPC deadline applies.
    pub(in crate::client) async fn ready_to_send(
        &self,
        seat: &Seat,
        publication: Publication,
        until: Option<Instant>,
    ) -> Result<Publication, NotSentReason> {
        seat.note_exchange(&publication.exchange);
        if self.is_ready(&publication) && !seat.low_disk.is_low() {
            return Ok(publication);
        }
        let until =
            until.unwrap_or_else(|| Instant::now() + self.connections.options.call_deadline());
        let has_room = Box::pin(timeout_at(until, seat.low_disk.ended())).await;
        has_room.map_err(|_| NotSentReason::Blocked)?;
        Box::pin(self.repaired(&publication, until)).await?;
        (self.topology.rename(publication)).ok_or(NotSentReason::Disconnected)
    }

    /// Sends a copy of a message that gets no confirm.
    pub(super) async fn send_unconfirmed<M: Mode>(
        &self,
        (channel, seat): &(Channel<M>, Seat),
        publication: &Publication,
    ) -> Result<(), FailureReason> {
        let copy = self.ready_to_send(seat, publication.clone(), None).await;
        let copy = copy.map_err(FailureReason::NotSent)?;
        let sent = channel.publish_again(copy).await;
        sent.map(drop).map_err(|error| error.reason.into())
    }

    /// An exchange that lacks a binding would confirm the message and drop it.
    pub(super) async fn repaired(
        &self,
        publication: &Publication,
        until: Instant,
    ) -> Result<(), NotSentReason> {
        let (exchange, key) = (&publication.exchange, &publication.routing_key);
        let _ = timeout_at(until, self.topology.repaired(exchange, key)).await;
        match self.topology.is_repairing(exchange, key) {
            false => Ok(()),
            true if self.connections.pool_now().is_some() => Err(NotSentReason::NotRestored),
            true => Err(self.why_no_connection()),
        }
    }

    /// Whether the message must wait for a repair or go to the spare connection. Others to its exchange need not.
    pub(super) fn is_held_up(&self, publication: &Publication) -> bool {
        (self.topology).is_repairing(&publication.exchange, &publication.routing_key)
            || self.is_suspect(publication)
    }

    /// Whether a message with this exchange and routing key may have cost a connection.
    #[inline]
    pub(in crate::client) fn is_suspect(&self, publication: &Publication) -> bool {
        let quarantine = &self.connections.quarantine;
        quarantine.has_messages() && quarantine.contains(&suspect(publication))
    }

    /// Tells the quarantine the outcome of a publish. Returns whether the message may have cost the connection.
    pub(in crate::client) fn accuse(&self, publication: &Publication, outcome: &Outcome) -> bool {
        let quarantine = &self.connections.quarantine;
        let closed = match outcome {
            Outcome::Unknown {
                reason: UnknownReason::ConnectionClosed { written: false, .. },
                ..
            } => None,
            Outcome::Unknown { reason, .. } => reason.closed(),
            Outcome::Acked | Outcome::Returned(_) | Outcome::Nacked(_) => {
                if quarantine.has_messages() {
                    quarantine.release(&suspect(publication));
                }
                None
            }
        };
        let may_be_cause = closed.is_some_and(|it| {
            it.code.is_hard() && may_have_caused(it, MethodId::BASIC_PUBLISH, None)
        });
        if may_be_cause {
            quarantine.add(&suspect(publication));
        }
        may_be_cause
    }

    /// Returns why a publish was not sent, after it got no channel.
    pub(in crate::client) fn why_no_channel(&self, error: Error) -> NotSentReason {
        match self.connections.pool_now() {
            Some(pool) => NotSentReason::no_channel(&pool.connection, error),
            None => self.why_no_connection(),
        }
    }

    /// Returns why a message has waited behind others until its deadline.
    pub(super) fn why_waiting(&self) -> NotSentReason {
        match self.connections.pool_now() {
            Some(pool) if pool.blocked().is_some() => NotSentReason::Blocked,
            Some(_) => NotSentReason::Full,
            None => self.why_no_connection(),
        }
    }

    pub(super) fn why_no_connection(&self) -> NotSentReason {
        if self.connections.state.borrow().is_closed() {
            return NotSentReason::ClientClosed;
        }
        match self.connections.last_mistake() {
            Some(error) => NotSentReason::CannotConnect(error),
            // Programs recognise an outage by this variant, which has no room for a cause.
            None => NotSentReason::Disconnected,
        }
    }
}

fn suspect(publication: &Publication) -> Suspect {
    Suspect::message(&publication.exchange, &publication.routing_key)
}
