//! Finds the route of a commit, and limits what it spends on questions for the types of its queues.

use std::time::Duration;

use rustc_hash::FxHashSet;
use tokio::time::{Instant, timeout};

use crate::client::publish::state::PublishState;
use crate::client::topology::commit_route::{CommitRoute, Lookup, Scope, Unasked};
use crate::message::Publication;

/// Each question costs two round trips and an error in the broker's log. The topology limits the
/// number of its own queues, but messages can name any number of others.
const MAX_NAMED_QUEUES: usize = 8;

/// The questions of one commit. Together they have the deadline of one call.
#[derive(Default)]
pub(super) struct Questions {
    asked: FxHashSet<Unasked>,
    named_queues: usize,
    time_spent: Duration,
}

impl Questions {
    /// Returns the route of a message. First asks about each of its queues whose type is unknown,
    /// as far as the limits allow. Is cancel safe.
    pub(super) async fn route(
        &mut self,
        client: &PublishState,
        publication: &Publication,
        scope: Scope,
    ) -> CommitRoute {
        loop {
            let Lookup { route, unasked } = client.topology.look_up_route(publication, scope);
            let Some(queue) = unasked else {
                return route;
            };
            let Some(within) = self.admit(&queue, client.rpc_deadline()) else {
                return route;
            };

            // Other commits wait for their turn to ask, and the caller may not be polled meanwhile.
            let topology = client.topology.clone();
            let began = Instant::now();
            let ask = async move { timeout(within, topology.learn_type(&queue)).await };
            _ = client.connections.runtime.spawn(ask).await;
            self.time_spent += began.elapsed();
        }
    }

    /// Counts a question. Returns how long it may take, or `None` if it must not be asked.
    fn admit(&mut self, queue: &Unasked, deadline: Duration) -> Option<Duration> {
        let is_named = matches!(queue, Unasked::Named(_));
        if self.time_spent >= deadline
            || is_named && self.named_queues == MAX_NAMED_QUEUES
            || !self.asked.insert(queue.clone())
        {
            return None;
        }
        self.named_queues += usize::from(is_named);
        Some(deadline - self.time_spent)
    }
}
