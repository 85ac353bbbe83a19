//! Many messages to send while the broker is frozen. `AMQP_FLOOD_MESSAGES` (default 20,000) says how many.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use amqp_client::client::{ClientOptions, FailureReason, Publisher};
use amqp_client::{ConnectOptions, Message, QueueDeclare, Topology};
use amqp_tests::process::{given, run_alone};
use amqp_tests::{Broker, Version, drain};
use peak_alloc::PeakAlloc;

use crate::fixtures::environment::number;
use crate::support::*;

const TASKS: usize = 10_000;

/// The pages of the process would also count the tasks' own messages, of which up to 40 MiB exist
/// at a time, depending on the speed of the machine.
#[global_allocator]
static HEAP: PeakAlloc = PeakAlloc;

struct Flood {
    /// The next message.
    next: AtomicUsize,
    /// For each message whether its outcome is unknown.
    may_arrive: Box<[AtomicBool]>,
}

impl Flood {
    /// Publishes the messages of this range in [`TASKS`] tasks. None of them is confirmed.
    async fn publish_all(self: &Arc<Self>, publisher: &Publisher, numbers: Range<usize>) {
        self.next.store(numbers.start, Ordering::Relaxed);
        let tasks =
            (0..TASKS).map(|_| tokio::spawn(self.clone().publish(publisher.clone(), numbers.end)));
        for task in tasks.collect::<Vec<_>>() {
            task.await.unwrap();
        }
    }

    /// Publishes messages one after the other, until none is left.
    async fn publish(self: Arc<Self>, publisher: Publisher, end: usize) {
        loop {
            let number = self.next.fetch_add(1, Ordering::Relaxed);
            if number >= end {
                return;
            }
            let body = [(number as u32).to_be_bytes(); 1024].concat();
            let publish = publisher.publish("", "q", Message::new(body));
            let outcome = soon("an outcome", publish).await;
            match outcome.expect_err("the broker is frozen").reason {
                FailureReason::Unknown(_) => self.may_arrive[number].store(true, Ordering::Relaxed),
                FailureReason::NotSent(_) => {}
                reason => panic!("{reason}"),
            }
        }
    }
}

#[tokio::test]
async fn memory_is_flat_while_the_broker_is_frozen_and_everything_settles_on_v4_3() {
    let test =
        "stress::flood::memory_is_flat_while_the_broker_is_frozen_and_everything_settles_on_v4_3";
    match given() {
        None => run_alone(test, "").await,
        Some(_) => flood().await,
    }
}

async fn flood() {
    let messages = number("AMQP_FLOOD_MESSAGES", 20_000) as usize;
    let node = Broker::start(Version::V4_3).await;
    let address = node.address();
    let connect = ConnectOptions::new()
        .address(address.ip().to_string(), address.port())
        .heartbeat(1);
    let client = crate::support::connect(ClientOptions::new(connect)).await;
    let queue = QueueDeclare::new("q").durable();
    client.declare(Topology::new().queue(queue)).await.unwrap();
    let publisher = client.publisher().deadline(Duration::from_secs(1));
    publisher.publish("", "q", message("first")).await.unwrap();

    node.pause();
    let flood = Arc::new(Flood {
        next: AtomicUsize::new(0),
        may_arrive: (0..messages).map(|_| AtomicBool::new(false)).collect(),
    });
    flood.publish_all(&publisher, 0..TASKS).await;
    // The client's buffers have had their memory by now. All other messages together would need 40 MiB or more.
    let before = HEAP.current_usage();
    flood.publish_all(&publisher, TASKS..messages).await;
    let grown = HEAP.current_usage().saturating_sub(before) >> 20;
    node.resume();

    let publisher = client.publisher().deadline(Duration::from_secs(60));
    publisher.publish("", "q", message("last")).await.unwrap();
    assert_eq!(client.metrics().in_flight, 0);
    client.close().await.unwrap();
    let arrived = drain(address, "/", "q").await;
    let may_arrive = |number: usize| flood.may_arrive[number].load(Ordering::Relaxed);
    let unknown = (0..messages).filter(|number| may_arrive(*number)).count();
    println!(
        "{messages} failed at the deadline, {unknown} of them unknown, {} arrived; {grown} MiB more memory",
        arrived.len() - 2
    );
    for message in arrived {
        if let Some(number) = message
            .body
            .first_chunk()
            .filter(|_| message.body.len() == 4096)
        {
            let number = u32::from_be_bytes(*number);
            assert!(
                may_arrive(number as usize),
                "{number} was said to be not sent"
            );
        }
    }
    assert!(grown < 4, "{grown} MiB more");
}
