use std::future::{pending, ready};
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
        let (stop, stopped) = oneshot::channel();
        let mut run = Box::pin(run_failing_worker(&stage, stopped));
        start(&stage, &mut run);

        drop(stop);
        stage.interrupt(point, run, |_| {})?.unwrap();

        assert_eq!(fragile_messages_in_the_end(&stage), 1, "point {point}");
        Some(())
    });
}

#[test]
fn the_drop_of_a_worker_counts_once_for_a_message_in_its_handler() {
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

/// On one thread, the tasks of a dropped worker give their messages up before they are aborted.
/// From a queue they requeue them, which RabbitMQ 4.3 does not count. From a stream they report them.
#[test]
fn a_dropped_worker_gives_up_a_message_that_waits_for_its_retry() {
    for is_stopped_first in [false, true] {
        let stage = Stage::new();
        stage.declare(
            QueueDeclare::new("fragile")
                .durable()
                .queue_type(QueueType::Stream),
        );
        let (stop, stopped) = oneshot::channel();
        let mut run = Box::pin(run_failing_worker(&stage, stopped));
        poll_for_a_while(&stage, &mut run);
        stage.broker.queue("fragile").put("tea");
        poll_for_a_while(&stage, &mut run);

        if is_stopped_first {
            drop(stop);
            assert!(stage.poll(&mut run).is_pending());
        }
        drop(run);
        stage.run_tasks();

        assert_eq!(stage.client.metrics().losses, 1, "{is_stopped_first}");
    }
}

#[test]
fn the_drop_of_a_worker_counts_once_for_a_message_that_waits_for_its_retry() {
    at_each_point(|point| {
        let stage = with_fragile_messages(1);
        let (_stop, stopped) = oneshot::channel();
        let mut run = Box::pin(run_failing_worker(&stage, stopped));
        start(&stage, &mut run);

        stage.interrupt(point, async { drop(run) }, |_| {})?;

        assert_eq!(fragile_messages_in_the_end(&stage), 1, "point {point}");
        Some(())
    });
}

/// A caller that is running at the drop is not aborted at once, and must not take it for a stop.
#[test]
fn the_drop_of_a_worker_does_not_send_the_batch_that_is_being_collected() {
    at_each_point(|point| {
        let stage = Stage::new();
        let (calls, called) = std::sync::mpsc::channel();
        let handle = move |_| ready(calls.send(()));
        let worker = stage.client.worker("work").dead_letter_failures();
        let mut run = Box::pin(worker.run_batches(10, Duration::MAX, handle, pending()));
        poll_for_a_while(&stage, &mut run);
        stage.broker.queue("work").put("tea");

        stage.interrupt_tasks(point, |_| drop(run))?;

        stage.run_tasks_for(Duration::from_secs(5));
        assert_eq!(called.try_iter().count(), 0, "point {point}");
        assert_eq!(stage.broker.queue("work").ready(), 1, "point {point}");
        Some(())
    });
}

/// Each message waits in the worker for a retry that never comes.
async fn run_failing_worker(stage: &Stage, stop: oneshot::Receiver<()>) -> Result<(), Error> {
    let worker = stage.client.worker("fragile").dead_letter_failures();
    let worker = worker.retries(1, Duration::from_secs(3600));
    let fail = |_| async { Err::<(), _>("no") };
    worker.run(fail, async { drop(stop.await) }).await
}

/// Runs a worker until its handler has got the message.
fn start(stage: &Stage, run: &mut (impl Future + Unpin)) {
    poll_for_a_while(stage, run);
    assert_eq!(stage.broker.queue("fragile").unacked(), 1);
}

fn poll_for_a_while(stage: &Stage, run: &mut (impl Future + Unpin)) {
    for _ in 0..10 {
        assert!(stage.poll(run).is_pending());
        stage.run_tasks();
    }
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

#[test]
fn an_auto_delete_queue_is_restored_if_a_subscription_begins_while_the_last_is_dropped() {
    at_each_point(|point| {
        let stage = Stage::new();
        stage.declare(QueueDeclare::new("brief").durable().auto_delete());
        let first = stage.consume(Consume::new("brief"));
        let (result, second) = oneshot::channel();

        stage.interrupt(point, async { drop(first) }, |stage| {
            let client = stage.client.clone();
            let subscribe = async move { result.send(client.consume(Consume::new("brief")).await) };
            stage.run(async { drop(tokio::spawn(subscribe)) });
        })?;

        let second = stage.run(second).unwrap();
        stage.broker.clients()[0].cut();
        stage.run_tasks_for(Duration::from_secs(5));
        let is_restored = stage.broker.queue("brief").exists();
        assert_eq!(is_restored, second.is_ok(), "point {point}");
        Some(())
    });
}

/// A stopping worker wakes the consumer's task last, so a handler's requeue can cancel before that.
#[test]
fn a_stop_waits_for_the_last_acks_although_the_cancel_has_overtaken_it() {
    let stage = Stage::new();
    let queue = QueueDeclare::new("orders").durable();
    stage.declare(queue.queue_type(QueueType::Quorum));
    stage.broker.queue("orders").put("tea");
    stage.broker.queue("orders").put("milk");
    let failed = stage.run(stage.client.get("orders")).unwrap().unwrap();
    failed.requeue_as_failed();
    stage.run_tasks();
    let mut subscription = stage.consume(Consume::new("orders"));
    let [failed, handled] = [(); 2].map(|()| stage.run(subscription.next()).unwrap());

    subscription.reader().stop_without_waking();
    failed.requeue();
    stage.run_tasks();
    assert_eq!(stage.broker.queue("orders").consumers(), 0);

    stage.broker.clients()[0].stop_reading();
    stage.run_tasks();
    let mut stop = Box::pin(subscription.stop(async { _ = handled.ack() }));
    poll_for_a_while(&stage, &mut stop);

    stage.broker.clients()[0].resume();
    stage.run(stop).unwrap();
    assert_eq!(stage.broker.queue("orders").unacked(), 0);
}
