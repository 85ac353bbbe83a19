//! A *chain* is a call whose items go out as one job, in their given order, and so take one round
//! trip. It is a shortcut: the broker does not say which item it has refused, so any failure ends
//! the whole chain, records nothing, and leaves the rest to ordinary calls.
//!
//! A worker tries this first for its retry queues, with their exchanges and bindings.

use std::ops::Range;
use std::sync::Arc;

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{Action, Effect, LinkState, Plan, Report, declaration_of};
use crate::client::topology::description::Item;
use crate::client::topology::key::Key;
use crate::client::topology::order::Id;

impl Plan {
    /// Takes on a chain, unless an item would have to wait. Only a success is reported.
    pub(in crate::client::topology) fn submit_chain(
        &mut self,
        items: Vec<(Key, Arc<Item>)>,
        reply: oneshot::Sender<Report>,
        now: Instant,
    ) {
        let must_wait = items.iter().any(|(key, _)| {
            self.is_unsettled(key) || key.ends().iter().any(|end| self.is_unsettled(end))
        });
        if self.link.state != LinkState::Open || must_wait {
            return self.effects.push(Effect::Decline(reply));
        }

        let first = self.next_id;
        self.submit(Action::Declare, items, Vec::new(), reply, now);
        if let Some(call) = self.calls.get_mut(&first) {
            call.is_chain = true;
        }
        // The first step stands for all.
        for id in first + 1..self.next_id {
            self.link.ready.remove(&id);
        }
    }

    /// Returns the steps of the chain that begins with this one.
    pub(super) fn chain(&self, first: Id) -> Option<Range<Id>> {
        let call = self.calls.get(&first).filter(|call| call.is_chain)?;
        Some(call.steps.clone())
    }

    /// Ends the chain that begins with this step. Returns `false` if there is none.
    pub(super) fn break_chain(&mut self, first: Id) -> bool {
        let Some(steps) = self.chain(first) else {
            return false;
        };
        let call = self.calls.remove(&first);
        self.effects
            .extend(call.map(|call| Effect::Decline(call.reply)));
        // From the last to the first, so that none of them becomes ready.
        for id in steps.rev() {
            self.remove(id);
        }
        true
    }

    fn is_unsettled(&self, key: &Key) -> bool {
        self.link.order.concerns(key)
            || self.repairs.get(key).is_some()
            || self.quarantine.contains(&declaration_of(key))
    }
}
