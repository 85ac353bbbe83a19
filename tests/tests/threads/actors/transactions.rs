use std::collections::BTreeSet;

use amqp_client::prelude::*;

use super::actor::{Actor, MESSAGES, Repeats, message};
use crate::world::{Number, World, number};

const MESSAGES_PER_COMMIT: usize = 3;

/// A commit stores all its messages. One that has surely failed stores none.
pub(super) async fn transact(mut actor: Actor, client: Client) -> Option<()> {
    actor.declare(&client, QueueType::Classic).await?;
    let world = actor.world.clone();
    let queue = actor.queue.clone();
    let mut transaction = client.transaction();
    for first in (0..MESSAGES).step_by(MESSAGES_PER_COMMIT) {
        let numbers = Vec::from_iter(first..first + MESSAGES_PER_COMMIT);
        for number in &numbers {
            world.accept(transaction.publish(&queue, &queue, message(*number)).await)?;
            actor.dawdle().await;
        }

        match transaction.commit().await {
            Err(error @ (CommitError::NotCommitted(_) | CommitError::NotSent(_))) => {
                world.accept::<()>(Err(error));
                let queue = queue.clone();
                world.check_last(move |world| {
                    let stored = world.stored(&queue);
                    let has_none = !numbers.iter().any(|number| stored.contains(number));
                    assert!(
                        has_none,
                        "{numbers:?} are not committed, but {queue} has {stored:?}"
                    );
                });
            }
            committed => check_commit(&world, &queue, &numbers, committed),
        }
    }
    Some(())
}

/// Moves each message to another queue, with the ack and the publish in one commit.
pub(super) async fn relay(mut actor: Actor, client: Client) -> Option<()> {
    let mut target = actor.fork();
    target.queue += ".out";
    actor.declare(&client, QueueType::Classic).await?;
    target.declare(&client, QueueType::Classic).await?;
    actor.fill();
    let queues = vec![actor.queue.clone(), target.queue.clone()];
    actor.account_for_messages(queues, Repeats::OnlyAfterAFault);

    let options = Consume::new(&actor.queue).prefetch(actor.rng.u16(1..5));
    let mut subscription = actor.world.accept(client.consume_tx(options).await)?;
    let mut moved = BTreeSet::new();
    while moved.len() < MESSAGES {
        let mut delivery = subscription.next().await?;
        let number = number(delivery.body());
        delivery
            .publish("", &target.queue, message(number))
            .unwrap();
        actor.dawdle().await;
        if actor.one_in(8) {
            continue;
        }

        moved.insert(number);
        let Actor { world, queue, .. } = target.fork();
        let commit = async move {
            let committed = delivery.commit(Verdict::Ack).await;
            check_commit(&world, &queue, &[number], committed);
        };
        match actor.rng.bool() {
            true => commit.await,
            false => drop(tokio::spawn(commit)),
        }
    }
    Some(())
}

fn check_commit(
    world: &World,
    queue: &str,
    numbers: &[Number],
    committed: Result<Committed, CommitError>,
) {
    match committed {
        Ok(_) => world.assert_stored(queue, numbers),
        Err(error) => assert!(!world.plan.is_strict(), "{error:?}"),
    }
    world.step();
}
