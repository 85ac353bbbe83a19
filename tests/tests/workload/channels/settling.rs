//! The steps that settle deliveries, and end transactions.

use std::collections::BTreeSet;
use std::mem::take;
use std::time::Instant;

use amqp_client::error::{ErrorKind, UsageError};
use amqp_client::{Acker, Delivery, Error};

use super::removals::Removal;
use super::session::{Mode, Session};
use crate::ledger::Id;
use crate::queues::Kind;

/// The deliveries with acks that the program has read on one channel.
#[derive(Default)]
pub(super) struct Deliveries {
    tags: BTreeSet<u64>,
    held: Vec<Held>,
    /// What was settled in the open transaction.
    uncommitted: Vec<(Held, Settlement)>,
    /// After a dropped recover, the program cannot tell which deliveries it has requeued.
    may_be_stale: bool,
}

struct Held {
    id: Id,
    kind: Kind,
    acker: Acker,
    /// A dropped recover may have requeued it before the settlement with `multiple` that covers it.
    may_be_passed_over: bool,
}

#[derive(Clone, Copy)]
enum Settlement {
    Ack,
    Reject,
    Requeue,
}

impl Deliveries {
    pub(super) fn hold(&mut self, id: Id, kind: Kind, delivery: &Delivery) {
        let acker = delivery.acker();
        self.tags.insert(acker.tag().number());
        self.held.push(Held {
            id,
            kind,
            acker,
            may_be_passed_over: false,
        });
    }

    /// Returns whether the settlement was sent.
    fn check(&self, settled: Result<(), UsageError>) -> Result<bool, UsageError> {
        match settled {
            Err(UsageError::UnknownDeliveryTag(_)) if self.may_be_stale => Ok(false),
            settled => settled.map(|()| true),
        }
    }
}

impl<M: Mode> Session<'_, M> {
    pub(super) fn ack_all(&mut self) -> Result<(), Error> {
        for held in take(&mut self.deliveries.held) {
            self.settle(held, Settlement::Ack)?;
        }
        Ok(())
    }

    /// The oldest delivery stays unsettled, so the client cannot join these acks into one.
    pub(super) fn ack_singly(&mut self) -> Result<(), Error> {
        let held = &mut self.deliveries.held;
        held.sort_by_key(|held| held.acker.tag().number());
        for held in held.split_off(held.len().min(1)) {
            self.settle(held, Settlement::Ack)?;
        }
        Ok(())
    }

    pub(super) fn settle_some(&mut self) -> Result<(), Error> {
        self.actor.rng.shuffle(&mut self.deliveries.held);
        let kept = self.actor.rng.usize(..=self.deliveries.held.len() / 2);
        for held in self.deliveries.held.split_off(kept) {
            let how = self.pick_settlement(std::slice::from_ref(&held));
            self.settle(held, how)?;
        }
        Ok(())
    }

    fn settle(&mut self, held: Held, how: Settlement) -> Result<(), Error> {
        let settled = match how {
            Settlement::Ack => held.acker.ack(),
            Settlement::Reject => held.acker.reject(),
            Settlement::Requeue if self.actor.rng.bool() => held.acker.requeue_as_failed(),
            Settlement::Requeue => held.acker.requeue(),
        };
        if self.deliveries.check(settled)? {
            self.record(vec![held], how);
        }
        Ok(())
    }

    /// Stops before the first tag that the program has not read, whose message it does not know.
    pub(super) fn settle_multiple(&mut self) -> Result<(), Error> {
        let Deliveries { tags, held, .. } = &mut self.deliveries;
        let unread = (1..).find(|tag| !tags.contains(tag)).unwrap();
        let mut covered: Vec<_> = held
            .extract_if(.., |held| held.acker.tag().number() < unread)
            .collect();
        let Some(last) = covered.iter().max_by_key(|held| held.acker.tag().number()) else {
            return Ok(());
        };
        let how = self.pick_settlement(&covered);
        let settled = match how {
            Settlement::Ack => last.acker.ack_multiple(),
            Settlement::Reject => last.acker.reject_multiple(),
            Settlement::Requeue => last.acker.requeue_multiple(),
        };
        let last = last.acker.tag();
        for held in covered.iter_mut().filter(|held| held.acker.tag() != last) {
            held.may_be_passed_over = self.deliveries.may_be_stale;
        }
        match self.deliveries.check(settled)? {
            true => self.record(covered, how),
            false => self.deliveries.held.extend(covered),
        }
        Ok(())
    }

    fn pick_settlement(&mut self, covered: &[Held]) -> Settlement {
        match self.actor.rng.u8(..5) {
            _ if covered.iter().any(|held| held.kind == Kind::Stream) => Settlement::Ack,
            0 => Settlement::Reject,
            1 | 2 => Settlement::Requeue,
            _ => Settlement::Ack,
        }
    }

    fn record(&mut self, settled: Vec<Held>, how: Settlement) {
        self.deliveries
            .uncommitted
            .extend(settled.into_iter().map(|held| (held, how)));
        if M::transactional(&mut self.channel).is_none() {
            let removals = self.apply_settlements();
            self.actor.removals.add(self.incarnation, removals);
        }
    }

    /// Tells the ledger which messages may be gone, and returns those that must be.
    pub(super) fn apply_settlements(&mut self) -> Vec<Removal> {
        let mut removals = Vec::new();
        for (held, how) in self.deliveries.uncommitted.drain(..) {
            match how {
                Settlement::Ack | Settlement::Reject if held.may_be_passed_over => {
                    self.seed.ledger.remove(held.id);
                }
                Settlement::Ack | Settlement::Reject => {
                    self.seed.ledger.remove(held.id);
                    removals.push(Removal {
                        id: held.id,
                        tag: held.acker.tag().number(),
                        at: Instant::now(),
                    });
                }
                Settlement::Requeue => {}
            }
        }
        removals
    }

    pub(super) async fn recover(&mut self) -> Result<(), Error> {
        match self.actor.may_drop(self.channel.recover()).await {
            Ok(Some(())) => self.deliveries.held.clear(),
            Ok(None) => self.deliveries.may_be_stale = true,
            Err(error) if error.kind() == ErrorKind::Usage && self.has_read_stream => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    pub(super) async fn commit(&mut self) -> Result<(), Error> {
        // They can take effect even if the commit fails.
        let removals = self.apply_settlements();
        if let Some(channel) = M::transactional(&mut self.channel) {
            drop(channel.commit().await?);
            self.actor.removals.add(self.incarnation, removals);
            for id in self.uncommitted.drain(..) {
                self.seed.ledger.confirm(id);
            }
        }
        Ok(())
    }

    pub(super) async fn rollback(&mut self) -> Result<(), Error> {
        if let Some(channel) = M::transactional(&mut self.channel) {
            channel.rollback().await?;
            self.uncommitted.clear();
            let Deliveries {
                held, uncommitted, ..
            } = &mut self.deliveries;
            held.extend(uncommitted.drain(..).map(|(held, _)| held));
        }
        Ok(())
    }
}
