//! The queue of a world, and the names around it.

use std::time::Duration;

use amqp_client::{QueueDeclare, QueueOverflow, QueueType};

use crate::words::{DeadLetters, Event, Kind, Obstacle, Property, Stated, Version};
use crate::world::World;

/// The routing key of all messages.
pub(crate) const KEY: &str = "order.created";
/// The size of a message's body.
pub(crate) const BODY_BYTES: usize = 100;

const EXPIRES: Duration = Duration::from_secs(5);
pub(crate) const MESSAGE_TTL: Duration = Duration::from_secs(40);
pub(crate) const CONSUMER_TIMEOUT: Duration = Duration::from_secs(8);

#[derive(Clone)]
pub(crate) struct Queue {
    world: World,
    /// Also the name of the exchange before the queue.
    pub(crate) name: String,
}

impl Queue {
    pub(crate) fn new(world: World) -> Self {
        let name = format!("no-harm-{}", fastrand::u32(..));
        Self { world, name }
    }

    /// The name of the dead-letter exchange, and of its queue.
    pub(crate) fn dead(&self) -> String {
        format!("{}.dead", self.name)
    }

    /// The queue whose dead letters come to this one.
    pub(crate) fn upstream(&self) -> String {
        format!("{}.upstream", self.name)
    }

    /// Where a worker parks messages.
    pub(crate) fn parked(&self) -> String {
        format!("{}.parked", self.name)
    }

    /// The type and the consumer timeout.
    pub(crate) fn partial_declaration(&self) -> QueueDeclare {
        let world = self.world;
        let queue = QueueDeclare::new(&self.name).durable();
        let queue = queue.queue_type(match world.kind {
            Kind::Quorum => QueueType::Quorum,
            Kind::Classic => QueueType::Classic,
        });

        let can_time_out = world.kind == Kind::Quorum || world.version == Version::V4_0;
        match world.event {
            Event::SlowCall | Event::AllSlow | Event::OutageTimeouts if can_time_out => {
                queue.consumer_timeout(CONSUMER_TIMEOUT)
            }
            _ => queue,
        }
    }

    pub(crate) fn declaration(&self) -> QueueDeclare {
        let queue = match self.world.dead_letters {
            DeadLetters::Dropped => self.partial_declaration(),
            DeadLetters::ByKey => self.partial_declaration().dead_letter_exchange(self.dead()),
        };
        let queue = match self.world.obstacle {
            Obstacle::FullQueue => queue
                .max_length(self.world.messages().into())
                .overflow(QueueOverflow::RejectPublish),
            Obstacle::Open | Obstacle::Alarm => queue,
        };
        match self.world.property {
            _ if self.world.stated == Stated::AllButPolicy => queue,
            Property::Ordinary => queue,
            Property::AutoDelete => queue.auto_delete(),
            Property::SingleActive => queue.single_active_consumer(),
            Property::Expires => queue.expires(EXPIRES),
            Property::Ttl => queue.message_ttl(MESSAGE_TTL),
            Property::Bytes => {
                let bodies = u64::from(self.world.messages()) * BODY_BYTES as u64;
                let queue = queue.max_length_bytes(bodies + bodies / 2);
                queue.delivery_limit(1_000_000)
            }
            Property::Limit0 => queue.delivery_limit(0),
            Property::Limit1 => queue.delivery_limit(1),
            Property::Limit2 => queue.delivery_limit(2),
            Property::Limit5 => queue.delivery_limit(5),
            Property::Unlimited => queue.argument("x-delivery-limit", -1i64),
            Property::Delayed => queue
                .argument("x-delayed-retry-type", "failed")
                .argument("x-delayed-retry-min", 2000i64)
                .argument("x-delayed-retry-max", 6000i64),
        }
    }

    /// The definition of the queue's policy, in JSON.
    pub(crate) fn policy(&self) -> Option<String> {
        let property = self.world.property;
        (self.world.stated == Stated::AllButPolicy).then(|| match property.low_limit() {
            Some(limit) => format!(r#"{{"delivery-limit": {limit}}}"#),
            None if property == Property::Expires => {
                format!(r#"{{"expires": {}}}"#, EXPIRES.as_millis())
            }
            None => panic!("no policy is written for {property:?}"),
        })
    }
}
