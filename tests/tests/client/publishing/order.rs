//! The order of a publisher's messages, with and without `ordered`.

use std::collections::HashSet;
use std::ops::Range;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use amqp_broker::Broker;
use amqp_client::client::{
    Batch, FailureReason, NotSentReason, PublishFailure, Published, Unroutable,
};
use amqp_client::codec::MethodId;
use amqp_client::{
    Binding, Client, ConnectOptions, ExchangeDeclare, Message, Publication, Publisher,
    QueueDeclare, QueueType, Topology,
};
use amqp_tests::proxy::Ending;
use amqp_tests::{Peer, Proxy, Version};
use futures_util::future::join_all;
use futures_util::{FutureExt, SinkExt, StreamExt, poll, stream};
use tokio::io::DuplexStream;

use crate::fixtures::environment::number;
use crate::fixtures::queue::{Queue, Stage};
use crate::fixtures::scripted_server::connected;
use crate::support::*;

type Outcome = Result<Published, PublishFailure>;

fn numbered(number: u32) -> Message {
    Message::new(number.to_string())
}

fn parse(body: &[u8]) -> u32 {
    std::str::from_utf8(body).unwrap().parse().unwrap()
}

fn stored(broker: &Broker) -> Vec<u32> {
    let messages = broker.queue("work").messages();
    messages.iter().map(|it| parse(it.body())).collect()
}

fn first_copies(mut numbers: Vec<u32>) -> Vec<u32> {
    let mut seen = HashSet::new();
    numbers.retain(|number| seen.insert(*number));
    numbers
}

fn word(outcome: &Outcome) -> &'static str {
    match outcome.as_ref().map_err(|failure| &failure.reason) {
        Ok(_) => "ok",
        Err(FailureReason::NotSent(NotSentReason::EarlierFailed)) => "stopped",
        Err(FailureReason::NotSent(NotSentReason::Blocked)) => "blocked",
        Err(FailureReason::NotSent(NotSentReason::Disconnected)) => "disconnected",
        Err(FailureReason::NotSent(NotSentReason::NoChannel(_))) => "no channel",
        Err(FailureReason::Rejected) => "rejected",
        Err(FailureReason::Unroutable { .. }) => "unroutable",
        Err(FailureReason::Unknown(_)) => "unknown",
        Err(FailureReason::Invalid(_)) => "invalid",
        Err(other) => panic!("{other:?}"),
    }
}

#[derive(Debug, Clone, Copy)]
enum Way {
    Calls,
    Sink,
    Batch,
}

const WAYS: [Way; 3] = [Way::Calls, Way::Sink, Way::Batch];

/// Publishes up to 200 at a time, and returns the outcomes as they are yielded.
async fn publish(way: Way, publisher: &Publisher, all: Vec<Publication>) -> Vec<Outcome> {
    let outcomes = async {
        match way {
            Way::Calls => {
                let calls = stream::iter(all).map(|it| publisher.publish_again(it));
                calls.buffered(200).collect().await
            }
            Way::Sink => {
                let mut sink = publisher.sink(200);
                sink.send_all(&mut stream::iter(all).map(Ok)).await.unwrap();
                sink.close().await.unwrap();
                sink.collect().await
            }
            Way::Batch => {
                let mut batch = publisher.batch();
                (all.into_iter()).for_each(|it| batch.add(it.exchange, it.routing_key, it.message));
                batch.finish().await
            }
        }
    };
    soon("the outcomes", outcomes).await
}

fn work(count: u32) -> Vec<Publication> {
    let publication = |number| Publication::new("", "work", numbered(number)).unwrap();
    (0..count).map(publication).collect()
}

mod without_the_option {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 4)]
    async fn messages_keep_their_order_while_the_channel_opens_or_is_full() {
        for (way, in_flight) in WAYS.into_iter().flat_map(|way| [(way, 1024), (way, 7)]) {
            let (broker, client) = stage().await;
            let publisher = client.publisher().in_flight(in_flight, 1 << 20);
            let outcomes = publish(way, &publisher, work(3000)).await;
            assert!(outcomes.iter().all(Result::is_ok));
            assert!(stored(&broker).into_iter().eq(0..3000), "{way:?}");
        }
    }

    #[tokio::test]
    async fn publishes_that_are_awaited_stay_in_order_when_some_are_repeated() {
        let (broker, client) = stage().await;
        let nacks = broker.on_publish("work").nack().fraction(0.3);
        let publisher = client.publisher();
        for publication in work(20) {
            publisher.publish_again(publication).await.unwrap();
        }
        assert!(nacks.times_applied() > 3);
        assert!(stored(&broker).into_iter().eq(0..20));
    }

    #[tokio::test]
    async fn a_message_that_is_published_again_arrives_after_those_in_flight() {
        let (broker, client) = stage().await;
        broker.on_publish("work").nack().nth(2);
        let outcomes = publish(Way::Calls, &client.publisher(), work(4)).await;
        assert!(outcomes.iter().all(Result::is_ok));
        assert_eq!(stored(&broker), [0, 2, 3, 1]);
    }
}

/// What a batch has never sent waits for the next connection, unless a sent message is in doubt.
mod unsent_batch {
    use super::*;

    /// Expects these messages in their order, on a new channel.
    async fn confirm(peer: &mut Peer<DuplexStream>, numbers: Range<u32>) {
        let channel = peer.open_confirm_channel().await;
        for (tag, number) in (1..).zip(numbers) {
            assert_eq!(parse(&peer.expect_publish().await.body), number);
            peer.send_ack(channel, tag, false).await;
        }
    }

    async fn finish(publisher: &Publisher, expected: &[&str]) {
        let outcomes = publish(Way::Batch, publisher, work(expected.len() as u32)).await;
        assert_eq!(Vec::from_iter(outcomes.iter().map(word)), expected);
    }

    /// As in a process that was suspended until the broker dropped it.
    #[tokio::test(start_paused = true)]
    async fn on_a_connection_that_has_ended_unnoticed() {
        for has_channel in [false, true] {
            let (client, mut peer, mut servers) = connected().await;
            let publisher = client.publisher();
            if has_channel {
                tokio::join!(finish(&publisher, &["ok"]), confirm(&mut peer, 0..1));
            }
            drop(peer);
            assert!(client.state().borrow().is_ready());
            let server = async {
                tokio::time::sleep(Duration::from_secs(3)).await;
                let mut peer = servers.accept().await;
                confirm(&mut peer, 0..100).await;
                peer
            };
            tokio::join!(finish(&publisher, &["ok"; 100]), server);
        }
    }

    on_each_stage!(
        stays_behind_messages_in_doubt,
        gets_past_bad_messages,
        keeps_its_order_while_its_only_exchange_is_missing
    );

    async fn stays_behind_messages_in_doubt(stage: Stage) {
        let queue = Queue::new(stage, QueueType::Classic).await;
        let publisher = queue.client().await.publisher();
        let link = queue.proxy.link(0).await;
        link.to_server()
            .change(|faults| faults.cut_at(100_000, Ending::Reset));
        let publication = |number| Publication::new("", &queue.name, numbered(number)).unwrap();
        let first = publish(Way::Batch, &publisher, (0..5000).map(publication).collect()).await;
        let mut words = Vec::from_iter(first.iter().map(word));
        words.dedup();
        let failures = first.into_iter().filter_map(Result::err);
        let again = failures.map(|failure| *failure.publication).collect();
        let second = publish(Way::Batch, &publisher, again).await;
        assert!(second.iter().all(Result::is_ok));

        let stored = queue.drain("").await;
        let stored = first_copies(stored.iter().map(|got| parse(&got.body)).collect());
        let misplaced = (0..)
            .zip(&stored)
            .filter(|(place, number)| place != *number);
        assert_eq!((stored.len(), misplaced.count()), (5000, 0));
        assert!(words.ends_with(&["unknown", "disconnected"]), "{words:?}");
    }

    /// Gives a message for a queue a fault.
    type Spoil = fn(&str, Message) -> Publication;

    /// The broker's reply does not tell which message it was.
    const UNNAMED: Spoil = |queue, message| {
        Publication::new("", queue, message.reply_to("amq.rabbitmq.reply-to")).unwrap()
    };

    const FAULTS: [Spoil; 3] = [
        UNNAMED,
        |queue, message| Publication::new("", queue, message.user_id("nobody")).unwrap(),
        |queue, message| Publication::new("missing", queue, message).unwrap(),
    ];

    /// Publishes two refused messages and then two valid ones, with two in flight.
    async fn two_refused_and_two_valid(publisher: Publisher, spoil: Spoil) -> Vec<&'static str> {
        let publisher = publisher.in_flight(2, 1 << 20);
        let refused = spoil("work", numbered(9));
        let outcomes = publish(Way::Batch, &publisher, [vec![refused; 2], work(2)].concat()).await;
        outcomes.iter().map(word).collect()
    }

    #[tokio::test]
    async fn goes_on_after_messages_that_the_broker_refuses() {
        for spoil in FAULTS {
            let (broker, client) = stage().await;
            let words = two_refused_and_two_valid(client.publisher(), spoil).await;
            assert_eq!(words, ["invalid", "invalid", "ok", "ok"]);
            assert_eq!(stored(&broker), [0, 1]);
        }
    }

    #[tokio::test]
    async fn with_one_attempt_stays_behind_messages_that_a_closed_channel_leaves_in_doubt() {
        let (broker, client) = stage().await;
        let words = two_refused_and_two_valid(client.publisher().attempts(1), UNNAMED).await;
        assert_eq!(words, ["unknown", "unknown", "no channel", "no channel"]);
        assert!(stored(&broker).is_empty());
    }

    async fn gets_past_bad_messages(stage: Stage) {
        for spoil in FAULTS {
            let queue = Queue::new(stage, QueueType::Classic).await;
            let publisher = queue.client().await.publisher().in_flight(64, 1 << 20);
            let bad = [1, 300, 501];
            let publication = |number| match bad.contains(&number) {
                true => Ok(spoil(&queue.name, numbered(number))),
                false => Publication::new("", &queue.name, numbered(number)),
            };

            let all = (0..1000).flat_map(publication).collect();
            let outcomes = publish(Way::Batch, &publisher, all).await;

            let failed = (0..).zip(&outcomes).filter(|(_, outcome)| outcome.is_err());
            assert_eq!(Vec::from_iter(failed.map(|(number, _)| number)), bad);
            let stored = queue.drain("").await;
            let stored = first_copies(stored.iter().map(|got| parse(&got.body)).collect());
            let valid = (0..1000).filter(|number| !bad.contains(number));
            assert_eq!(stored, Vec::from_iter(valid));
        }
    }

    /// As an outbox that starts before its exchange exists.
    async fn keeps_its_order_while_its_only_exchange_is_missing(stage: Stage) {
        let queue = Queue::new(stage, QueueType::Classic).await;
        queue.proxy.keep(1 << 20);
        let (name, client) = (&*queue.name, queue.client().await);
        let publisher = client.publisher().in_flight(16, 1 << 20);
        let publication = |number| Publication::new(name, "", numbered(number)).unwrap();
        let outbox: Vec<_> = (0..200).map(publication).collect();
        for _ in 0..5 {
            let before = queue.proxy.count(MethodId::BASIC_PUBLISH);
            let outcomes = publish(Way::Batch, &publisher, outbox.clone()).await;
            assert!(outcomes.iter().all(Result::is_err));
            // What the batch sends after a refusal could get ahead of the refused messages.
            assert!(queue.proxy.count(MethodId::BASIC_PUBLISH) - before <= 16);
        }
        let topology = Topology::new()
            .exchange(ExchangeDeclare::new(name, "fanout"))
            .binding(Binding::queue(name).to(name));
        client.declare(topology).await.unwrap();
        publish(Way::Batch, &publisher, outbox).await;
        let stored = queue.drain("").await;
        assert!(stored.iter().map(|got| parse(&got.body)).eq(0..200));
    }

    /// All messages go to one exchange, but the broker refuses only one key.
    #[tokio::test]
    async fn gets_past_a_forbidden_key_on_v4_3() {
        let node = amqp_tests::Broker::shared(Version::V4_3).await;
        let vhost = node.vhost("order").await;
        node.eval(&format!(
            r#"ok = rabbit_auth_backend_internal:set_topic_permissions(
                <<"guest">>, <<"{}">>, <<"amq.topic">>, <<"^open$">>, <<".*">>, <<"tests">>)"#,
            vhost.name
        ))
        .await;
        let client = Client::connect(&*vhost.uri).await.unwrap();
        let publisher = client.publisher().not_mandatory().in_flight(16, 1 << 20);
        let key = |number| if number == 0 { "secret" } else { "open" };
        let publication = |number| Publication::new("amq.topic", key(number), numbered(number));
        let all = (0..100).flat_map(publication).collect();
        let outcomes = publish(Way::Batch, &publisher, all).await;
        assert_eq!(word(&outcomes[0]), "invalid");
        assert!(outcomes[1..].iter().all(Result::is_ok));
    }

    #[tokio::test(start_paused = true)]
    async fn stops_after_32_refusals_in_a_row() {
        let broker = Arc::new(Broker::start().await.unwrap());
        broker.queue("work").declare();
        let client = connect(over_pipes(quick(ConnectOptions::new()), broker.clone())).await;
        let publisher = client.publisher();
        let bad = UNNAMED("work", numbered(0));

        let outcomes = publish(Way::Batch, &publisher, vec![bad; 10_000]).await;

        let words = Vec::from_iter(outcomes.iter().map(word));
        assert_eq!(words[..32], ["invalid"; 32]);
        assert!(!words[32..].contains(&"invalid"));
        assert_eq!(words.last(), Some(&"no channel"));

        // The next batch starts afresh.
        let outcomes = publish(Way::Batch, &publisher, work(100)).await;
        assert!(outcomes.iter().all(Result::is_ok));
        assert!(stored(&broker).into_iter().eq(0..100));
    }
}

#[tokio::test(start_paused = true)]
async fn ordered_publishers_take_over_the_channels_that_dropped_calls_are_opening() {
    let (client, mut peer, _servers) = connected().await;
    let publish = async || {
        let publisher = client.publisher().ordered();
        publisher.publish("", "work", numbered(0)).await
    };
    for _ in 0..50 {
        let call = tokio::time::timeout(Duration::from_millis(20), publish());
        call.await.unwrap_err();
        tokio::time::sleep(Duration::from_millis(1)).await;
    }

    // A second channel.open would come before the confirm.select that the server expects.
    let server = async {
        tokio::time::sleep(Duration::from_millis(1)).await;
        let channel = peer.open_confirm_channel().await;
        peer.expect_publish().await;
        peer.send_ack(channel, 1, false).await;
    };
    tokio::join!(publish(), server).0.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_channel_that_opens_too_late_serves_the_next_ordered_publisher() {
    let (client, mut peer, _servers) = connected().await;
    let publisher = client.publisher().deadline(Duration::from_secs(1));
    let (first, second) = (publisher.clone().ordered(), publisher.ordered());
    assert!(first.publish("", "work", numbered(0)).await.is_err());
    let channel = peer.open_confirm_channel().await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let server = async {
        assert_eq!(parse(&peer.expect_publish().await.body), 1);
        peer.send_ack(channel, 1, false).await;
    };
    let (published, ()) = tokio::join!(second.publish("", "work", numbered(1)), server);
    published.unwrap();
}

/// These batches are long enough to have several places in their lane.
mod long_batch {
    use super::*;

    const ORDERS: [fn(Publisher) -> Publisher; 2] = [|it| it, Publisher::ordered];

    fn batch_of(publisher: &Publisher, numbers: Range<u32>) -> Batch {
        let mut batch = publisher.batch();
        numbers.for_each(|number| batch.add("", "work", numbered(number)));
        batch
    }

    /// Returns each run of equal outcomes, and checks that each failure has its own message.
    fn runs(outcomes: &[Outcome]) -> Vec<(usize, &'static str)> {
        for (number, outcome) in (0..).zip(outcomes) {
            if let Err(failure) = outcome {
                assert_eq!(parse(failure.publication.message.body()), number);
            }
        }
        let runs = outcomes.chunk_by(|one, next| word(one) == word(next));
        runs.map(|run| (run.len(), word(&run[0]))).collect()
    }

    #[tokio::test]
    async fn goes_on_after_one_poll() {
        for order in ORDERS {
            let (broker, client) = stage().await;
            let mut finish = Box::pin(batch_of(&order(client.publisher()), 0..3000).finish());
            assert!(poll!(&mut finish).is_pending());
            until("all messages", || broker.queue("work").ready() == 3000).await;
            assert_eq!(runs(&finish.await), [(3000, "ok")]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn sends_no_more_once_it_is_dropped() {
        for order in ORDERS {
            let (client, mut peer, _servers) = connected().await;
            let publisher = order(client.publisher().not_mandatory().in_flight(200, 1 << 20));
            let mut finish = Box::pin(batch_of(&publisher, 0..1000).finish());
            assert!(poll!(&mut finish).is_pending());
            let channel = peer.open_confirm_channel().await;
            for number in 0..200 {
                assert_eq!(parse(&peer.expect_publish().await.body), number);
            }

            drop(finish);
            peer.send_ack(channel, 200, true).await;
            peer.accept_channel_close(channel).await;
            let metrics = client.metrics();
            assert_eq!((metrics.in_flight, metrics.published.abandoned), (0, 1000));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn ends_at_its_own_deadline_behind_a_message_with_more_time() {
        let (client, _, _servers) = connected().await;
        let patient = client.publisher().ordered().deadline(Duration::MAX);
        let mut first = Box::pin(patient.publish("", "work", numbered(0)));
        assert!(poll!(&mut first).is_pending());
        let hasty = patient.clone().deadline(Duration::from_secs(1));
        let outcomes = soon("the deadline", batch_of(&hasty, 0..300).finish()).await;
        assert_eq!(runs(&outcomes), [(1, "disconnected"), (299, "stopped")]);
    }

    #[tokio::test]
    async fn fails_only_what_a_fault_in_its_middle_concerns() {
        let long = "x".repeat(256);
        let [unordered, ordered] = ORDERS;
        let rows = [
            (unordered, &long[..], "invalid", "ok"),
            (ordered, &long[..], "invalid", "stopped"),
            (unordered, "nowhere", "unroutable", "ok"),
        ];
        for (order, key, fault, rest) in rows {
            let (broker, client) = stage().await;
            let mut batch = batch_of(&order(client.publisher()), 0..200);
            batch.add("", key, numbered(200));
            (201..500).for_each(|number| batch.add("", "work", numbered(number)));
            let outcomes = soon("the outcomes", batch.finish()).await;
            assert_eq!(runs(&outcomes), [(200, "ok"), (1, fault), (299, rest)]);
            let confirmed = (0..500).filter(|number| outcomes[*number as usize].is_ok());
            assert!(stored(&broker).into_iter().eq(confirmed));
        }
    }

    /// The nack comes while the next message waits for room, and the rest in the lane.
    #[tokio::test(start_paused = true)]
    async fn stops_within_its_limit_after_a_nack_if_it_is_ordered() {
        let (client, mut peer, _servers) = connected().await;
        let publisher = client.publisher().not_mandatory().in_flight(200, 1 << 20);
        let server = async {
            let channel = peer.open_confirm_channel().await;
            for _ in 0..200 {
                peer.expect_publish().await;
            }
            peer.send_nack(channel, 50, false).await;
            peer.send_ack(channel, 200, true).await;
        };
        let batch = batch_of(&publisher.ordered(), 0..1000);
        let (outcomes, ()) = tokio::join!(batch.finish(), server);
        let expected = [(49, "ok"), (1, "rejected"), (150, "ok"), (800, "stopped")];
        assert_eq!(runs(&outcomes), expected);
    }

    /// The channel has room again, because it does not count those messages.
    #[tokio::test(start_paused = true)]
    async fn counts_confirmed_messages_behind_an_open_one_if_it_is_ordered() {
        let (client, mut peer, _servers) = connected().await;
        let publisher = client.publisher().not_mandatory();
        let publisher = publisher.in_flight(4, 1 << 20).ordered();
        let mut first = Box::pin(batch_of(&publisher, 0..4).finish());
        assert!(poll!(&mut first).is_pending());
        let channel = peer.open_confirm_channel().await;
        for _ in 0..4 {
            peer.expect_publish().await;
        }
        for tag in 2..=4 {
            peer.send_ack(channel, tag, false).await;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;

        let second = batch_of(&publisher, 0..300).finish().await;
        assert_eq!(runs(&first.await), [(1, "unknown"), (3, "ok")]);
        assert_eq!(runs(&second), [(300, "stopped")]);
    }

    /// Only the outgoing buffer holds the batch back, and has room for some 500 of its messages.
    #[tokio::test(start_paused = true)]
    async fn lets_another_publish_pass() {
        let (client, mut peer, _servers) = connected().await;
        let publisher = client.publisher().not_mandatory();
        let publisher = publisher.in_flight(usize::MAX, usize::MAX);
        let mut first = Box::pin(publisher.publish("", "work", message("first")));
        assert!(poll!(&mut first).is_pending());
        peer.open_confirm_channel().await;
        peer.expect_publish().await;
        let mut batch = publisher.batch();
        (0..5000).for_each(|_| batch.add("", "work", Message::new(vec![0; 1024])));
        let mut finish = Box::pin(batch.finish());
        assert!(poll!(&mut finish).is_pending());
        peer.open_confirm_channel().await;
        peer.expect_publish().await;

        let mut other = Box::pin(publisher.publish("", "work", message("other")));
        assert!(poll!(&mut other).is_pending());
        let mut ahead = 0;
        while peer.expect_publish().await.body != b"other"[..] {
            ahead += 1;
        }
        assert!(ahead < 2000, "{ahead}");
    }

    #[tokio::test]
    async fn passes_on_a_panic_of_the_callback() {
        let (_broker, client) = stage().await;
        let publisher = client.publisher().ordered();
        let mut batch = batch_of(&publisher.on_unroutable(|_| panic!("the callback")), 0..200);
        (200..300).for_each(|number| batch.add("", "nowhere", numbered(number)));
        let finish = AssertUnwindSafe(batch.finish()).catch_unwind();
        let panic = soon("the panic", finish).await.unwrap_err();
        assert_eq!(panic.downcast_ref(), Some(&"the callback"));
    }
}

#[tokio::test]
async fn a_call_that_is_not_polled_holds_up_no_other() {
    for order in [|it| it, Publisher::ordered] {
        let (broker, client) = stage().await;
        let publisher: Publisher = order(client.publisher().in_flight(1, 1 << 20));
        let mut resting = Box::pin(publisher.publish("", "work", numbered(0)));
        assert!(poll!(&mut resting).is_pending());
        let second = publisher.publish("", "work", numbered(1));
        soon("the second message", second).await.unwrap();
        assert_eq!(stored(&broker), [0, 1]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn first_copies_are_in_order_across_cuts_and_exchanges() {
    for way in WAYS {
        let (broker, client) = stage().await;
        let binding = Binding::queue("work").to("amq.direct").key("work");
        (client.declare(Topology::new().binding(binding)).await).unwrap();
        let cuts = [700, 1900].map(|nth| broker.on_publish(None).cut().nth(nth));
        let mut all = work(3000);
        for publication in all.iter_mut().step_by(3) {
            publication.exchange = "amq.direct".try_into().unwrap();
        }
        let outcomes = publish(way, &client.publisher().ordered(), all).await;
        assert!(outcomes.iter().all(Result::is_ok), "{way:?}");
        assert!(cuts.iter().all(|cut| cut.times_applied() == 1));
        let arrived = first_copies(stored(&broker));
        assert!(arrived.into_iter().eq(0..3000), "{way:?}");
    }
}

/// Message 1 of 5 meets a fault while all are in flight. After that, one more is published.
#[tokio::test]
async fn the_first_failure_stops_the_publisher_and_each_message_has_its_own_outcome() {
    type Fault = fn(&Broker, &mut Publication);
    let nack: Fault = |broker, _| drop(broker.on_publish("work").nack().nth(2));
    let astray: Fault = |_, it| it.routing_key = "nowhere".try_into().unwrap();
    let forged: Fault = |_, it| it.message = numbered(1).user_id("another");
    let rows: [(Fault, usize, &str, &[u32]); 5] = [
        (nack, 1024, "ok rejected ok ok ok stopped", &[0, 2, 3, 4]),
        (nack, 1, "ok ok ok ok ok ok", &[0, 1, 2, 3, 4, 5]),
        (
            astray,
            1024,
            "ok unroutable ok ok ok stopped",
            &[0, 2, 3, 4],
        ),
        (
            astray,
            1,
            "ok unroutable stopped stopped stopped stopped",
            &[0],
        ),
        (
            forged,
            1024,
            "ok invalid unknown unknown unknown stopped",
            &[0],
        ),
    ];
    for (way, (fault, in_flight, told, kept)) in
        WAYS.into_iter().flat_map(|it| rows.map(|row| (it, row)))
    {
        let (broker, client) = stage().await;
        let publisher = client.publisher().ordered().in_flight(in_flight, 1 << 20);
        let mut all = work(5);
        fault(&broker, &mut all[1]);
        let mut outcomes = publish(way, &publisher, all).await;
        outcomes.push(publisher.clone().publish("", "work", numbered(5)).await);
        let words: Vec<&str> = outcomes.iter().map(word).collect();
        assert_eq!(words.join(" "), told, "{way:?}");
        assert_eq!(first_copies(stored(&broker)), kept, "{way:?}: {told}");
        let again = publisher.ordered();
        again.publish("", "work", numbered(6)).await.unwrap();
    }
}

#[tokio::test]
async fn a_dropped_call_stops_only_the_messages_behind_it() {
    let (broker, client) = stage().await;
    let publisher = client.publisher().ordered();
    let [first, dropped, last] = [0, 1, 2].map(|it| publisher.publish("", "work", numbered(it)));
    let (mut first, mut dropped, mut last) = (Box::pin(first), Box::pin(dropped), Box::pin(last));
    for call in [&mut first, &mut dropped, &mut last] {
        assert!(poll!(call).is_pending());
    }
    drop(dropped);
    assert_eq!([word(&first.await), word(&last.await)], ["ok", "stopped"]);
    assert_eq!(stored(&broker), [0]);
}

/// The channel has room for one message, so the next one waits there and not in the publisher.
#[tokio::test]
async fn a_message_that_waits_for_room_is_not_sent_after_a_nack() {
    let (broker, client) = stage().await;
    broker.on_publish("work").nack().nth(2);
    let publisher = client.publisher().ordered().without_return_numbers();
    let outcomes = publish(Way::Calls, &publisher, work(4)).await;
    assert!(outcomes.iter().all(Result::is_ok));
    assert_eq!(stored(&broker), [0, 1, 2, 3]);
}

#[tokio::test]
async fn a_message_ends_at_its_own_deadline_behind_one_with_more_time() {
    let (broker, client) = stage().await;
    let patient = client.publisher().ordered().deadline(Duration::MAX);
    let hasty = patient.clone().deadline(Duration::from_millis(20));
    broker.block("low on memory");
    let _ = client
        .fire_and_forget()
        .publish("", "other", numbered(9))
        .await;
    until("the alarm", || !client.health().is_ready()).await;
    let mut first = Box::pin(patient.publish("", "work", numbered(0)));
    assert!(poll!(&mut first).is_pending());
    let later = [(&hasty, 1), (&patient, 2)].map(|(by, it)| by.publish("", "work", numbered(it)));
    let later = soon("the deadline", join_all(later)).await;
    assert_eq!([word(&later[0]), word(&later[1])], ["blocked", "stopped"]);
    broker.unblock();
    soon("the first message", first).await.unwrap();
    assert_eq!(stored(&broker), [0]);
}

#[tokio::test]
async fn confirmed_messages_behind_an_open_one_count_as_in_flight() {
    for (messages, bytes) in [(4, 1 << 20), (1024, 4)] {
        let (broker, client) = stage().await;
        let lost = broker.on_publish("work").lose().once();
        let publisher = client.publisher().deadline(Duration::from_secs(3));
        let publisher = publisher.in_flight(messages, bytes).ordered();
        let outcomes = publish(Way::Calls, &publisher, work(9)).await;
        assert_eq!(lost.times_applied(), 1);
        assert_eq!(word(&outcomes[0]), "unknown");
        assert_eq!(stored(&broker), [1, 2, 3]);
    }
}

#[tokio::test(start_paused = true)]
async fn each_confirm_frees_its_bytes_for_the_next_message() {
    let (client, mut peer, _servers) = connected().await;
    let publisher = client
        .publisher()
        .not_mandatory()
        .in_flight(1024, 2)
        .ordered();
    let server = async {
        let channel = peer.open_confirm_channel().await;
        peer.expect_publish().await;
        // One message of one byte is always unconfirmed.
        for tag in 1..9 {
            peer.expect_publish().await;
            peer.send_ack(channel, tag, false).await;
        }
        peer.send_ack(channel, 9, false).await;
    };
    let (outcomes, ()) = tokio::join!(publish(Way::Calls, &publisher, work(9)), server);
    assert_eq!(Vec::from_iter(outcomes.iter().map(word)), ["ok"; 9]);
}

#[tokio::test]
async fn a_rerouted_message_does_not_stop_the_publisher_but_a_panic_does() {
    let (broker, client) = stage().await;
    let publisher = client.publisher().ordered().on_unroutable(|it| {
        assert!(it.routing_key == "nowhere", "the callback");
        Unroutable::park("work")
    });
    let keys = (0..).zip(["nowhere", "nowhere"]);
    let parked = join_all(keys.map(|(it, key)| publisher.publish("", key, numbered(it)))).await;
    assert!(parked.iter().all(Result::is_ok));
    let fatal = AssertUnwindSafe(publisher.publish("", "elsewhere", numbered(2)));
    let panic = fatal.catch_unwind().await.unwrap_err();
    assert_eq!(panic.downcast_ref(), Some(&"the callback"));
    let next = publisher.publish("", "work", numbered(3)).await;
    assert_eq!((word(&next), stored(&broker)), ("stopped", vec![0, 1]));
}

/// `AMQP_ORDERED_MESSAGES` (default 20,000) is the number of messages.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quorum_queue_under_load_keeps_the_order_through_cuts_and_restarts_on_v4_3() {
    let count = u32::try_from(number("AMQP_ORDERED_MESSAGES", 20_000)).unwrap();
    let node = amqp_tests::Broker::start(Version::V4_3).await;
    let proxy = Proxy::start(node.address()).await;
    proxy.keep(0);
    let client = connect(options(proxy.address())).await;
    let queue = QueueDeclare::new("log")
        .durable()
        .queue_type(QueueType::Quorum);
    client.declare(Topology::new().queue(queue)).await.unwrap();
    // A node that is killed within half a second of the declaration forgets the queue's messages.
    node.sync().await;
    let publisher = (client.publisher().ordered()).deadline(Duration::from_secs(300));
    let calls = stream::iter(0..count).map(|it| publisher.publish("", "log", numbered(it)));
    let mut outcomes = calls.buffered(500);
    // Each fault strikes while messages are in flight.
    for fault in 0..22 {
        for _ in 0..count / 23 {
            outcomes.next().await.unwrap().unwrap();
        }
        match fault {
            7 => node.kill().await,
            15 => node.stop().await,
            _ => proxy.cut_all([Ending::Reset, Ending::Close][fault % 2]),
        }
        if let 7 | 15 = fault {
            node.start_again().await;
        }
    }
    outcomes.for_each(async |it| drop(it.unwrap())).await;

    let mut reader = amqp_tests::RawClient::open(node.address(), "/").await;
    reader.open_channel(1).await;
    let bodies = amqp_test_support::live::drain(&mut reader, "log").await;
    let metrics = client.metrics();
    println!("{} copies of {count} messages; {metrics:?}", bodies.len());
    assert!(metrics.reconnects >= 22 && metrics.retries > 0);
    let arrived = first_copies(bodies.iter().map(|it| parse(it)).collect());
    assert!(arrived.into_iter().eq(0..count));
}
