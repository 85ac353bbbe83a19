//! The queues of the services on a cluster, and which of them the outage touches.

use amqp_client::Error;
use fastrand::Rng;

use super::program::Program;
use crate::outage::Node;
use crate::queues::{Kind, Queue};

/// None has a low delivery limit, because an outage can lose dead letters.
pub(super) fn queues() -> Vec<Queue> {
    [Kind::Classic, Kind::Quorum, Kind::Stream]
        .map(Queue::private)
        .into()
}

/// Gives each queue a home on another node. The client is connected to `node`.
pub(super) async fn place(program: &Program, node: Node, rng: &mut Rng) -> Result<(), Error> {
    let (outage, vhost) = (program.seed.outage(), &program.seed.vhost);
    let mut homes = [Node::Victim, Node::Refuge, Node::Third];
    rng.shuffle(&mut homes);
    let queues = program.queues.iter().zip(homes);
    for (queue, home) in queues.chain([(&program.results, Node::Refuge)]) {
        outage.place(vhost, queue.declaration(), home).await?;
        if queue.kind != Kind::Classic || home == Node::Victim || outage.strands(node) {
            program.history().exposed.insert(queue.name.clone());
        }
    }
    Ok(())
}
