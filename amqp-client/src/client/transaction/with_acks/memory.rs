//! What the commits of a subscription keep from one to the next.

use std::sync::{Arc, Weak};

use super::pauses::Pauses;
use crate::client::consume::committer::Committer;
use crate::client::transaction::full_queues::{FullQueues, Gates};
use crate::client::transaction::precheck::Precheck;
use crate::mutex::Mutex;

/// Gives each delivery the memory of its channel.
pub(super) struct Memory {
    subscription: Arc<SubscriptionMemory>,
    /// A strong reference to a committer would keep its channel open.
    channels: Vec<(Weak<Committer>, Arc<ChannelMemory>)>,
}

/// What stays true after a reconnect.
pub(super) struct SubscriptionMemory {
    pub(super) precheck: Precheck,
    pub(super) full_queues: Mutex<FullQueues>,
}

/// What ends with a channel, as its delivery tags do.
pub(super) struct ChannelMemory {
    pub(super) subscription: Arc<SubscriptionMemory>,
    pub(super) gates: Mutex<Gates>,
    pub(super) pauses: Mutex<Pauses>,
}

impl Memory {
    pub(super) fn new() -> Self {
        Memory {
            subscription: Arc::new(SubscriptionMemory {
                precheck: Precheck::new(),
                full_queues: Mutex::default(),
            }),
            channels: Vec::new(),
        }
    }

    #[inline]
    pub(super) fn of_channel(&mut self, committer: &Arc<Committer>) -> Arc<ChannelMemory> {
        let mut channels = self.channels.iter();
        match channels.rfind(|(known, _)| known.as_ptr() == Arc::as_ptr(committer)) {
            Some((_, memory)) => memory.clone(),
            None => self.add_channel(committer),
        }
    }

    #[cold]
    fn add_channel(&mut self, committer: &Arc<Committer>) -> Arc<ChannelMemory> {
        let memory = Arc::new(ChannelMemory {
            subscription: self.subscription.clone(),
            gates: Mutex::new(Gates::of_consumer(committer.queue.clone())),
            pauses: Mutex::default(),
        });
        self.channels.retain(|(known, _)| known.strong_count() > 0);
        self.channels
            .push((Arc::downgrade(committer), memory.clone()));
        memory
    }
}
