//! A client with a steady trickle of messages through queues on different nodes.

use std::sync::Arc;
use std::time::Duration;

use amqp_client::prelude::*;
use futures_util::future::{join_all, try_join_all};
use tokio::time::timeout;

use super::debts::Debts;
use super::lane::{Lane, Task};
use super::pauses::Pauses;
use super::troubles::Holds;
use crate::outage::{Node, Phase};
use crate::queues::{Kind, Queue};
use crate::seed::Seed;
use crate::set_aside::Reason;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// It is connected to the node that goes away.
    OnVictim,
    Elsewhere,
    /// It starts while the node is away.
    Late,
}

impl Role {
    fn first_node(self) -> Node {
        match self {
            Role::OnVictim => Node::Victim,
            Role::Elsewhere => Node::Third,
            Role::Late => Node::Refuge,
        }
    }

    /// The task, the type of the queue and its home, for each lane.
    fn lanes(self) -> &'static [(Task, Kind, Node)] {
        match self {
            Role::OnVictim => &[
                (Task::Subscribe, Kind::Quorum, Node::Third),
                (Task::Subscribe, Kind::Stream, Node::Victim),
                (Task::Subscribe, Kind::Classic, Node::Victim),
                (Task::Park, Kind::Quorum, Node::Victim),
                (Task::Exclusive, Kind::Classic, Node::Victim),
                (Task::AutoDelete, Kind::Classic, Node::Victim),
            ],
            Role::Elsewhere => &[
                (Task::Subscribe, Kind::Quorum, Node::Victim),
                (Task::Subscribe, Kind::Stream, Node::Victim),
                (Task::Subscribe, Kind::Classic, Node::Victim),
                (Task::Subscribe, Kind::Classic, Node::Refuge),
                (Task::Broadcast, Kind::Classic, Node::Third),
            ],
            Role::Late => &[
                (Task::Subscribe, Kind::Classic, Node::Victim),
                (Task::Subscribe, Kind::Classic, Node::Third),
                (Task::Work, Kind::Quorum, Node::Third),
            ],
        }
    }
}

pub(super) async fn run(seed: Arc<Seed>, role: Role, holds: Holds, pauses: &Pauses) -> Option<()> {
    let debts = Debts::watch(&seed);
    let lanes = role.lanes().iter().map(|&(task, kind, home)| Lane {
        name: format!(
            "{:?}, {role:?}: {task:?}, {kind:?} on {home:?}",
            seed.outage().trouble
        ),
        seed: seed.clone(),
        debts: debts.clone(),
        first_node: role.first_node(),
        task,
        queue: Queue::private(kind),
        home,
        client: Default::default(),
        state: Default::default(),
    });
    let lanes: Vec<_> = lanes.map(Arc::new).collect();
    let prepare = try_join_all(lanes.iter().map(|lane| lane.prepare()));
    seed.verdict
        .require(0, "placing the queues", prepare)
        .await?;

    let client = act(&seed, role, &lanes, holds);
    seed.outage()
        .balance(&seed.proxy, role.first_node(), client)
        .await;

    let mut faults = Vec::new();
    for lane in &lanes {
        pauses.add(lane.name.clone(), lane.state().longest);
        faults.extend(lane.state().fault.take());
    }
    if !faults.is_empty() {
        seed.verdict.fault(0, faults.join("\n  "));
    } else if lanes.iter().any(|lane| lane.state().has_resumed_late) {
        seed.verdict.set_aside(Reason::ResumedLate);
    }
    faults.is_empty().then_some(())
}

async fn act(seed: &Seed, role: Role, lanes: &[Arc<Lane>], holds: Holds) {
    let Holds {
        departure,
        comeback,
    } = holds;
    let departure = (role != Role::Late).then_some(departure);
    if role == Role::Late {
        seed.outage().reached(Phase::Away).await;
    }
    // The default delays grow beyond the margin that the control allows.
    let options = ClientOptions::new(seed.options.clone())
        .backoff(Duration::from_millis(50), Duration::from_millis(500));
    let client = Client::start(options).unwrap();
    let laps = join_all(lanes.iter().map(|lane| {
        lane.client.get_or_init(|| client.clone());
        lane.run(departure.clone(), comeback.clone())
    }));
    drop((departure, comeback));
    tokio::select! {
        _ = laps => {}
        () = serve(&client), if role == Role::OnVictim => {}
    }
    // The broker does not finish a close while it still looks for a queue of the victim.
    let _ = timeout(Duration::from_secs(1), client.close()).await;
}

/// A server gets no requests here. It is one more part of the client with a queue on the victim.
async fn serve(client: &Client) {
    let answer = async |_| Ok::<_, Error>(Message::new(""));
    let _ = client
        .server("requests-classic-queue")
        .run(answer, std::future::pending())
        .await;
    std::future::pending().await
}
