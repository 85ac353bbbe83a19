//! A channel that serves the next caller keeps nothing of the last one, and closes when nobody comes.

use amqp_client::codec::MethodId;
use amqp_client::prelude::*;
use amqp_tests::Proxy;

use crate::support::*;

#[tokio::test]
async fn the_channels_of_a_get_a_transaction_and_a_declaration_close_by_themselves() {
    let (broker, _) = stage().await;
    let proxy = Proxy::start(broker.address()).await;
    let client = connect(options(proxy.address())).await;

    state_classic(&client, "work").await;
    let mut transaction = client.transaction();
    transaction
        .publish("", "work", message("tea"))
        .await
        .unwrap();
    assert!(transaction.commit().await.unwrap().returned.is_empty());
    let settled = client.get("work").await.unwrap().unwrap();
    assert_eq!(client.queue_length("work").await.unwrap(), 0);
    settled.ack();
    drop(transaction);

    assert_eq!(proxy.count(MethodId::CHANNEL_OPEN), 3);
    until("three closes", || proxy.count(MethodId::CHANNEL_CLOSE) == 3).await;
    assert_eq!(settled.body(), b"tea");
}

#[tokio::test]
async fn a_transaction_does_not_commit_what_an_earlier_one_has_dropped() {
    let (broker, client) = stage().await;
    for commits in [true, false, true] {
        let mut transaction = client.transaction();
        transaction
            .publish("", "work", message("tea"))
            .await
            .unwrap();
        if commits {
            assert!(transaction.commit().await.unwrap().returned.is_empty());
        }
    }
    assert_eq!(broker.queue("work").ready(), 2);
}

/// For the broker, the empty name means the queue that the channel has last declared.
#[tokio::test]
async fn the_empty_name_does_not_reach_the_queue_of_an_earlier_call() {
    let (broker, client) = stage().await;
    broker.queue("work").put("tea");
    let binding = Binding::queue("").to("amq.fanout");
    for call in ["get", "consume", "replay", "bind"] {
        let work = QueueDeclare::new("work").passive();
        client.declare(Topology::new().queue(work)).await.unwrap();
        let error = match call {
            "get" => client.get("").await.unwrap_err(),
            "consume" => client.consume(Consume::new("")).await.unwrap_err(),
            "replay" => client.replay("", "work", |_| true).await.unwrap_err(),
            _ => {
                let topology = Topology::new().binding(binding.clone());
                client.declare(topology).await.unwrap_err().into()
            }
        };
        assert!(format!("{error:#}").contains("empty"), "{call}: {error:#}");
    }
    assert_eq!(broker.queue("work").ready(), 1);
}

#[tokio::test]
async fn polling_many_queues_leaves_one_channel_open() {
    let (broker, _) = stage().await;
    let proxy = Proxy::start(broker.address()).await;
    let client = connect(options(proxy.address())).await;
    for queue in ["a", "b", "c", "d"] {
        broker.queue(queue).declare();
        assert!(client.get(queue).await.unwrap().is_none());
    }
    assert_eq!(proxy.count(MethodId::CHANNEL_CLOSE), 3);
}

#[tokio::test]
async fn a_call_that_cannot_be_undone_is_not_left_on_a_silent_link() {
    for deletes in [true, false] {
        let (broker, _) = stage().await;
        broker.queue("work").put("tea");
        let proxy = Proxy::start(broker.address()).await;
        let client = connect(options(proxy.address())).await;
        assert_eq!(client.queue_length("work").await.unwrap(), 1);

        proxy.link(0).await.to_client().hold();
        let call = async {
            let work = Topology::new().queue(QueueDeclare::new("work"));
            match deletes {
                true => drop(client.delete(work).await),
                false => drop(client.consume(Consume::new("work").no_ack()).await),
            }
        };
        let sent = until("a request", || {
            proxy.count(MethodId::CHANNEL_OPEN) == 2 || broker.queue("work").ready() == 0
        });
        tokio::select! {
            () = call => panic!("the link is silent"),
            () = sent => assert_eq!(broker.queue("work").ready(), 1),
        }
    }
}
