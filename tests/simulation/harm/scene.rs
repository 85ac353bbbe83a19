//! What the processes of one run share.

use std::collections::HashSet;
use std::sync::{Arc, Mutex};

use amqp_client::proto::ChannelId;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::node::Node;
use crate::queue::Queue;
use crate::world::World;

/// The handler has finished with one message.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Call {
    pub(crate) id: u32,
    pub(crate) start: Instant,
    pub(crate) end: Instant,
}

pub(crate) struct Scene {
    pub(crate) world: World,
    pub(crate) queue: Queue,
    pub(crate) node: Node,
    pub(crate) start: Instant,
    /// Stops all processes for good.
    pub(crate) end: CancellationToken,
    /// Is cancelled in the first call for the marked message, or when a listing shows a message.
    pub(crate) event_has_come: CancellationToken,
    /// The channels on which messages have come before the event.
    pub(crate) channels: Mutex<HashSet<ChannelId>>,
    /// In the order of their ends.
    pub(crate) calls: Mutex<Vec<Call>>,
    busy_until: Mutex<Instant>,
}

impl Scene {
    pub(crate) fn begin(world: World, queue: Queue, node: Node) -> Arc<Self> {
        let start = Instant::now();
        Arc::new(Self {
            world,
            queue,
            node,
            start,
            end: CancellationToken::new(),
            event_has_come: CancellationToken::new(),
            channels: Mutex::default(),
            calls: Mutex::default(),
            busy_until: Mutex::new(start + world.outage()),
        })
    }

    /// The time from which the programs count as idle.
    pub(crate) fn busy_until(&self) -> Instant {
        *self.busy_until.lock().unwrap()
    }

    pub(crate) fn stay_busy_until(&self, time: Instant) {
        let mut busy_until = self.busy_until.lock().unwrap();
        *busy_until = time.max(*busy_until);
    }
}
