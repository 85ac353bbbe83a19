//! The task that declares and deletes the same queues, many calls at once.

use std::time::Duration;

use amqp_client::{Binding, QueueDeclare, Topology};
use futures_util::FutureExt;
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::progress::Work;
use super::user::User;

/// The name of a queue. It is bound to `amq.direct` with that name.
pub(super) fn scratch(service: usize, number: usize) -> String {
    format!("scratch-{service}-{number}")
}

/// Drops the declaration of a binding whose queue an operator has deleted. The client must bring the queue back, and
/// repeat the binding.
async fn bind_to_deleted(user: &mut User) {
    let (stage, client) = (user.stage.clone(), user.client.clone());
    let name = scratch(user.service.number, 2);
    let queue = Topology::new().queue(QueueDeclare::new(&name).durable());
    let declared = user
        .call("declare", Work::Change(1), 4, client.declare(queue))
        .await;
    if user.value("declare", declared).is_none() {
        return;
    }
    stage.broker.queue(&name).delete();
    let (began, patience) = (
        stage.now(),
        user.random.millis(4 * stage.plan.roads.latency),
    );
    let binding = Binding::queue(&name).to("amq.direct").key(&name);
    let declared = timeout(patience, client.declare(Topology::new().binding(binding))).await;
    if declared.is_err() {
        stage.saw("binding dropped");
    }
    // Nobody learns whether a fault has made the call fail.
    sleep(Duration::from_secs(2)).await;
    let is_certain = user.is_undisturbed(began);
    user.service.tally().scratch[2] = is_certain.then_some(true);
}

pub(super) async fn declarer(mut user: User) {
    if user.random.chance(300) {
        bind_to_deleted(&mut user).await;
    }
    for _ in 0..4 {
        user.begin("changes of the topology");
        let (mut calls, mut last) = (Vec::new(), [None; 2]);
        for place in 0..user.random.index(4) + 1 {
            let (number, exists, mut user) =
                (user.random.index(2), user.random.chance(600), user.fork());
            let name = scratch(user.service.number, number);
            let queue = Topology::new().queue(QueueDeclare::new(&name).durable());
            let binding = Binding::queue(&name).to("amq.direct").key(&name);
            let client = user.client.clone();
            let call = async move {
                match exists {
                    true => client
                        .declare(queue.binding(binding))
                        .await
                        .map_err(|it| format!("{it:#}")),
                    false => client.delete(queue).await.map_err(|it| format!("{it:#}")),
                }
            };
            last[number] = Some((place, exists));
            calls.push(
                async move {
                    user.risk(
                        ["delete", "declare"][usize::from(exists)],
                        Work::Change(4),
                        4,
                        call,
                    )
                    .await
                }
                .boxed(),
            );
        }
        // The calls begin in this order, and a dropped one goes on.
        let results = join_all(calls).await;
        for (number, last) in last.into_iter().enumerate() {
            let Some((place, exists)) = last else {
                continue;
            };
            let is_certain = match &results[place] {
                Some(result) => result.is_ok(),
                None => user.stage.plan.faults == 0,
            };
            user.service.tally().scratch[number] = is_certain.then_some(exists);
        }
        for result in results {
            user.value("a change of the topology", result);
        }
        user.stage.saw("declared and deleted");
        if !user.goes_on(4).await {
            break;
        }
    }
}
