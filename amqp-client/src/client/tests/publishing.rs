use std::future::ready;
use std::rc::Rc;
use std::time::Duration;

use amqp_codec::{ReplyCode, short};
use futures_util::future::Either;
use tokio::time::{sleep, timeout};

use super::stage::{Stage, at_each_point, open};
use crate::Error;
use crate::client::State;
use crate::client::topology::key::Key;
use crate::message::{Publication, Unsent};
use crate::prelude::*;

/// The exchange `orders` leads to the queue `work`.
fn with_exchange() -> Rc<Stage> {
    let stage = Stage::new();
    let topology = Topology::new()
        .exchange(ExchangeDeclare::new("orders", ExchangeKind::Fanout))
        .binding(Binding::queue("work").to("orders"));
    stage.run(stage.client.declare(topology)).unwrap();
    stage
}

/// Does what each publisher does that the broker has told that the exchange is missing.
fn begin_repair(stage: &Stage) {
    let exchange = Key::Exchange(short!("orders"));
    assert!(stage.client.parts.topology.check(&exchange));
}

#[test]
fn a_publish_does_not_fail_early_because_a_second_repair_begins() {
    at_each_point(|point| {
        let stage = with_exchange();
        let unconfirmed = stage.client.fire_and_forget();
        let publish = || unconfirmed.publish("orders", "", Message::new("tea"));
        stage.run(publish()).unwrap();
        begin_repair(&stage);

        let published = stage.interrupt_briefly(point, publish(), begin_repair)?;

        assert!(published.is_ok(), "point {point}: {published:?}");
        Some(())
    });
}

#[test]
fn a_dropped_batch_does_not_skip_a_message_and_send_the_next() {
    at_each_point(|point| {
        let stage = with_exchange();
        let mut batch = stage.client.publisher().batch();
        batch.add("orders", "", Message::new("first"));
        batch.add("", "work", Message::new("second"));
        // The first message waits for a repair, which waits for a queue.
        stage.declare(QueueDeclare::new("slow").durable());
        let binding = Topology::new().binding(Binding::queue("slow").to("orders"));
        stage.run(stage.client.declare(binding)).unwrap();
        assert!(stage.broker.queue("slow").make_unavailable());
        stage.broker.delete_exchange("orders").unwrap();
        begin_repair(&stage);
        let mut finish = Box::pin(batch.finish());
        assert!(stage.poll(&mut finish).is_pending());
        stage.run_tasks();
        assert_eq!(stage.broker.queue("work").ready(), 0);

        stage.interrupt(point, async { drop(finish) }, |_| {})?;

        stage.run_tasks();
        assert_eq!(stage.broker.queue("work").ready(), 0, "point {point}");
        Some(())
    });
}

/// With a budget of zero, and no second connection to try more, calls would fail for a minute.
#[test]
fn a_channel_that_is_opened_beside_a_refusal_does_not_make_the_budget_zero() {
    at_each_point(|point| {
        let stage = Stage::with(|options, broker| {
            let broker = broker.clone();
            options.open_with(move |options| match broker.clients().is_empty() {
                true => Either::Left(open(&broker, options)),
                false => Either::Right(ready(Err(Error::other("too many connections")))),
            })
        });
        let publisher = stage.client.publisher().not_mandatory();
        for exchange in ["amq.direct", "amq.fanout"] {
            let publish = publisher.publish(exchange, "", Message::new("opens a channel"));
            stage.run(publish).unwrap();
        }
        let State::Ready(connection) = stage.client.state().borrow().clone() else {
            panic!("the client is not ready");
        };

        let consume = stage.client.consume(Consume::new("work"));
        let subscription = stage.interrupt_briefly(point, consume, move |stage| {
            let text = "number of channels opened for user 'guest' has reached the maximum \
                        allowed user limit of 2";
            stage.broker.clients()[0].close(ReplyCode::NOT_ALLOWED, text);
            stage.run_tasks_until(|| !connection.is_open());
        })?;

        assert!(subscription.is_ok(), "point {point}: {subscription:?}");
        Some(())
    });
}

/// Another thread can replace the connection between two publishes of one poll of a lane's task.
#[test]
fn the_publishes_of_one_poll_wake_each_of_their_connections() {
    let stage = Stage::new();
    let channels = [(); 2].map(|()| {
        stage.run(async {
            let connection = open(&stage.broker, ConnectOptions::new()).await.unwrap();
            let channel = connection.open_channel().await.unwrap();
            channel.confirm_select().await.unwrap()
        })
    });
    stage.run_tasks();

    let mut unwritten = None;
    let _confirms = channels.each_ref().map(|channel| {
        let publication = Publication::new("", "work", Message::new("tea")).unwrap();
        let confirm = channel.try_send(&mut Unsent::new(publication), &mut unwritten);
        confirm.expect("the channel has room")
    });
    drop(unwritten);
    stage.run_tasks();

    assert_eq!(stage.broker.queue("work").ready(), 2);
}

/// The broker closes the connection for each message to `bad`. The good message is in flight at the
/// first close, and so waits for its confirm on the spare connection at the second.
#[test]
fn a_good_message_is_not_blamed_for_the_close_that_a_dropped_publish_causes() {
    let stage = Stage::new();
    assert!(stage.broker.queue("bad").declare());
    let slow = stage.broker.on_publish("work");
    let slow = slow.delay(Duration::from_secs(2)).always();
    let closes = stage.broker.on_publish("bad");
    let closes = closes.close(ReplyCode::INTERNAL_ERROR, "INTERNAL_ERROR");
    closes.times(1);
    let (publisher, once) = (
        stage.client.publisher(),
        stage.client.publisher().attempts(1),
    );

    let bad = async {
        assert!(slow.wait_until_applied(1).await);
        let publish = || once.publish("", "bad", Message::new("bad"));
        publish().await.unwrap_err();
        assert!(slow.wait_until_applied(2).await);

        // The caller gives up while the broker's close is on its way.
        let held = stage.broker.on_publish("bad").hold().always();
        assert!(timeout(Duration::from_secs(1), publish()).await.is_err());
        assert_eq!(held.times_applied(), 1);
        sleep(Duration::from_millis(1)).await;
        for connection in stage.broker.clients() {
            connection.close(ReplyCode::INTERNAL_ERROR, "INTERNAL_ERROR");
        }
    };
    let good = async { publisher.publish("", "work", Message::new("tea")).await };
    let (good, ()) = stage.run(async { tokio::join!(good, bad) });

    assert!(good.is_ok(), "{good:?}");
}
