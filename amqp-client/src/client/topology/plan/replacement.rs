//! Replaces a server-named auto-delete queue whose node is down.

use std::sync::Arc;

use amqp_codec::ShortStr;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{Action, FIRST_CALL, Plan, Step};
use crate::client::topology::description::Item;
use crate::client::topology::key::Key;
use crate::client::topology::order::Id;

impl Plan {
    /// Whether a new queue may take the place of one that is down, once its consumer has ended. The
    /// broker deletes an auto-delete queue at that point anyway, so it is not worth waiting for.
    fn is_replaceable(&self, queue: &Key) -> bool {
        let node = self.record.get(queue);
        node.is_some_and(|node| node.name.is_some() && node.item.is_auto_delete())
            && self.readers.contains_key(queue)
    }

    /// Whether a step looks for such a queue after a reconnect.
    pub(super) fn restores_replaceable(&self, id: Id) -> bool {
        let step: Option<&Step> = self.steps.get(&id);
        id < FIRST_CALL && step.is_some_and(|step| self.is_replaceable(&step.key))
    }

    /// Replaces a server-named auto-delete queue that is down, if it still has this name.
    pub(in crate::client::topology) fn replace(
        &mut self,
        queue: &Key,
        name: &ShortStr<'static>,
        now: Instant,
    ) {
        let current: Option<&ShortStr<'static>> =
            self.record.get(queue).and_then(|node| node.name.as_ref());
        if self.is_replaceable(queue) && current == Some(name) {
            self.abandon(queue, now);
            self.miss(queue);
            self.repair(queue);
        }
    }

    /// Forgets the name of a queue, and unbinds it. Otherwise it would make the broker nack
    /// messages, and would fill without a reader if it returned with its node.
    pub(super) fn abandon(&mut self, queue: &Key, now: Instant) {
        let Some(name) = self.record.take_name(queue) else {
            return;
        };
        let bindings: Vec<(Key, Arc<Item>)> = self
            .record
            .bindings_of(queue)
            .filter_map(|binding| self.record.item(binding))
            .map(|binding| binding.with_queue_name(name.clone()))
            .map(|binding| (binding.key(), Arc::new(binding)))
            .collect();
        let (nobody, _) = oneshot::channel();
        self.submit(Action::Delete, bindings, Vec::new(), nobody, now);
    }
}
