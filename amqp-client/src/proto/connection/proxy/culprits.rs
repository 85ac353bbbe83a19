//! The requests for which the broker has closed a connection.
//!
//! A client that makes such a request often reconnects and makes it again. Each lost connection
//! would count against the delivery limit of all other clients' unacked messages.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use amqp_codec::{Method, ShortStr};

use super::Refusal;
use crate::error::Closed;
use crate::error::reason::Reason;

const REMEMBERED_MAX: usize = 256;
/// After this time the broker gets the request again, in case its cause has been removed.
const REMEMBERED_FOR: Duration = Duration::from_secs(300);

#[derive(Default)]
pub(super) struct Culprits(VecDeque<Culprit>);

struct Culprit {
    method: Method<'static>,
    refusal: Refusal,
    reason: Reason,
    since: Instant,
}

impl Culprit {
    /// Whether the broker would close the connection for this request too.
    fn covers(&self, method: &Method<'static>) -> bool {
        match (&self.reason, method) {
            // Such a queue often gets a new name at each start of its program.
            (Reason::NoTransientQueues, Method::QueueDeclare(declare)) => {
                // The broker creates no such queue. A server asks this way for a reply address.
                let is_reserved = declare.queue.as_bytes().starts_with(b"amq.");
                !(declare.durable || declare.exclusive || declare.passive || is_reserved)
            }
            _ => self.method == *method,
        }
    }
}

impl Culprits {
    pub(super) fn add(&mut self, mut method: Method<'static>, closed: &Closed, since: Instant) {
        // A request without a name, such as tx.commit, is the same for all clients.
        if method.queue_mut().is_none() && method.exchanges_mut().next().is_none() {
            return;
        }
        self.0.truncate(REMEMBERED_MAX - 1);
        self.0.push_front(Culprit {
            method,
            refusal: closed.into(),
            reason: closed.reason.clone(),
            since,
        });
    }

    /// What the broker has lately answered to such a request.
    pub(super) fn refusal_of(&self, method: &Method<'static>, now: Instant) -> Option<Refusal> {
        let culprit = self.0.iter().find(|culprit| culprit.covers(method))?;
        (now.saturating_duration_since(culprit.since) < REMEMBERED_FOR)
            .then(|| culprit.refusal.clone())
    }

    /// The next queue with this name may be of another type.
    pub(super) fn forget_queue(&mut self, queue: &ShortStr<'static>) {
        self.0.retain_mut(|culprit| {
            matches!(culprit.reason, Reason::NoTransientQueues)
                || culprit.method.queue_mut().is_none_or(|it| it != queue)
        });
    }
}
