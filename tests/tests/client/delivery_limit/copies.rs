//! What a saved copy keeps of its original, and what the client reports at the delivery limit.

use amqp_broker::{Broker, Permissions, Version};
use amqp_client::codec::table;
use amqp_client::prelude::*;
use tokio::time::sleep;

use super::backlog::Queue::*;
use super::backlog::*;
use crate::support::*;

/// One message with the route `amq.direct` and `tea`, at its last delivery in `work`.
async fn at_its_last_delivery(backlog: Backlog, message: Message) -> Backlog {
    let binding = Binding::queue("work").to("amq.direct").key("tea");
    backlog.channel().await.bind(binding).await.unwrap();
    let publisher = backlog.client(Unstated).await.publisher();
    publisher
        .publish("amq.direct", "tea", message)
        .await
        .unwrap();
    backlog.fail(1, 20).await;
    backlog
}

async fn drop_a_get(client: &Client) {
    drop(client.get("work").await.unwrap().unwrap());
}

async fn list(client: &Client) {
    assert_eq!(client.replay("work", "work", |_| false).await.unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_copy_keeps_its_keys_and_leaves_no_exchange() {
    for version in VERSIONS {
        for is_listed in [false, true] {
            let backlog = Backlog::new(version, quorum("work")).await;
            let backlog =
                at_its_last_delivery(backlog, message("7").cc(["milk"]).ttl(60 * SECOND)).await;
            let client = backlog.client(Unstated).await;
            match is_listed {
                true => list(&client).await,
                false => drop_a_get(&client).await,
            }

            // The get waits for the copy.
            let shown = client.get("work").await.unwrap().unwrap();
            assert_eq!(
                (shown.exchange_str(), shown.redelivered()),
                (Ok("amq.direct"), false)
            );
            shown.requeue();
            client.close().await.unwrap();
            assert_eq!(client.metrics().losses, 0);

            let channel = backlog.channel().await;
            let stored = channel.get("work").await.unwrap().unwrap().delivery;
            assert_eq!(
                (stored.body(), stored.routing_key_str()),
                (&b"7"[..], Ok("tea"))
            );
            assert!(stored.header("CC").is_some());
            assert_eq!(stored.properties().expiration.unwrap(), "60000");
            let entrance = stored.exchange_str().unwrap();
            assert!(entrance.starts_with("work.retry."), "{entrance}");
            let passive = ExchangeDeclare::new(entrance, ExchangeKind::Fanout).passive();
            channel.exchange_declare(passive).await.unwrap_err();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn without_a_permission_for_the_exchange_a_copy_goes_through_the_default_one() {
    let rows = [
        ("^$", ".*", ".*"),
        (".*", "^amq.default$", ".*"),
        (".*", "^(amq.default|work)$", ".*"),
        (".*", ".*", "^work$"),
    ];
    for (configure, write, read) in rows {
        for is_listed in [false, true] {
            let permissions = Permissions::new(configure, write, read).unwrap();
            let builder = Broker::builder().user("shop", "secret");
            let builder = builder.permissions("shop", "/", permissions);
            let backlog = Backlog::on(builder.version(Version::V4_3), quorum("work")).await;
            let backlog = at_its_last_delivery(backlog, message("7")).await;
            let options = quick(ConnectOptions::new().credentials("shop", "secret"));
            let client = connect(over_pipes(options, backlog.broker.clone())).await;
            match is_listed {
                true => list(&client).await,
                false => drop_a_get(&client).await,
            }

            let row = format!("{configure} {write} {read} {is_listed}");
            let copy = client.get("work").await.unwrap().expect(&row);
            assert_eq!(
                (copy.routing_key_str(), copy.redelivered()),
                (Ok("tea"), false),
                "{row}"
            );
            assert!(backlog.ready("work").is_empty(), "{row}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_copy_of_release_0_1_10_shows_its_first_route_also_after_another_copy() {
    let backlog = Backlog::new(Version::V4_0, quorum("work")).await;
    let client = backlog.client(Unstated).await;
    let route = table! { "queue" => "work", "exchange" => "shop", "routing-key" => "tea" };
    let copy = message("7").header("x-saved-route", route);
    client.publisher().publish("", "work", copy).await.unwrap();

    for _ in 0..2 {
        let shown = client.get("work").await.unwrap().unwrap();
        assert_eq!(
            (shown.exchange_str(), shown.routing_key_str()),
            (Ok("shop"), Ok("tea"))
        );
        shown.requeue();
        list(&client).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_get_that_has_lost_its_body_is_saved_whole() {
    let backlog = Backlog::new(Version::V4_3, quorum("work")).await;
    let backlog = at_its_last_delivery(backlog, message("7")).await;
    let client = backlog.client(Stated).await;
    drop(client.get("work").await.unwrap().unwrap().into_parts());
    client.close().await.unwrap();
    assert_eq!(backlog.ready("work"), [7]);
}

#[tokio::test(start_paused = true)]
async fn a_dead_letter_is_a_loss_unless_the_topology_shows_its_queue() {
    let work = dead_lettering(quorum("work").delivery_limit(0));
    for (shows_queue, losses) in [(true, 0), (false, 1)] {
        let backlog = Backlog::new(Version::V4_3, work.clone()).await;
        let client = backlog.client(Stated).await;
        if shows_queue {
            let dead = Topology::new().queue(quorum("work.dead"));
            client.declare(dead).await.unwrap();
        }
        backlog.fill(0..1);
        let mut subscription = consume(&client, "work").await;
        let held = next(&mut subscription).await;
        reconnected(&client, || cut(&backlog.broker)).await;
        held.ack();
        sleep(SECOND).await;
        assert_eq!(client.metrics().losses, losses);
    }
}

/// The save has half of the close deadline, and the temporary exchange half of that to open.
#[tokio::test(start_paused = true)]
async fn a_copy_with_a_late_confirm_is_not_sent_twice() {
    let backlog = Backlog::new(Version::V4_3, quorum("work")).await;
    let backlog = at_its_last_delivery(backlog, message("7")).await;
    let options = quick(ConnectOptions::new().close_deadline(8 * SECOND));
    let client = connect(over_pipes(options, backlog.broker.clone())).await;
    backlog.broker.on_publish("work").delay(3 * SECOND).once();

    drop_a_get(&client).await;
    client.close().await.unwrap();
    assert_eq!(backlog.ready("work"), [7]);
    assert_eq!(client.metrics().losses, 0);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_is_dropped_saves_first_and_then_closes() {
    for is_get in [true, false] {
        let backlog = Backlog::new(Version::V4_0, quorum("work")).await;
        backlog.fill(7..8);
        backlog.fail(1, 20).await;
        let client = backlog.client(Stated).await;
        if is_get {
            let held = client.get("work").await.unwrap().unwrap();
            drop(client);
            sleep(SECOND).await;
            drop(held);
        } else {
            let unread = consume(&client, "work").await;
            sleep(ms(100)).await;
            drop((client, unread));
        }

        sleep(5 * SECOND).await;
        assert_eq!(backlog.ready("work"), [7], "get: {is_get}");
        assert_eq!(backlog.broker.clients().len(), 1, "only the operator");
    }
}
