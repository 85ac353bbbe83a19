//! The model of how deliveries end.

use amqp_codec::observer::{DeliveryState, Observer, Rule, Side};
use amqp_codec::{Method, basic};

use super::channel::{Channel, Unanswered};
use super::deliveries::OpenDelivery;
use super::wire::{Delivery, Seen, Wire};
use crate::bit;
use crate::model::Mode;

impl OpenDelivery {
    /// What is unknown stays unknown.
    fn state(&self, state: DeliveryState) -> DeliveryState {
        match self.delivery.state {
            DeliveryState::Unknown => DeliveryState::Unknown,
            _ => state,
        }
    }

    fn end(self, wire: &mut Wire, state: DeliveryState) {
        let state: DeliveryState = self.state(state);
        wire.expect(Seen::DeliveryEnded(Delivery {
            state,
            ..self.delivery
        }));
    }
}

impl Channel {
    pub(super) fn settle(
        &mut self,
        wire: &mut Wire,
        which: u8,
        multiple: bool,
        outcome: DeliveryState,
    ) {
        let index: usize = usize::from(which) % self.deliveries.len().max(1);
        let tag: u64 = match self.deliveries.get(index) {
            Some(open) if which < 192 => open.delivery.tag,
            _ if which >= 240 => 0,
            _ => u64::from(which) % (self.next_tag() + 1),
        };
        wire.method(
            Side::Client,
            settlement(tag, multiple, outcome, bit(which, 4)),
        );
        if self.closed_by.is_some() {
            return;
        }
        let is_all: bool = tag == 0 && multiple;
        let mut unsettled = self
            .deliveries
            .iter_mut()
            .filter(|open| open.settled.is_none());
        if let Some(named) = unsettled.find(|open| open.delivery.tag == tag) {
            // The client would not name it unless it were outstanding.
            named.delivery.state = DeliveryState::Unsettled;
            if let (Some(consumer), None) = (&named.delivery.consumer, &named.delivery.queue) {
                self.consumers.learn(consumer);
            }
        } else if is_all {
            self.crossing = self.owed.len() + 1;
        } else {
            return self.broken(wire, Side::Client, Rule::UnknownDelivery(tag));
        }
        for open in &mut self.deliveries {
            if is_all || open.delivery.tag == tag || multiple && open.delivery.tag < tag {
                open.settled.get_or_insert((self.transaction, outcome));
            }
        }
        if self.mode != Mode::Transactions {
            let settled = self.deliveries.iter().filter_map(|open| open.settled);
            self.unanswered
                .extend(settled.map(|_| Unanswered::Settlement));
            self.commit_settlements();
            self.end_settlements(wire, self.transaction);
        }
    }

    /// Returns the reply, if one is due.
    pub(super) fn recover(&mut self, wire: &mut Wire, no_wait: bool) -> Option<Method<'static>> {
        match no_wait {
            true => wire.method(Side::Client, basic::RecoverAsync::default()),
            false => wire.method(Side::Client, basic::Recover::default()),
        }
        self.crossing = self.owed.len() + 1;
        for open in self
            .deliveries
            .extract_if(.., |open| open.settled.is_none())
        {
            self.consumers.release(open.delivery.consumer.as_ref());
            open.end(wire, DeliveryState::Requeued);
        }
        (!no_wait).then_some(basic::RecoverOk {}.into())
    }

    /// The server may use the room as soon as it has the commit.
    pub(super) fn commit_settlements(&mut self) {
        for open in &self.deliveries {
            if open
                .settled
                .is_some_and(|(number, _)| number == self.transaction)
            {
                self.consumers.release(open.delivery.consumer.as_ref());
            }
        }
    }

    pub(super) fn roll_back_settlements(&mut self) {
        for open in &mut self.deliveries {
            open.settled
                .take_if(|(number, _)| *number == self.transaction);
        }
    }

    pub(super) fn end_settlements(&mut self, wire: &mut Wire, transaction: usize) {
        for open in std::mem::take(&mut self.deliveries) {
            match open.settled {
                Some((number, outcome)) if number == transaction => open.end(wire, outcome),
                _ => self.deliveries.push(open),
            }
        }
    }

    pub(super) fn end_deliveries(&mut self, wire: &mut Wire, state: DeliveryState) {
        self.roll_back_settlements();
        for open in self.deliveries.drain(..) {
            match open.settled {
                // Its commit was never answered.
                Some(_) => open.end(wire, DeliveryState::Unknown),
                None => open.end(wire, state),
            }
        }
    }

    pub(super) fn compare_deliveries(&self, observer: &Observer, number: u16) {
        let (mut unsettled, mut settled) = (Vec::new(), Vec::new());
        for open in &self.deliveries {
            match open.settled {
                None => unsettled.push((open.delivery.tag, open.delivery.state)),
                Some(_) => {
                    settled.push((open.delivery.tag, open.state(DeliveryState::Uncommitted)))
                }
            }
        }
        let mut kept: Vec<(u64, DeliveryState)> = observer
            .deliveries(number)
            .map(|kept| (kept.tag, kept.state))
            .collect();
        // The order of the settled ones is not documented.
        kept[unsettled.len()..].sort_by_key(|(tag, _)| *tag);
        assert_eq!(kept, [unsettled, settled].concat());
    }
}

fn settlement(
    delivery_tag: u64,
    multiple: bool,
    outcome: DeliveryState,
    may_reject: bool,
) -> Method<'static> {
    let requeue: bool = outcome == DeliveryState::Requeued;
    match outcome {
        DeliveryState::Acked => basic::Ack {
            delivery_tag,
            multiple,
            ..Default::default()
        }
        .into(),
        _ if may_reject && !multiple => basic::Reject {
            delivery_tag,
            requeue,
            ..Default::default()
        }
        .into(),
        _ => basic::Nack {
            delivery_tag,
            multiple,
            requeue,
            ..Default::default()
        }
        .into(),
    }
}
