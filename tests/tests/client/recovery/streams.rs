//! Which messages wait for a stream that has not started. The server is scripted, and time is
//! virtual.

use amqp_client::QueueType;
use amqp_client::codec::Method;
use tokio::time::Instant;

use super::repairs::serve;
use super::*;
use crate::fixtures::scripted_server::connected;

const NOT_STARTED: &str =
    "NOT_FOUND - home node 'a@b' of durable queue 'log' in vhost '/' is down or inaccessible";

#[derive(Debug, PartialEq)]
enum Sent {
    AtOnce,
    AfterFiveSeconds,
    AfterTheStart,
}

/// Publishes to `x` after a reconnect, first with the key and header `log`, then with `work`. The
/// stream starts after 20 seconds.
async fn when_sent(topology: Topology) -> [Sent; 2] {
    let (client, mut peer, mut servers) = connected().await;
    let declared = serve(&mut peer, client.declare(topology), |_| None);
    declared.await.unwrap();
    drop(peer);
    let mut peer = servers.accept().await;

    let publisher = client.publisher().deadline(Duration::from_secs(35));
    let publish = |key| publisher.publish("x", key, message("").header("for", key));
    let both = async { drop(tokio::join!(biased; publish("log"), publish("work"))) };
    let (began, mut sent) = (Instant::now(), [None; 2]);
    serve(&mut peer, both, |method| {
        let second = began.elapsed().as_secs();
        let queue = match method {
            Method::QueueDeclare(declare) => &declare.queue,
            Method::QueueBind(bind) => &bind.queue,
            Method::BasicPublish(publish) => {
                sent[usize::from(publish.routing_key == "work")].get_or_insert(second);
                return None;
            }
            _ => return None,
        };
        (*queue == "log" && second < 20).then_some(NOT_STARTED)
    })
    .await;
    sent.map(|second| match second {
        Some(0) => Sent::AtOnce,
        Some(5) => Sent::AfterFiveSeconds,
        Some(20..) => Sent::AfterTheStart,
        _ => panic!("sent in second {second:?}"),
    })
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_has_not_started_holds_up_only_its_own_messages() {
    use Sent::*;

    let stream = QueueDeclare::new("log").durable();
    let queues = || durable("work").queue(stream.clone().queue_type(QueueType::Stream));
    let bind = |queue| {
        Binding::queue(queue)
            .to("x")
            .key(queue)
            .argument("for", queue)
    };
    let bound = || queues().binding(bind("log")).binding(bind("work"));
    let typed = |kind| bound().exchange(ExchangeDeclare::new("x", kind).durable());
    let transient = bound().exchange(ExchangeDeclare::new("x", "direct"));
    let elsewhere = queues().binding(Binding::queue("log").to("amq.fanout"));
    let behind = elsewhere
        .clone()
        .exchange(ExchangeDeclare::new("x", "topic").durable())
        .binding(Binding::exchange("amq.fanout").to("x").key("log.#"));
    let cases = [
        (typed("direct"), [AfterTheStart, AtOnce]),
        (typed("topic"), [AfterTheStart, AtOnce]),
        (typed("headers"), [AfterTheStart, AtOnce]),
        (typed("fanout"), [AfterTheStart, AfterTheStart]),
        (typed("x-random"), [AfterTheStart, AfterTheStart]),
        (typed("direct").passive(), [AfterTheStart, AtOnce]),
        (typed("headers").passive(), [AfterTheStart, AtOnce]),
        (typed("fanout").passive(), [AfterTheStart, AfterTheStart]),
        (transient, [AfterTheStart, AtOnce]),
        (behind.clone(), [AfterTheStart, AtOnce]),
        (behind.passive().passive(), [AfterTheStart, AtOnce]),
        (elsewhere.passive(), [AtOnce, AtOnce]),
        (queues(), [AtOnce, AtOnce]),
        // These lack the type of the exchange, or the bindings.
        (bound(), [AfterTheStart, AfterFiveSeconds]),
        (queues().passive(), [AfterFiveSeconds, AfterFiveSeconds]),
    ];
    for (row, (topology, expected)) in cases.into_iter().enumerate() {
        assert_eq!(when_sent(topology).await, expected, "row {row}");
    }
}
