//! Which queues of the topology count as a loss when they are gone. Time is virtual.

use std::sync::Arc;

use amqp_client::client::ClientOptions;
use amqp_client::codec::MethodId;
use amqp_client::{ConnectOptions, Consume};
use tokio::time::sleep;

use super::*;

/// Long enough for several attempts of a repair.
const REPAIRS: Duration = Duration::from_secs(60);

async fn piped() -> (Arc<Broker>, Client) {
    let broker = Arc::new(Broker::start().await.unwrap());
    let options = over_pipes(ClientOptions::new(ConnectOptions::new()), broker.clone());
    (broker, connect(options).await)
}

#[tokio::test(start_paused = true)]
async fn a_durable_queue_is_reported_once_each_time_that_it_vanishes() {
    for occasion in [
        "publish",
        "binding",
        "get",
        "consumer",
        "declare",
        "reconnect",
    ] {
        let (broker, client) = piped().await;
        let mut topology = durable("q");
        if occasion == "binding" {
            topology = topology.binding(Binding::queue("q").to("amq.fanout"));
        }
        client.declare(topology.clone()).await.unwrap();
        let _subscription = match occasion {
            "consumer" => Some(client.consume(Consume::new("q")).await.unwrap()),
            _ => None,
        };

        let publisher = client.publisher();
        for (vanishes, losses) in [(false, 0), (true, 1), (false, 1), (true, 2)] {
            assert!(!vanishes || broker.queue("q").delete());
            match occasion {
                "publish" => _ = publisher.publish("", "q", message("")).await.unwrap(),
                "binding" => {
                    _ = publisher
                        .publish("amq.fanout", "", message(""))
                        .await
                        .unwrap()
                }
                "get" => assert!(client.get("q").await.unwrap().is_none()),
                "declare" => client.declare(topology.clone()).await.unwrap(),
                "reconnect" => reconnected(&client, || cut(&broker)).await,
                _ => {}
            }
            sleep(REPAIRS).await;
            assert_eq!(client.metrics().losses, losses, "{occasion}");
            assert!(broker.queue("q").exists(), "{occasion}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_queue_that_is_meant_to_last_is_reported() {
    let transient = || QueueDeclare::new("q");
    let lasting = || transient().durable();
    for (queue, losses) in [
        (lasting(), 1),
        // Each further check finds the queue missing too.
        (lasting().passive(), 1),
        (lasting().auto_delete(), 0),
        (lasting().exclusive(), 0),
        (lasting().expires(10 * REPAIRS), 0),
        (transient(), 0),
        (transient().passive(), 0),
    ] {
        let (broker, client) = piped().await;
        let topology = Topology::new().queue(queue.clone());
        // A passive declaration needs somebody else's queue.
        if client.declare(topology.clone()).await.is_err() {
            assert!(broker.queue("q").declare());
        }
        let binding = Binding::queue("q").to("amq.fanout");
        let topology = topology.binding(binding);
        client.declare(topology.clone()).await.unwrap();
        assert_eq!(client.metrics().losses, 0, "{queue:?}");

        assert!(broker.queue("q").delete());
        drop(client.declare(topology).await);
        cut(&broker);
        sleep(REPAIRS).await;
        assert_eq!(client.metrics().losses, losses, "{queue:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_queue_that_the_program_deletes_is_not_reported() {
    for loses_answer in [false, true] {
        let (broker, client) = piped().await;
        client.declare(durable("q")).await.unwrap();
        let _subscription = client.consume(Consume::new("q")).await.unwrap();
        if loses_answer {
            broker.clients()[0].cut_at(MethodId::QUEUE_DELETE);
        }
        // The client cannot know whether its deletion has taken effect before the cut.
        let take_effect = async {
            while loses_answer && client.state().borrow().is_ready() {
                tokio::task::yield_now().await;
            }
            assert!(!loses_answer || broker.queue("q").delete());
        };
        let (deleted, ()) = tokio::join!(client.delete(durable("q")), take_effect);
        deleted.unwrap();

        client.declare(durable("q")).await.unwrap();
        sleep(REPAIRS).await;
        assert_eq!(client.metrics().losses, 0, "{loses_answer}");
    }
}
