use std::thread;

use amqp_client::prelude::*;

use super::actor::{Actor, MESSAGES, message};
use super::consuming::ended;
use crate::world::number;

const ROUNDS: usize = MESSAGES / 3;

/// The application deletes its queue, and the client must not bring it back.
pub(super) async fn declare_and_delete(mut actor: Actor, client: Client) -> Option<()> {
    let world = actor.world.clone();
    let queue = actor.queue.clone();
    for number in 0..ROUNDS {
        actor.declare(&client, QueueType::Classic).await?;
        let outcome = client
            .publisher()
            .publish(&queue, &queue, message(number))
            .await;
        actor.check_outcome(number, outcome);
        actor.dawdle().await;

        let topology = Topology::new().queue(QueueDeclare::new(&queue));
        world.accept(client.delete(topology).await)?;
        assert!(
            !world.broker.queue(&queue).exists(),
            "{queue} is not deleted"
        );
    }
    world.check_last(move |world| assert!(!world.broker.queue(&queue).exists(), "{queue} is back"));
    Some(())
}

/// Somebody else deletes the queue of a subscription, beside a publish. The client must bring back
/// the queue, its binding and the consumer.
pub(super) async fn outlive_deletion(mut actor: Actor, client: Client) -> Option<()> {
    let kind = actor.classic_or_quorum();
    actor.declare(&client, kind).await?;
    let world = actor.world.clone();
    let queue = actor.queue.clone();
    let mut subscription = world.accept(client.consume(Consume::new(&queue)).await)?;
    let publisher = client.publisher();

    for round in 1..=ROUNDS / 2 {
        let delay = actor.up_to_millis(2);
        let at_broker = world.broker.queue(&queue);
        let deletion = thread::spawn(move || {
            thread::sleep(delay);
            at_broker.delete()
        });
        // This message can be returned, or deleted with the queue.
        drop(publisher.publish(&queue, &queue, message(0)).await);
        assert!(deletion.join().unwrap());
        world.step();

        while let Err(failure) = publisher.publish(&queue, &queue, message(round)).await {
            if !matches!(failure.reason, FailureReason::Unroutable { .. }) {
                actor.check_reason(&failure.reason);
                return None;
            }
            actor.dawdle().await;
        }
        loop {
            let Some(delivery) = subscription.next().await else {
                return ended(&world, &subscription);
            };
            delivery.ack();
            if number(delivery.body()) == round {
                break;
            }
        }
        world.reach("a deleted queue that came back");
        world.step();
    }
    Some(())
}
