//! What a client promises about its end.

use std::time::Duration;

use amqp_client::prelude::*;
use tokio::sync::broadcast;
use tokio::time::timeout;

use crate::network::Network;
use crate::world::World;

/// With `first_attempt`, a first call is dropped after that time.
pub(crate) async fn close(
    world: &World,
    network: &Network,
    client: Client,
    first_attempt: Option<Duration>,
) {
    let unconfirmed = world.unconfirmed.lock().unwrap().clone();
    world.begin_ending();
    if let Some(time) = first_attempt {
        drop(timeout(time, client.close()).await);
    }
    let closed = client.close().await;

    assert!(client.state().borrow().is_closed());
    if world.plan.is_calm() {
        closed.unwrap();
        assert_eq!(
            network.used_but_unclosed(),
            None,
            "a connection is open after `close`"
        );
        for (queue, number) in unconfirmed {
            world.assert_stored(&queue, &[number]);
        }
    }
}

/// Checks the order of all events, and notes the losses for the last checks.
pub(crate) fn read_events(world: &World, mut receiver: broadcast::Receiver<ClientEvent>) {
    let mut others = Vec::new();
    while !receiver.is_empty() {
        match receiver.try_recv().unwrap() {
            ClientEvent::MessagesLost { queue, count, .. } => {
                let mut losses = world.reported_losses.lock().unwrap();
                let sum = losses.entry(queue.to_string()).or_insert(Some(0));
                *sum = sum.zip(count).map(|(sum, count)| sum + count);
            }
            event => others.push(event),
        }
    }

    let closed = others
        .iter()
        .position(|event| matches!(event, ClientEvent::Closed));
    assert_eq!(
        closed,
        Some(others.len() - 1),
        "`Closed` is not last: {others:?}"
    );
    for event in others {
        match event {
            ClientEvent::Disconnected(_) | ClientEvent::NotRenewed { .. }
                if world.plan.is_strict() =>
            {
                panic!("an event without a fault: {event:?}");
            }
            ClientEvent::Disconnected(_) => world.reach("a reconnect"),
            _ => {}
        }
    }
}
