//! What goes on while one node of a cluster is away. The server is scripted, and time is virtual.

use amqp_client::client::{FailureReason, NotSentReason, Publisher};
use amqp_client::codec::{Array, Method};
use amqp_client::{Consume, Message, QueueType};
use amqp_tests::Log;
use amqp_tests::server::{FOREVER, Received, Server};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};
use tracing::Level;

use super::*;
use crate::fixtures::scripted_server::{connected, rabbitmq, ready, scripted};

enum Answer {
    Ok,
    Nack,
    Silence,
}

/// Answers each method as `answers` says, until `work` is done.
async fn serve<T>(
    server: &mut Server,
    work: impl Future<Output = T>,
    mut answers: impl FnMut(u16, &Method<'_>) -> Answer,
) -> T {
    let serve = async {
        loop {
            let Received::Method(channel, method) = server.receive(FOREVER).await else {
                panic!("the client has left");
            };
            match answers(channel, &method) {
                Answer::Ok => _ = server.answer(channel, method).await,
                Answer::Nack => server.nack(channel).await,
                Answer::Silence => {}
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
        let (options, mut servers) = scripted();
        let options = options.publish_beside_consumers();
        let (client, peer) = tokio::join!(connect(options), servers.accept());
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
        let _subscriptions = serve(&mut Server::new(peer), start, |_, _| Answer::Ok).await;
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
                Method::QueueDeclare(declare) if declare.queue == "sick" && second == 0 => {
                    return Answer::Silence;
                }
                Method::BasicConsume(consume) if consume.queue == "deaf" => return Answer::Silence,
                Method::BasicConsume(consume) => seen.push(format!("read {}", consume.queue)),
                Method::BasicPublish(publish) => seen.push(publish.routing_key.to_string()),
                _ => {}
            }
            Answer::Ok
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

#[tokio::test(start_paused = true)]
async fn a_nacked_message_that_may_have_several_queues_is_sent_eight_times() {
    let exchange = |kind| durable("q").exchange(ExchangeDeclare::new("x", kind));
    let bind = |queue| Binding::queue(queue).to("x").key("q");
    let direct = || exchange("direct").binding(bind("q"));
    let subscriber = direct().queue(QueueDeclare::new("q").exclusive());
    let copied = message("").header("CC", Array::from_iter(["other"]));
    // The last column is the number of attempts. `None` stands for more than eight.
    let cases = [
        (exchange("fanout"), "x", message(""), None, Some(8)),
        (
            exchange("fanout").binding(bind("q")),
            "x",
            message(""),
            None,
            Some(8),
        ),
        (exchange("direct"), "x", message(""), None, Some(8)),
        (
            direct().binding(bind("other")),
            "x",
            message(""),
            None,
            Some(8),
        ),
        (subscriber, "x", message(""), None, Some(8)),
        (Topology::new(), "", copied, None, Some(8)),
        (exchange("fanout"), "x", message(""), Some(10), Some(10)),
        (Topology::new(), "", message(""), None, None),
        (direct(), "x", message(""), None, None),
    ];
    let log = Log::of_this_thread(Level::WARN);
    for (row, (topology, exchange, message, limit, expected)) in cases.into_iter().enumerate() {
        let (client, peer, _servers) = connected().await;
        let publisher = limit
            .into_iter()
            .fold(client.publisher(), Publisher::attempts);
        let work = async {
            client.declare(topology).await.unwrap();
            publisher.publish(exchange, "q", message).await.unwrap_err()
        };
        let (began, mut seconds) = (Instant::now(), Vec::new());
        let failure = serve(&mut Server::new(peer), work, |_, method| match method {
            Method::BasicPublish(_) => {
                seconds.push(began.elapsed().as_secs());
                Answer::Nack
            }
            _ => Answer::Ok,
        })
        .await;

        assert!(
            matches!(failure.reason, FailureReason::Rejected),
            "row {row}"
        );
        let is_right = match expected {
            Some(8) => matches!(seconds[..], [0, 0, 0, _, _, _, 4..15, 29]),
            Some(attempts) => seconds.len() == attempts,
            None => seconds.len() > 8,
        };
        assert!(is_right, "row {row}: {seconds:?}");
        let warnings = log.take().matches("its node is down").count();
        assert_eq!(warnings, usize::from(expected.is_some()), "row {row}");
    }
}

/// The first channel confirms one message or none, and then no more.
#[tokio::test(start_paused = true)]
async fn a_channel_whose_confirms_time_out_is_replaced() {
    let deadline = Duration::from_secs(3);
    for (is_dropped, confirms_one) in [(false, true), (true, true), (false, false)] {
        let (client, peer, _servers) = connected().await;
        let publisher = client.publisher().deadline(deadline);
        let publish = |key| publisher.publish("", key, message(""));
        let work = async {
            if confirms_one {
                publish("first").await.unwrap();
            }
            if is_dropped {
                timeout(deadline / 2, publish("log")).await.unwrap_err();
                sleep(Duration::from_secs(10)).await;
            } else {
                publish("log").await.unwrap_err();
            }
            publish("log").await.unwrap();
        };
        let mut silent = (!confirms_one).then_some(1);
        serve(&mut Server::new(peer), work, |channel, method| {
            match method {
                Method::BasicPublish(_) if silent == Some(channel) => return Answer::Silence,
                Method::BasicPublish(_) => silent = Some(channel),
                Method::ChannelClose(_) => silent = None,
                _ => {}
            }
            Answer::Ok
        })
        .await;
        assert_eq!(client.metrics().reconnects, 0);
    }
}

/// Opening takes two round trips, so the first confirm comes after the deadline.
#[tokio::test(start_paused = true)]
async fn a_channel_is_not_blamed_for_the_time_that_it_took_to_open() {
    for (round_trip, expected) in [(1050, 1), (1400, 1), (2200, 2)] {
        let (client, peer, _servers) = connected().await;
        let publisher = client.publisher().deadline(Duration::from_secs(3));
        let (mut server, mut channels) = (Server::new(peer), 0);
        let answer_slowly = async {
            while let Received::Method(channel, method) = server.receive(FOREVER).await {
                channels += u32::from(matches!(method, Method::ChannelOpen(_)));
                sleep(Duration::from_millis(round_trip)).await;
                server.answer(channel, method).await;
            }
        };
        let publish_in_turn = async {
            let mut failures = 0;
            for _ in 0..20 {
                failures += u32::from(publisher.publish("", "q", message("")).await.is_err());
            }
            failures
        };
        let failures = tokio::select! {
            failures = publish_in_turn => failures,
            () = answer_slowly => panic!("the client has left"),
        };
        assert_eq!((failures, channels), (expected, 1), "{round_trip} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn a_channel_that_confirms_other_keys_keeps_them_until_the_timeouts_have_ended() {
    let (client, peer, _servers) = connected().await;
    let publisher = client.publisher().deadline(Duration::from_secs(3));
    let publish = |key| publisher.publish("x", key, message(""));
    let work = async {
        for pause in [0, 0, 20, 0] {
            let (_, well) = tokio::join!(biased; publish("sick"), publish("well"));
            well.unwrap();
            sleep(Duration::from_secs(pause)).await;
        }
    };
    let (mut opened, mut sick, mut well) = (Vec::new(), Vec::new(), Vec::new());
    serve(&mut Server::new(peer), work, |channel, method| {
        let nth = opened.iter().rposition(|number| *number == channel);
        match method {
            Method::ConfirmSelect(_) => opened.push(channel),
            Method::BasicPublish(publish) if publish.routing_key == "well" => well.extend(nth),
            Method::BasicPublish(_) => {
                sick.extend(nth);
                if sick.len() <= 2 {
                    return Answer::Silence;
                }
            }
            _ => {}
        }
        Answer::Ok
    })
    .await;
    assert_eq!((sick, well), (vec![0, 1, 2, 2], vec![0, 0, 0, 2]));
}

#[tokio::test(start_paused = true)]
async fn confirms_that_keep_timing_out_are_reported_once_a_minute() {
    let log = Log::of_this_thread(Level::WARN);
    let (options, mut servers) = scripted();
    let mut events = options.events();
    let (client, peer) = tokio::join!(connect(options), servers.accept());
    let publisher = client.publisher();
    let work = async {
        for reports in [0, 1, 1, 2] {
            publisher
                .publish("x", "log", message(""))
                .await
                .unwrap_err();
            assert_eq!(log.count("confirms keep timing out"), reports);
            assert!(client.health().is_ready());
        }
    };
    let mut server = Server::new(peer);
    serve(&mut server, work, |_, method| match method {
        Method::BasicPublish(_) => Answer::Silence,
        _ => Answer::Ok,
    })
    .await;
    assert!(server.channels.len() <= 1);
    let last = std::iter::from_fn(|| events.try_recv().ok()).last();
    assert_eq!(
        format!("{:?}", last.unwrap()),
        r#"ConfirmsTimedOut { exchange: "x", routing_key: "log" }"#
    );
}

#[tokio::test(start_paused = true)]
async fn before_rabbitmq_3_13_a_channel_that_keeps_nacking_is_replaced() {
    for (version, is_ordered, channels) in [
        ("3.10.8", false, 2),
        ("3.10.8", true, 2),
        ("3.13.0", false, 1),
    ] {
        let (client, mut server) = rabbitmq(version).await;
        let publisher = client.publisher().when(is_ordered, Publisher::ordered);
        let mut opened = 0;
        let publish = publisher.publish("", "q", message(""));
        let outcome = serve(&mut server, publish, |_, method| {
            match method {
                Method::ConfirmSelect(_) => opened += 1,
                Method::BasicPublish(_) if opened == 1 => return Answer::Nack,
                _ => {}
            }
            Answer::Ok
        })
        .await;
        assert_eq!(
            (opened, outcome.is_ok()),
            (channels, channels == 2),
            "{version}"
        );
    }
}

/// Runs `work` on this version of RabbitMQ. Returns the routing keys that each channel has carried,
/// and whether the client has warned.
async fn keys_by_channel(
    version: &'static str,
    topology: Topology,
    work: impl AsyncFnOnce(Publisher),
) -> (Vec<String>, bool) {
    let log = Log::of_this_thread(Level::WARN);
    let (client, mut server) = rabbitmq(version).await;
    let work = async {
        client.declare(topology).await.unwrap();
        work(client.publisher()).await;
    };
    let mut channels: Vec<(u16, Vec<String>)> = Vec::new();
    serve(&mut server, work, |channel, method| {
        match method {
            Method::ConfirmSelect(_) => channels.push((channel, Vec::new())),
            Method::BasicPublish(publish) => {
                let (_, keys) = channels
                    .iter_mut()
                    .rfind(|(number, _)| *number == channel)
                    .unwrap();
                keys.push(publish.routing_key.to_string());
            }
            _ => {}
        }
        Answer::Ok
    })
    .await;
    let keys = channels.iter().map(|(_, keys)| keys.join(" ")).collect();
    (keys, log.count("RabbitMQ before 4.0") == 1)
}

fn streams() -> Topology {
    let stream = |name| {
        QueueDeclare::new(name)
            .durable()
            .queue_type(QueueType::Stream)
    };
    let exchange = ExchangeDeclare::new("x", "topic");
    let items = durable("q")
        .exchange(exchange)
        .queue(stream("s"))
        .queue(stream("t"));
    let bindings = ["q", "s", "t"].map(|queue| Binding::queue(queue).to("x").key(queue));
    bindings.into_iter().fold(items, Topology::binding)
}

#[tokio::test(start_paused = true)]
async fn before_rabbitmq_4_a_stream_has_channels_that_nothing_else_has_used() {
    let for_all = |queue| streams().binding(Binding::queue(queue).to("x").key("#"));
    let cases = [
        ("3.10.8", streams(), "", "q q, s s, t", false),
        ("3.13.7", streams(), "x", "q q, s s, t", false),
        ("3.10.8", streams().passive(), "x", "q q, s s, t", false),
        ("4.0.0", streams(), "x", "q s t q s", false),
        ("3.10.8", for_all("q"), "x", "q s t q s", true),
        ("3.10.8", for_all("s"), "x", "q, s t q s", true),
        ("3.10.8", for_all("t"), "x", "q, s t q s", true),
    ];
    for (row, (version, topology, exchange, expected, warns)) in cases.into_iter().enumerate() {
        for is_ordered in [false, true] {
            let work = async |publisher: Publisher| {
                // This leaves an idle channel.
                publisher
                    .clone()
                    .ordered()
                    .publish("", "q", message(""))
                    .await
                    .unwrap();
                let publisher = publisher.when(is_ordered, Publisher::ordered);
                for key in ["s", "t", "q", "s"] {
                    publisher.publish(exchange, key, message("")).await.unwrap();
                }
            };
            let (keys, has_warned) = keys_by_channel(version, topology.clone(), work).await;
            assert_eq!(
                (&*keys.join(", "), has_warned),
                (expected, warns),
                "row {row}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_ordered_publisher_that_mixes_a_stream_with_a_queue_is_warned_and_does_not_wait() {
    let work = async |publisher: Publisher| {
        let ordered = publisher.clone().ordered();
        join_all(["s", "q", "s"].map(|key| ordered.publish("", key, message("")))).await;
        publisher.publish("", "s", message("")).await.unwrap();
    };
    let (keys, has_warned) = keys_by_channel("3.10.8", streams(), work).await;
    assert_eq!((&*keys.join(", "), has_warned), ("s q s, s", true));
}
