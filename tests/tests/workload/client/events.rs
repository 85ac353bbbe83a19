//! Checks that each trouble that the client reports has a cause.

use amqp_client::prelude::*;
use amqp_tests::Version;
use tokio::sync::broadcast::Receiver;

use super::program::Program;
use crate::outage::Outage;
use crate::queues::Kind;
use crate::seed::Seed;
use crate::verdict::ensure;

/// Runs until an event has no cause.
pub(super) async fn judge(
    program: &Program,
    mut events: Receiver<ClientEvent>,
) -> Result<(), Error> {
    let mut disconnects = 0;
    loop {
        let event = events.recv().await.map_err(Error::other)?;
        let mut history = program.history();
        let has_cause = match &event {
            ClientEvent::Disconnected(_) => {
                disconnects += 1;
                disconnects <= history.cuts()
            }
            ClientEvent::MessageTooLarge { message, .. } => history.report(message),
            ClientEvent::StreamReplaced { queue, .. } => {
                let queue = queue.to_string();
                history.was_deleted(&queue)
                    || may_deliver_discarded(&program.seed) && history.has_reused_offset(&queue)
            }
            ClientEvent::MessagesLost { queue: name, .. } => {
                let mut queues = program.queues.iter();
                match queues.find(|queue| queue.name == name.to_string()) {
                    // The dead letters show whether a quorum queue had a cause.
                    Some(queue) => {
                        queue.kind == Kind::Quorum
                            || history.was_deleted(&queue.name)
                            || history.readers_without_acks(queue).count() > 0
                    }
                    None => may_lose_new_queues(&program.seed),
                }
            }
            _ => true,
        };
        ensure(has_cause, || format!("nothing explains {event:?}"))?;
    }
}

/// After a partition, the old leader of a stream can deliver what the new one has replaced.
fn may_deliver_discarded(seed: &Seed) -> bool {
    has_met_partition(seed) && seed.version == Version::V4_3
}

/// A split Mnesia forgets what a worker has declared in the minority.
fn may_lose_new_queues(seed: &Seed) -> bool {
    has_met_partition(seed) && seed.version == Version::V4_0
}

fn has_met_partition(seed: &Seed) -> bool {
    let outage = seed.verdict.outage.as_deref();
    outage.is_some_and(Outage::has_partitioned)
}
