//! The features that RabbitMQ 4.3 denies unless its configuration permits them.

use std::fmt::{self, Display};

/// A feature for [`Builder::permit_deprecated`](crate::Builder::permit_deprecated). It displays as
/// its name in RabbitMQ's configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum DeprecatedFeature {
    /// `transient_nonexcl_queues`: queues that are neither durable nor exclusive.
    TransientQueues,
    /// `queue_master_locator`: the queue argument `x-queue-master-locator`.
    QueueMasterLocator,
    /// `global_qos`: a prefetch that all consumers of a channel share.
    GlobalQos,
}

impl Display for DeprecatedFeature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::TransientQueues => "transient_nonexcl_queues",
            Self::QueueMasterLocator => "queue_master_locator",
            Self::GlobalQos => "global_qos",
        })
    }
}
