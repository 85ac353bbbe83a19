use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use super::stage::{Stage, at_each_point};
use crate::client::Health;
use crate::prelude::*;

/// The tasks run until the subscription's consumer is gone, and no further.
fn lose_consumer(stage: &Stage) {
    let feeds = stage.client.parts.consume.subscriptions.all();
    stage.run_tasks_until(|| !feeds[0].has_consumer());
}

async fn health(stage: &Stage) -> Health {
    stage.client.health()
}

#[test]
fn a_dropped_subscription_lacks_no_consumer() {
    at_each_point(|point| {
        let stage = Stage::new();
        let subscription = stage.consume(Consume::new("work"));

        let health = stage.interrupt(point, health(&stage), |_| drop(subscription))?;

        assert!(health.is_ready(), "point {point}: {health}");
        Some(())
    });
}

#[test]
fn a_subscription_that_changes_its_prefetch_lacks_no_consumer() {
    at_each_point(|point| {
        let stage = Stage::new();
        let subscription = Rc::new(stage.consume(Consume::new("work").prefetch(1)));
        let other = subscription.clone();

        let health = stage.interrupt_briefly(point, health(&stage), move |stage| {
            other.set_prefetch(2).unwrap();
            lose_consumer(stage);
        })?;

        assert!(health.is_ready(), "point {point}: {health}");
        Some(())
    });
}

#[test]
fn a_subscription_to_a_deleted_queue_always_lacks_its_consumer() {
    at_each_point(|point| {
        let stage = Stage::new();
        let _subscription = stage.consume(Consume::new("work"));
        assert!(stage.broker.queue("work").delete());
        lose_consumer(&stage);

        let health = stage.interrupt(point, health(&stage), |_| {})?;

        assert!(!health.is_ready(), "point {point}");
        Some(())
    });
}

#[test]
fn a_blocked_client_is_not_ready_while_its_connection_ends() {
    at_each_point(|point| {
        let stage = Stage::new();
        stage.broker.block("low on memory");
        let unconfirmed = stage.client.fire_and_forget();
        let publish = unconfirmed.publish("", "work", Message::new("tea"));
        stage.run(publish).unwrap();
        stage.run_tasks();

        let health = stage.interrupt_briefly(point, health(&stage), |stage| {
            stage.broker.clients()[0].cut();
            stage.run_tasks_until(|| !stage.client.state().borrow().is_ready());
        })?;

        assert!(!health.is_ready(), "point {point}");
        Some(())
    });
}

#[test]
fn a_reconnect_is_counted_before_the_client_is_ready() {
    let counts_when_ready: Rc<RefCell<BTreeSet<u64>>> = Rc::default();
    at_each_point(|point| {
        let stage = Stage::new();
        stage.broker.clients()[0].cut();
        stage.run_tasks_until(|| !stage.client.state().borrow().is_ready());

        let counts = counts_when_ready.clone();
        stage.interrupt_tasks(point, move |stage| {
            if stage.client.state().borrow().is_ready() {
                counts
                    .borrow_mut()
                    .insert(stage.client.metrics().reconnects);
            }
        })
    });
    assert_eq!(counts_when_ready.take(), BTreeSet::from([1]));
}
