use std::future::pending;
use std::rc::Rc;
use std::time::Duration;

use amqp_codec::{MethodId, short};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::stage::{Stage, at_each_point};
use crate::client::session::quarantine::Suspect;
use crate::prelude::*;

/// The queue `fragile` has so many messages, and drops each that goes back twice more.
fn with_fragile_messages(count: usize) -> Rc<Stage> {
    let stage = Stage::new();
    let queue = QueueDeclare::new("fragile").durable();
    stage.declare(queue.queue_type(QueueType::Quorum).delivery_limit(2));
    let take = |_| {
        stage.broker.queue("fragile").put("tea");
        stage.run(stage.client.get("fragile")).unwrap().unwrap()
    };
    let deliveries: Vec<_> = (0..count).map(take).collect();
    for delivery in deliveries {
        assert_eq!(delivery.requeue_as_failed(), Settled::Sent);
    }
    stage.run_tasks();
    stage
}

fn fragile_messages_in_the_end(stage: &Stage) -> usize {
    stage.run_tasks_for(Duration::from_secs(5));
    stage.broker.queue("fragile").ready()
}

#[test]
fn the_stop_of_a_worker_counts_once_against_the_delivery_limit() {
    at_each_point(|point| {
        let stage = with_fragile_messages(1);
        let worker = stage.client.worker("fragile").dead_letter_failures();
        let worker = worker.retries(1, Duration::from_secs(3600));
        let (stop, stopped) = oneshot::channel::<()>();
        let fail = |_| async { Err::<(), _>("no") };
        let mut run = Box::pin(worker.run(fail, async { drop(stopped.await) }));
        start(&stage, &mut run);

        drop(stop);
        stage.interrupt(point, run, |_| {})?.unwrap();

        assert_eq!(fragile_messages_in_the_end(&stage), 1, "point {point}");
        Some(())
    });
}

#[test]
fn the_drop_of_a_worker_counts_once_against_the_delivery_limit() {
    at_each_point(|point| {
        let stage = with_fragile_messages(1);
        let worker = stage.client.worker("fragile").dead_letter_failures();
        let worker = worker.consume_options(Consume::requeue_dropped);
        let hold = |delivery| async move {
            let _held = delivery;
            pending::<Result<(), String>>().await
        };
        let mut run = Box::pin(worker.run(hold, pending()));
        start(&stage, &mut run);

        stage.interrupt(point, async { drop(run) }, |_| {})?;

        assert_eq!(fragile_messages_in_the_end(&stage), 1, "point {point}");
        Some(())
    });
}

/// Runs a worker until its handler has got the message.
fn start(stage: &Stage, run: &mut (impl Future + Unpin)) {
    for _ in 0..10 {
        assert!(stage.poll(run).is_pending());
        stage.run_tasks();
    }
    assert_eq!(stage.broker.queue("fragile").unacked(), 1);
}

#[test]
fn a_requeue_does_not_overtake_the_cancel_of_another_thread() {
    at_each_point(|point| {
        let stage = with_fragile_messages(2);
        let mut subscription = stage.consume(Consume::new("fragile"));
        let [first, second] = [(); 2].map(|()| stage.run(subscription.next()).unwrap());
        drop(subscription);

        stage.interrupt(point, async { first.requeue() }, move |_| {
            assert_eq!(second.requeue(), Settled::Sent);
        })?;

        assert_eq!(fragile_messages_in_the_end(&stage), 2, "point {point}");
        Some(())
    });
}

/// The spare connection, on which a suspect is tried, cannot read such a queue.
#[test]
fn an_exclusive_queue_is_read_while_another_thread_ends_its_quarantine() {
    at_each_point(|point| {
        let stage = Stage::new();
        stage.declare(QueueDeclare::new("own").exclusive());
        let suspect = Suspect::reading(&(MethodId::BASIC_GET, short!("own")));
        stage.client.parts.connections.quarantine.add(&suspect);

        let got = stage.interrupt(point, stage.client.get("own"), |stage| {
            let other = stage.client.get("own");
            // At some points, that call has to wait for the interrupted one.
            let _ = stage.run(async { timeout(Duration::from_secs(1), other).await });
        })?;

        assert!(matches!(got, Ok(None)), "point {point}: {got:?}");
        Some(())
    });
}
