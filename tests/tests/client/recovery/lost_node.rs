//! What goes on while one node of a cluster is away. The server is scripted, and time is virtual.

use amqp_client::client::{FailureReason, NotSentReason};
use amqp_client::codec::Method;
use amqp_client::{Consume, Message};
use amqp_tests::server::{FOREVER, Received, Server};
use futures_util::future::join_all;
use tokio::time::Instant;

use super::*;
use crate::scripted::{connected, ready};

/// Answers each method that `answers` allows, until `work` is done.
async fn serve<T>(
    server: &mut Server,
    work: impl Future<Output = T>,
    mut answers: impl FnMut(u16, &Method<'_>) -> bool,
) -> T {
    let serve = async {
        loop {
            let Received::Method(channel, method) = server.receive(FOREVER).await else {
                panic!("the client has left");
            };
            if answers(channel, &method) {
                server.answer(channel, method).await;
            }
        }
    };
    tokio::select! {
        done = work => done,
        never = serve => never,
    }
}

fn routed(exchange: ExchangeDeclare) -> Topology {
    let queues = ["well", "sick", "deaf"].into_iter();
    queues.fold(Topology::new().exchange(exchange), |topology, name| {
        let binding = Binding::queue(name).to("x").key(format!("{name}.#"));
        topology
            .queue(QueueDeclare::new(name).durable())
            .binding(binding)
    })
}

/// `sick` answers no declaration, and `deaf` no consumer.
#[tokio::test(start_paused = true)]
async fn after_a_reconnect_work_waits_only_for_the_queues_that_it_needs() {
    let topic = ExchangeDeclare::new("x", "topic");
    for (exchange, may_be_gone) in [(topic.clone().durable(), false), (topic, true)] {
        let (client, peer, mut servers) = connected().await;
        let rejecting = QueueDeclare::new("rejecting")
            .durable()
            .argument("x-dead-letter-exchange", "x");
        let start = async {
            client
                .declare(routed(exchange).queue(rejecting))
                .await
                .unwrap();
            join_all(["well", "sick", "deaf", "rejecting"].map(|queue| consume(&client, queue)))
                .await
        };
        let _subscriptions = serve(&mut Server::new(peer), start, |_, _| true).await;
        let mut server = Server::new(servers.accept().await);

        let publisher = client.publisher().deadline(Duration::from_secs(20));
        let request = |queue| Message::new("").reply_to(queue);
        let publishes = [
            ("x", "sick.1", message("")),
            ("x", "well.reply-sick", request("sick")),
            ("x", "well.reply-deaf", request("deaf")),
            ("x", "well.reply-well", request("well")),
            ("x", "well.1", message("")),
            ("x", "sick.2", message("")),
            ("x", "sick.1", message("")),
            ("", "sick", message("")),
            ("", "well", message("")),
        ];
        let publishes =
            publishes.map(|(exchange, key, body)| publisher.publish(exchange, key, body));
        let calls = async {
            client.declare(durable("new")).await.unwrap();
            let subscription = client.consume(Consume::new("new")).await.unwrap();
            assert!(!client.state().borrow().is_ready());
            let hasty = client.publisher().fail_while_disconnected();
            hasty.publish("x", "well.hasty", message("")).await.unwrap();
            let failure = hasty.publish("x", "sick.hasty", message("")).await;
            let reason = failure.unwrap_err().reason;
            assert!(matches!(
                reason,
                FailureReason::NotSent(NotSentReason::Disconnected)
            ));
            ready(&client).await;
            subscription
        };
        let (began, mut early, mut late) = (Instant::now(), Vec::new(), Vec::new());
        let work = async { tokio::join!(join_all(publishes), calls) };
        let (outcomes, _) = serve(&mut server, work, |_, method| {
            let second = began.elapsed().as_secs();
            let seen = if second == 0 { &mut early } else { &mut late };
            match method {
                Method::QueueDeclare(declare) => return declare.queue != "sick" || second > 0,
                Method::BasicConsume(consume) if consume.queue == "deaf" => return false,
                Method::BasicConsume(consume) => seen.push(format!("read {}", consume.queue)),
                Method::BasicPublish(publish) => seen.push(publish.routing_key.to_string()),
                _ => {}
            }
            true
        })
        .await;

        assert!(outcomes.iter().all(Result::is_ok), "{outcomes:?}");
        early.sort();
        let mut expected = vec![
            "read new",
            "read rejecting",
            "read well",
            "well",
            "well.1",
            "well.hasty",
            "well.reply-well",
        ];
        expected.retain(|work| !(may_be_gone && *work == "read rejecting"));
        assert_eq!(early, expected);
        late.retain(|key| key.starts_with("sick."));
        assert_eq!(late, ["sick.1", "sick.2", "sick.1"]);
    }
}
