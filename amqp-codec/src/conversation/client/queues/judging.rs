//! Holds each outcome, return and delivery against what the queues must hold.

use super::comparing::compare_address;
use super::order::Reader;
use super::{Place, Published, Queues, Stage};
use crate::conversation::client::mistake::{Mistake, Occasion};
use crate::conversation::client::routes::Name;
use crate::conversation::feature::Feature;
use crate::conversation::message::PERSISTENT;
use crate::conversation::network::ChannelId;
use crate::observer::{Delivery, DeliveryState, Event, Message, Publish, PublishState};

impl Queues {
    pub(in crate::conversation::client) fn judge(
        &mut self,
        connection: usize,
        event: &Event,
    ) -> Result<(), Mistake> {
        match event {
            Event::PublishEnded(publish) => self.publish_ended(publish),
            Event::Returned(returned) => self.returned(connection, &returned.message),
            Event::Delivered(delivery) => self.delivered(connection, delivery),
            Event::DeliveryEnded(delivery) => self.delivery_ended(connection, delivery),
            _ => Ok(()),
        }
    }

    fn find(&mut self, message: &Message) -> Option<(Name, &mut Published)> {
        let id: &Name = message.message_id.as_ref()?;
        Some((id.clone(), self.messages.get_mut(id)?))
    }

    fn publish_ended(&mut self, publish: &Publish) -> Result<(), Mistake> {
        let Some((id, message)) = self.find(&publish.message) else {
            return Ok(());
        };
        message.stage = match publish.state {
            PublishState::Sent => Stage::Sent,
            PublishState::Uncommitted | PublishState::RolledBack => Stage::Void,
            PublishState::Acked if message.lacks_return() => {
                return Err(Mistake::AckedBeforeReturn(id));
            }
            PublishState::Acked | PublishState::Committed => {
                message.is_stored = message.properties.delivery_mode == Some(PERSISTENT);
                Stage::Routed
            }
            PublishState::Nacked | PublishState::Unconfirmed | PublishState::Unknown => {
                message.excuse_all();
                message.may_return &= publish.state != PublishState::Nacked;
                Stage::Routed
            }
        };
        Ok(())
    }

    fn returned(&mut self, connection: usize, returned: &Message) -> Result<(), Mistake> {
        let Some((id, message)) = self.find(returned) else {
            return Ok(());
        };
        if !message.may_return || message.channel != ChannelId::new(connection, returned.channel) {
            return Err(Mistake::UnexpectedReturn(id));
        }
        compare_address(&message.publish, &returned.exchange, &returned.routing_key)
            .map_err(|(part, how)| Mistake::Changed(part, id.clone(), how))?;
        if message.route.values().any(|must| *must) || !message.delivered.is_empty() {
            return Err(Mistake::ReturnedThoughRouted(id));
        }
        (message.is_returned, message.may_return) = (true, false);
        Ok(())
    }

    fn delivered(&mut self, connection: usize, delivery: &Delivery) -> Result<(), Mistake> {
        let channel = ChannelId::new(connection, delivery.message.channel);
        let (Some(id), Some(queue)) = (delivery.message.message_id.clone(), delivery.queue.clone())
        else {
            return Ok(());
        };
        let Some(message) = self
            .messages
            .get_mut(&id)
            .filter(|_| !self.closing.contains(&channel))
        else {
            return Ok(());
        };
        match (message.stage, message.places.get(&queue)) {
            (Stage::Uncommitted | Stage::Void, _) => return Err(Mistake::NotCommitted(id, queue)),
            (_, None) => return Err(Mistake::Misrouted(id, queue)),
            _ if message.is_returned => return Err(Mistake::ReturnedThoughRouted(id)),
            // Its redelivery on another channel can overtake it.
            _ if delivery.state == DeliveryState::Unknown => {
                message.doubt(&queue);
                return Ok(());
            }
            (_, Some(Place::Gone)) => return Err(Mistake::BackAfterSettlement(id, queue)),
            (_, Some(held @ Place::Held(..))) if !self.committing.contains(held) => {
                return Err(Mistake::DeliveredTwice(id, queue));
            }
            (_, Some(_)) => {}
        }
        let is_first: bool = message.delivered.insert(queue.clone());
        let follows_restart: bool = message.occasions.remove(&queue) == Some(Occasion::Restart);
        let held = Place::Held(channel, delivery.tag);
        let was_owed: bool = message.places.insert(queue.clone(), held) == Some(Place::Ready);
        self.checked.deliveries += 1;
        self.checked.after_restart += u64::from(follows_restart && was_owed);
        if self.judges(Feature::Redelivered)
            && !is_first
            && !delivery.redelivered
            && !follows_restart
        {
            return Err(Mistake::NotMarkedRedelivered(id, queue));
        }
        if self.judges(Feature::Order) && is_first && !delivery.redelivered {
            let reader: Reader = delivery.consumer.clone().map(|tag| (channel, tag));
            self.order.judge(id, queue, reader)?;
        }
        Ok(())
    }

    fn delivery_ended(&mut self, connection: usize, delivery: &Delivery) -> Result<(), Mistake> {
        let channel = ChannelId::new(connection, delivery.message.channel);
        let held = Place::Held(channel, delivery.tag);
        let is_committed: bool = self.committing.contains(&held);
        let (Some((id, message)), Some(queue)) = (self.find(&delivery.message), &delivery.queue)
        else {
            return Ok(());
        };
        let next: Place = match delivery.state {
            DeliveryState::NoAck | DeliveryState::Acked | DeliveryState::Discarded => Place::Gone,
            DeliveryState::Requeued | DeliveryState::Unsettled => Place::Ready,
            DeliveryState::Uncommitted | DeliveryState::Unknown => Place::Unknown,
        };
        match message.places.get_mut(queue) {
            Some(place) if *place == held => {
                *place = next;
                if next == Place::Gone {
                    self.settling
                        .entry(channel)
                        .or_default()
                        .push((id, queue.clone()));
                }
            }
            _ if is_committed && next == Place::Gone => {
                return Err(Mistake::BackAfterSettlement(id, queue.clone()));
            }
            _ => {}
        }
        Ok(())
    }
}
