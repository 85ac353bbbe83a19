use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt;

use super::stage::{Stage, at_each_point, open};
use crate::Connection;
use crate::mutex::Mutex;
use crate::prelude::*;

#[test]
fn close_returns_only_when_the_second_connection_has_closed() {
    at_each_point(|point| {
        // With these handles, a connection that the client only drops stays open.
        let connections: Arc<Mutex<Vec<Connection>>> = Arc::default();
        let stage = Stage::with(|options, broker| {
            let broker = broker.clone();
            let kept = connections.clone();
            options.separate_connections().open_with(move |options| {
                let kept = kept.clone();
                open(&broker, options).inspect(move |opened| {
                    kept.lock().push(opened.as_ref().unwrap().clone());
                })
            })
        });

        stage
            .interrupt(point, stage.client.close(), |_| {})?
            .unwrap();

        let are_open: Vec<_> = connections.lock().iter().map(Connection::is_open).collect();
        assert_eq!(are_open, [false, false], "point {point}");
        Some(())
    });
}

#[test]
fn close_ends_a_publish_that_waits_for_the_second_connection() {
    at_each_point(|point| {
        let stage = Stage::with(|options, _| options.separate_connections());
        let _refusing = stage.broker.on_connect().cut_after(0).always();
        stage.broker.clients()[1].cut();
        stage.run_tasks();
        let publisher = stage.client.publisher();
        let mut publish = Box::pin(publisher.publish("", "work", Message::new("tea")));
        assert!(stage.poll(&mut publish).is_pending());
        stage.run_tasks();

        stage
            .interrupt(point, stage.client.close(), |_| {})?
            .unwrap();
        stage.run_tasks();

        let has_failed = matches!(stage.poll(&mut publish), Poll::Ready(Err(_)));
        assert!(has_failed, "point {point}");
        Some(())
    });
}

#[test]
fn a_flush_beside_a_close_does_not_leave_out_the_second_connection() {
    at_each_point(|point| {
        let stage = Stage::with(|options, _| options.separate_connections());
        let unconfirmed = stage.client.fire_and_forget();
        let publish = || stage.run(unconfirmed.publish("", "work", Message::new("tea")));
        publish().unwrap();
        stage.run(stage.client.flush()).unwrap();
        stage.broker.clients()[1].stop_reading();
        stage.run_tasks();
        publish().unwrap();

        let flush = async {
            let flush = stage.client.flush();
            tokio::time::timeout(Duration::from_millis(5), flush).await
        };
        // Until the other thread closes the main connection, a flush of that one succeeds.
        let flushed = stage.interrupt_briefly(point, flush, |stage| {
            std::mem::forget(stage.client.parts.connections.close());
        })?;

        assert_eq!(stage.broker.queue("work").ready(), 1);
        assert!(!matches!(flushed, Ok(Ok(()))), "point {point}");
        Some(())
    });
}

#[test]
fn a_close_during_a_reconnect_leaves_no_connection_and_is_the_last_event() {
    at_each_point(|point| {
        let stage = Stage::new();
        stage.broker.clients()[0].cut();

        stage.interrupt_tasks(point, |stage| _ = stage.client.close().now_or_never())?;
        stage.run_tasks();

        assert_eq!(stage.broker.clients().len(), 0, "point {point}");
        let events = stage.take_events();
        let closed = events
            .iter()
            .position(|event| matches!(event, ClientEvent::Closed));
        assert_eq!(closed, Some(events.len() - 1), "point {point}: {events:?}");
        Some(())
    });
}

/// The last handle closes the client, and the consumer ends only afterwards.
#[test]
fn a_loss_is_still_reported_after_the_close() {
    let stage = Stage::new();
    stage.broker.queue("work").put("tea");
    let subscription = stage.consume(Consume::new("work").no_ack());

    drop(subscription);
    drop(stage.client.parts.connections.close());
    stage.run_tasks();

    let events = stage.take_events();
    let [
        ..,
        ClientEvent::Closed,
        ClientEvent::MessagesLost { count, .. },
    ] = events[..]
    else {
        panic!("{events:?}");
    };
    assert_eq!(count, Some(1));
}
