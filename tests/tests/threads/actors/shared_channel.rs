//! Threads share a channel whose buffer is full, while a slow consumer stalls their connection.
//! This is where the driver could lose a wake-up.

use std::sync::Arc;

use amqp_client::prelude::*;
use amqp_client::{ConfirmChannel, Connection, Outcome, Overflow};
use futures_util::future::join_all;
use tokio::task::JoinSet;

use super::actor::Actor;

const WRITERS: u8 = 3;
const MESSAGES_PER_WRITER: u8 = 20;

pub(super) async fn share(mut actor: Actor) -> Option<()> {
    // A `Connection` does not recover from a fault.
    if !actor.world.plan.is_calm() {
        return None;
    }
    let queue = actor.world.broker.queue(&actor.queue);
    assert!(queue.declare());
    let (near, far) = tokio::io::duplex(actor.rng.usize(200..4000));
    actor.world.at_broker(|| actor.world.broker.serve(far));
    let options = ConnectOptions::new().outgoing_buffer(actor.rng.usize(1..2000));
    let connection = Connection::open_over(near, options).await.unwrap();

    let reading = connection.open_channel().await.unwrap();
    let consume = Consume::new(&actor.queue)
        .prefetch(0)
        .budget(actor.rng.usize(1..2000), Overflow::StallConnection);
    let mut consumer = reading.consume(consume).await.unwrap();
    let writing = connection.open_channel().await.unwrap();
    let writing = Arc::new(writing.confirm_select().await.unwrap());
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        writers.spawn(write(actor.fork(), writing.clone(), writer));
    }

    let mut next = [0; WRITERS as usize];
    for _ in 0..WRITERS * MESSAGES_PER_WRITER {
        let delivery = consumer.next().await.unwrap().unwrap();
        let &[writer, number, ..] = delivery.body() else {
            panic!("the body is cut off");
        };
        let expected = &mut next[usize::from(writer)];
        assert_eq!(number, *expected, "the order of writer {writer}");
        *expected += 1;
        actor.dawdle().await;
        delivery.ack().unwrap();
    }
    writers.join_all().await;

    match actor.rng.bool() {
        true => connection.flush().await.unwrap(),
        false => connection.close().await.unwrap(),
    }
    assert_eq!(queue.ready() + queue.unacked(), 0, "an ack has not arrived");
    Some(())
}

async fn write(mut actor: Actor, channel: Arc<ConfirmChannel>, writer: u8) {
    let numbers = Vec::from_iter(0..MESSAGES_PER_WRITER);
    for group in numbers.chunks(actor.rng.usize(1..20)) {
        let mut confirms = Vec::new();
        for number in group {
            let message = Message::new([writer, *number].repeat(50));
            confirms.push(channel.publish("", &actor.queue, message).await.unwrap());
        }
        for outcome in join_all(confirms).await {
            assert_eq!(outcome, Outcome::Acked);
        }
    }
}
