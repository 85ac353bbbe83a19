//! What the options of a publisher do, the channels it shares, and the deadlines of each way to publish.

use std::time::{Duration, UNIX_EPOCH};

use amqp_client::client::{Client, FailureReason, NotSentReason, Unroutable};
use amqp_client::codec::{channel, confirm};
use amqp_client::error::UsageError;
use amqp_client::{
    Connection, Message, Publication, QueueType, RETURN_NUMBER, StreamOffset, UnknownReason,
};
use futures_util::future::join_all;
use futures_util::{SinkExt, StreamExt, stream};
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::fixtures::queue::{Queue, Stage};
use crate::fixtures::scripted_server::{accept_requester, connected};
use crate::support::*;

fn numbered(number: u32) -> Message {
    Message::new(number.to_string())
}

on_each_stage!(
    returns_are_told_apart_by_the_ids_that_the_publisher_made,
    returns_are_told_apart_by_ids_that_repeat
);

/// Two messages with one id differ only in a header, which decides whether they are routed.
async fn returns_are_told_apart_by_ids_that_repeat(stage: Stage) {
    let queue = Queue::new(stage, QueueType::Quorum).await;
    let client = queue.client().await;
    let publisher = client.publisher().attempts(1);
    let is_routable = |number: u32| number % 3 != 2;
    let publish = |number: u32| {
        let message = numbered(number / 2).message_id(format!("order-{}", number / 2));
        let message = message.cc(is_routable(number).then_some(&queue.name));
        publisher.publish("", "nowhere", message)
    };
    soon("the first outcome", publish(0)).await.unwrap();
    let outcomes = soon("the outcomes", join_all((1..300).map(publish))).await;
    for (number, outcome) in (1..).zip(outcomes) {
        match (
            is_routable(number),
            outcome.map_err(|failure| failure.reason),
        ) {
            (true, Ok(_)) | (false, Err(FailureReason::Unroutable { .. })) => {}
            (_, outcome) => panic!("{number}: {outcome:?}"),
        }
    }
    queue.until_ready(200).await;
    let first = client.get(&queue.name).await.unwrap().unwrap();
    assert!(first.header(RETURN_NUMBER).is_none());
}

async fn returns_are_told_apart_by_the_ids_that_the_publisher_made(stage: Stage) {
    for kind in [QueueType::Classic, QueueType::Quorum, QueueType::Stream] {
        let queue = Queue::new(stage, kind).await;
        let client = queue.client().await;
        let publisher = client.publisher();
        let is_routable = |number: &u32| number % 3 != 2;
        let publish = |number: u32| {
            let key = if is_routable(&number) {
                &queue.name
            } else {
                "nowhere"
            };
            publisher.publish("", key, numbered(number))
        };
        // This opens the channel. The others are all sent before the first return.
        soon("the first outcome", publish(0)).await.unwrap();
        let all = join_all((1..300).map(publish));
        for (number, outcome) in (1..).zip(soon("the outcomes", all).await) {
            match outcome {
                Ok(_) => assert!(is_routable(&number), "{number}"),
                Err(failure) => {
                    let is_returned = matches!(failure.reason, FailureReason::Unroutable { .. });
                    assert!(is_returned && !is_routable(&number), "{number}: {failure}");
                }
            }
        }
        let consume = match kind {
            QueueType::Stream => queue.consume().stream_offset(StreamOffset::First),
            _ => queue.consume(),
        };
        let mut subscription = client.consume(consume).await.unwrap();
        for number in (0..300).filter(is_routable) {
            let delivery = next(&mut subscription).await;
            assert_eq!(delivery.body(), number.to_string().as_bytes());
            assert!(delivery.header(RETURN_NUMBER).is_none());
            delivery.ack();
        }
        assert_eq!(client.metrics().retries, 0);
    }
}

mod options {
    use super::*;

    #[tokio::test]
    async fn defaults_are_for_messages_without_the_property() {
        let (broker, client) = stage().await;
        let publisher = client
            .publisher()
            .app_id("shop")
            .kind("order")
            .content_type("text/plain")
            .header("region", "north")
            .header("region", "south")
            .header("retries", 3)
            .timestamp();
        let own = message("coffee")
            .app_id("bar")
            .kind("bill")
            .content_type("text/html")
            .header("region", "west")
            .timestamp(UNIX_EPOCH)
            .transient();
        let now = || UNIX_EPOCH.elapsed().unwrap().as_secs();
        let began = now();
        for message in [message("tea"), own] {
            publisher.publish("", "work", message).await.unwrap();
        }
        let messages = broker.queue("work").messages();
        let expected = [
            ("shop", "order", "text/plain", "south", 2, began..=now()),
            ("bar", "bill", "text/html", "west", 1, 0..=0),
        ];
        assert_eq!(messages.len(), expected.len());
        for (message, (app_id, kind, content_type, region, delivery_mode, seconds)) in
            messages.iter().zip(expected)
        {
            let properties = message.properties();
            assert_eq!(properties.app_id.unwrap(), app_id);
            assert_eq!(properties.kind.unwrap(), kind);
            assert_eq!(properties.content_type.unwrap(), content_type);
            assert_eq!(properties.delivery_mode, Some(delivery_mode));
            let timestamp = properties.timestamp.expect("a timestamp");
            assert!(seconds.contains(&timestamp), "{timestamp}, not {seconds:?}");
            let properties = message.properties();
            let headers = properties.headers(&Default::default()).unwrap();
            let headers = headers.unwrap();
            assert_eq!(headers.get_str("region"), Some(region));
            assert_eq!(headers.get_i64("retries"), Some(3));
        }
    }

    #[tokio::test]
    async fn names_that_are_too_long_fail_the_publish() {
        let (_broker, client) = stage().await;
        let long = "x".repeat(256);
        let publisher = client.publisher().header(&long, 1);
        let failure = publisher.publish("", "work", message("tea")).await;
        let reason = failure.unwrap_err().reason;
        let FailureReason::Invalid(UsageError::InvalidProperty(_)) = reason else {
            panic!("{reason}");
        };
        let publisher = client.publisher().on_unroutable({
            let long = long.clone();
            move |_| Unroutable::park(&long)
        });
        let parked = publisher.publish("", "nowhere", message("tea")).await;
        let published = publisher.publish("", &long, message("tea")).await;
        for (failure, name) in [(parked, "queue"), (published, "routing key")] {
            let reason = failure.unwrap_err().reason;
            let FailureReason::Invalid(UsageError::StringTooLong { field, len }) = reason else {
                panic!("{reason}");
            };
            assert_eq!((field, len), (name, 256));
        }
        assert!(Publication::new("", long, message("tea")).is_err());
    }

    #[tokio::test]
    async fn a_message_whose_name_was_too_long_is_not_published_elsewhere() {
        let (broker, client) = stage().await;
        let connection = amqp_client::Connection::open(broker.url()).await.unwrap();
        let channel = connection.open_channel().await.unwrap();
        let publisher = client.publisher().not_mandatory();
        // With an open channel, the publisher takes its fast path.
        publisher
            .publish("", "nowhere", message("tea"))
            .await
            .unwrap();
        let long = "x".repeat(256);
        for (exchange, key) in [(long.as_str(), "work"), ("", long.as_str())] {
            let first = publisher.publish(exchange, key, message("tea")).await;
            let again = publisher.publish_again(*first.unwrap_err().publication);
            let reason = again.await.unwrap_err().reason;
            assert!(
                matches!(reason, FailureReason::Invalid(UsageError::NameWasTooLong)),
                "{reason}"
            );

            let first = channel.publish(exchange, key, message("tea")).await;
            let again = channel.publish_again(*first.unwrap_err().publication);
            assert_eq!(
                again.await.unwrap_err().reason,
                UsageError::NameWasTooLong.into()
            );
        }
    }

    #[tokio::test]
    async fn not_mandatory_lets_the_broker_drop_a_message() {
        let (_broker, client) = stage().await;
        let publisher = client.publisher().not_mandatory();
        publisher
            .publish("", "nowhere", message("tea"))
            .await
            .unwrap();
        let mandatory = message("tea").mandatory();
        let returned = publisher.publish("", "nowhere", mandatory).await;
        let reason = returned.unwrap_err().reason;
        assert!(matches!(reason, FailureReason::Unroutable { .. }));
    }

    #[tokio::test]
    async fn wait_for_returns_is_for_brokers_that_ack_first() {
        let (broker, client) = stage().await;
        broker.on_publish(None).ack_before_return().always();
        let publisher = client.publisher().wait_for_returns(Duration::from_secs(60));
        let publish = publisher.publish("", "nowhere", message("tea"));
        let failure = soon("the return", publish).await.unwrap_err();
        let FailureReason::Unroutable { .. } = failure.reason else {
            panic!("{failure}");
        };
    }

    #[tokio::test]
    async fn without_return_numbers_a_message_has_no_header_of_the_client() {
        let (broker, client) = stage().await;
        for publisher in [
            client.publisher(),
            client.publisher().without_return_numbers(),
        ] {
            let failure = publisher.publish("", "nowhere", message("tea")).await;
            let reason = failure.unwrap_err().reason;
            assert!(matches!(reason, FailureReason::Unroutable { .. }));
            // After a return, a channel uses numbers.
            publisher.publish("", "work", message("tea")).await.unwrap();
        }
        let messages = broker.queue("work").messages();
        let numbered = messages.iter().map(|message| {
            let properties = message.properties();
            let headers = properties.headers(&Default::default()).unwrap();
            headers.is_some_and(|headers| headers.contains_key(RETURN_NUMBER))
        });
        assert_eq!(numbered.collect::<Vec<_>>(), [true, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn new_channel_after_nack() {
        let (client, mut peer, _servers) = connected().await;
        let publisher = client.publisher().new_channel_after_nack();
        let server = async {
            let channel = peer.open_confirm_channel().await;
            peer.expect_publish().await;
            peer.send_nack(channel, 1, false).await;
            peer.accept_channel_close(channel).await;
            let channel = peer.open_confirm_channel().await;
            peer.expect_publish().await;
            peer.send_ack(channel, 1, false).await;
        };
        let publish = publisher.publish("", "work", message("tea"));
        tokio::join!(publish, server).0.unwrap();
    }
}

mod sink {
    use std::sync::Arc;
    use std::task::{Context, Wake, Waker};

    use tokio::sync::Notify;

    use super::*;

    #[tokio::test]
    async fn outcomes_can_be_read_after_everything_was_sent() {
        let (broker, client) = stage().await;
        let mut sink = client.publisher().sink(3);
        let publication = |number| Publication::new("", "work", numbered(number)).unwrap();
        let sent = async {
            for number in 0..10 {
                sink.send(publication(number)).await.unwrap();
            }
            // Each has arrived before the next one was sent.
            assert_eq!(broker.queue("work").ready(), 10);
            let mut others = stream::iter(10..50).map(|number| Ok(publication(number)));
            sink.send_all(&mut others).await.unwrap();
            assert_eq!(broker.queue("work").ready(), 50);
            sink.close().await.unwrap();
            sink.collect::<Vec<_>>().await
        };
        let outcomes = soon("the outcomes", sent).await;
        assert_eq!(
            outcomes.iter().filter(|outcome| outcome.is_ok()).count(),
            50
        );
    }

    #[tokio::test]
    async fn publishes_go_on_while_the_sink_is_not_polled_and_end_with_it() {
        let (broker, client) = stage().await;
        broker.on_publish("work").nack().once();
        let mut sink = client.publisher().sink(3);
        let publication = |number| Publication::new("", "work", numbered(number)).unwrap();
        sink.feed(publication(0)).await.unwrap();
        until("the retry", || client.metrics().published.confirmed == 1).await;

        let held = broker.on_publish("work").hold().always();
        sink.feed(publication(1)).await.unwrap();
        assert!(held.wait_until_applied(1).await);
        drop(sink);
        until("the end", || client.metrics().published.abandoned == 1).await;
    }

    #[tokio::test]
    async fn a_sink_that_is_only_fed_frees_the_confirmed_messages() {
        let (_broker, client) = stage().await;
        let mut sink = client.publisher().sink(100);
        let body = bytes::Bytes::from(vec![0; 100]);
        let publication = |body| Publication::new("", "work", Message::new(body)).unwrap();
        sink.feed(publication(body.clone())).await.unwrap();
        until("the confirm", || client.metrics().published.confirmed == 1).await;
        sink.feed(publication("tea".into())).await.unwrap();
        assert!(body.is_unique());
    }

    /// A closed client fails each publish at once. Some publishes end on another thread before `start_send` returns.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_publish_that_ends_at_once_wakes_the_reader() {
        struct Reader(Notify);
        impl Wake for Reader {
            fn wake(self: Arc<Self>) {
                self.0.notify_one();
            }
        }
        let (_broker, client) = stage().await;
        let mut sink = client.publisher().sink(1);
        client.close().await.unwrap();
        for _ in 0..5000 {
            let reader = Arc::new(Reader(Notify::new()));
            let waker = Waker::from(reader.clone());
            let mut cx = Context::from_waker(&waker);
            assert!(sink.poll_next_unpin(&mut cx).is_pending());
            let publication = Publication::new("", "work", message("tea")).unwrap();
            sink.feed(publication).await.unwrap();
            soon("the reader to wake", reader.0.notified()).await;
            sink.next().await.unwrap().unwrap_err();
        }
    }

    #[tokio::test]
    async fn a_panic_of_the_application_reaches_it() {
        let (_broker, client) = stage().await;
        let publisher = client.publisher().on_unroutable(|_| panic!("not planned"));
        let publishing = tokio::spawn(async move {
            let mut sink = publisher.sink(3);
            let publication = Publication::new("", "nowhere", message("tea")).unwrap();
            sink.send(publication).await
        });
        let sent = soon("the end", publishing).await;
        assert!(sent.unwrap_err().is_panic());
    }

    #[tokio::test]
    async fn no_more_than_the_limit_are_published_at_once() {
        let (broker, client) = stage().await;
        let held = broker.on_publish("work").hold().always();
        let mut sink = client.publisher().sink(3);
        let publication = || Publication::new("", "work", message("tea")).unwrap();
        for _ in 0..3 {
            sink.feed(publication()).await.unwrap();
        }
        assert!(held.wait_until_applied(3).await);
        let fourth = async {
            sink.feed(publication()).await.unwrap();
            sink.close().await.unwrap();
        };
        let release = async {
            assert_eq!(client.metrics().in_flight, 3);
            held.release();
        };
        soon("the fourth", async { tokio::join!(fourth, release) }).await;
        assert_eq!(broker.queue("work").ready(), 4);
    }
}

mod channels {
    use super::*;

    /// A client, and its connections.
    async fn observed(
        broker: &amqp_broker::Broker,
    ) -> (Client, mpsc::UnboundedReceiver<Connection>) {
        let (opened, connections) = mpsc::unbounded_channel();
        let options = options(broker.address()).open_with(move |options| {
            let opened = opened.clone();
            async move {
                let connection = Connection::open(options).await?;
                let _ = opened.send(connection.clone());
                Ok(connection)
            }
        });
        (connect(options).await, connections)
    }

    #[tokio::test]
    async fn publishers_with_the_same_options_share_them() {
        let (broker, _) = stage().await;
        let (client, mut connections) = observed(&broker).await;
        let connection = connections.recv().await.unwrap();
        for _ in 0..5 {
            let publisher = client
                .publisher()
                .deadline(Duration::from_secs(60))
                .app_id("shop")
                .report_unknown();
            publisher.publish("", "work", message("tea")).await.unwrap();
            let plain = client.fire_and_forget();
            plain.publish("", "work", message("tea")).await.unwrap();
        }
        assert_eq!(connection.open_channels(), 2);
        // The limit in flight belongs to a channel.
        let other = client.publisher().in_flight(1, usize::MAX);
        other.publish("", "work", message("tea")).await.unwrap();
        assert_eq!(connection.open_channels(), 3);
    }

    #[tokio::test]
    async fn a_publish_without_a_connection_fails_at_once_if_asked() {
        let (broker, _) = stage().await;
        let (client, mut connections) = observed(&broker).await;
        let connection = connections.recv().await.unwrap();
        let publisher = client.publisher().fail_while_disconnected();
        publisher.publish("", "work", message("tea")).await.unwrap();
        // The client has not noticed the end of the connection when the publish begins.
        let publish = async {
            let publish = publisher.publish("", "work", message("tea")).await;
            let batch = async {
                let mut batch = publisher.batch();
                batch.add("", "work", message("tea"));
                batch.finish().await.remove(0)
            };
            [publish, batch.await]
        };
        let (closed, failures) = tokio::join!(connection.close(), publish);
        closed.unwrap();
        for failure in failures {
            let reason = failure.unwrap_err().reason;
            let FailureReason::NotSent(NotSentReason::Disconnected) = reason else {
                panic!("{reason}");
            };
        }
    }
}

/// A message that is not sent because the broker refused another one on the same channel.
mod refused {
    use super::*;

    #[tokio::test]
    async fn publishes_that_wait_for_room_are_sent_on_the_next_channel() {
        let (broker, client) = stage().await;
        let publisher = client.publisher().fail_while_disconnected();
        let publisher = publisher.in_flight(1, usize::MAX);
        let held = broker.on_publish("work").hold().once();
        let refused = publisher.publish("", "work", message("tea").user_id("nobody"));
        let others = join_all((0..3).map(|_| publisher.publish("", "work", message("tea"))));
        let first = async {
            let published = publisher.publish("", "work", message("tea")).await;
            published.unwrap();
        };
        let release = async {
            assert!(held.wait_until_applied(1).await);
            held.release();
        };
        let (_, refused, others, ()) = tokio::join!(first, refused, others, release);
        assert!(matches!(
            refused.unwrap_err().reason,
            FailureReason::Invalid(_)
        ));
        for published in others {
            published.unwrap();
        }
    }

    #[tokio::test]
    async fn the_rest_of_a_batch_is_sent_on_the_next_channel() {
        let (broker, client) = stage().await;
        let mut batch = client.publisher().in_flight(1, usize::MAX).batch();
        batch.add("missing", "", message("tea"));
        batch.add("", "work", message("tea"));
        let [refused, rest] = batch.finish().await.try_into().unwrap();
        let reason = refused.unwrap_err().reason;
        assert!(matches!(reason, FailureReason::Invalid(_)), "{reason}");
        rest.unwrap();
        assert_eq!(broker.queue("work").ready(), 1);
    }
}

/// In virtual time: nothing takes longer than it says, whatever the server does.
mod deadlines {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn a_batch_has_one_for_all_its_messages() {
        let (client, mut peer, _servers) = connected().await;
        let publisher = client.publisher().deadline(10 * SECOND).in_flight(2, 1000);
        let mut batch = publisher.batch();
        for number in 0..100 {
            batch.add("", "work", numbered(number));
        }
        let began = Instant::now();
        let commit = async { (batch.finish().await, began.elapsed()) };
        // Nothing is confirmed.
        let ((results, took), _) = tokio::join!(commit, peer.open_confirm_channel());
        assert!(took < 11 * SECOND, "{took:?}");
        let reasons: Vec<_> = (results.into_iter())
            .map(|result| result.unwrap_err().reason)
            .collect();
        let (sent, others) = reasons.split_at(2);
        let unknown = |it: &_| matches!(it, FailureReason::Unknown(UnknownReason::TimedOut));
        assert!(sent.iter().all(unknown), "{sent:?}");
        let full = |it: &_| matches!(it, FailureReason::NotSent(NotSentReason::Full));
        assert!(others.iter().all(full), "{others:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_channel_opens_even_if_each_publish_has_less_time() {
        let (client, mut peer, _servers) = connected().await;
        let publisher = client.publisher().deadline(SECOND);
        let server = async {
            let _: channel::Open = peer.expect(1).await;
            tokio::time::sleep(2 * SECOND).await;
            peer.send(1, channel::OpenOk::default()).await;
            let _: confirm::Select = peer.expect(1).await;
            peer.send(1, confirm::SelectOk {}).await;
            peer.expect_publish().await;
            peer.send_ack(1, 1, false).await;
        };
        let publishes = async {
            while let Err(failure) = publisher.publish("", "work", message("tea")).await {
                let FailureReason::NotSent(NotSentReason::NoChannel(_)) = failure.reason else {
                    panic!("{failure}");
                };
            }
        };
        soon("a publish", async { tokio::join!(server, publishes) }).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_requester_gets_its_channel_even_if_each_request_has_less_time() {
        let (client, mut peer, _servers) = connected().await;
        let requester = client.requester().deadline(SECOND);
        let server = async {
            let _: channel::Open = peer.expect(1).await;
            tokio::time::sleep(2 * SECOND).await;
            peer.send(1, channel::OpenOk::default()).await;
            assert_eq!(accept_requester(&mut peer).await, 1);
            peer.expect_publish().await;
        };
        let requests = async {
            loop {
                let request = requester.request("square", message("2")).await;
                assert!(request.is_err(), "{request:?}");
            }
        };
        let published = async {
            tokio::select! {
                () = server => {}
                () = requests => {}
            }
        };
        soon("a request", published).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_publish_includes_the_wait_for_returns() {
        let (client, mut peer, _servers) = connected().await;
        let publisher = client.publisher().deadline(SECOND);
        let publisher = publisher.wait_for_returns(60 * SECOND);
        let server = async {
            let channel = peer.open_confirm_channel().await;
            for tag in 1..=2 {
                peer.expect_publish().await;
                peer.send_ack(channel, tag, false).await;
            }
        };
        let publishes = async {
            for _ in 0..2 {
                let began = Instant::now();
                let publish = publisher.publish("", "work", message("tea"));
                let reason = publish.await.unwrap_err().reason;
                let FailureReason::Unknown(UnknownReason::TimedOut) = reason else {
                    panic!("{reason}");
                };
                assert!(began.elapsed() < 2 * SECOND, "{:?}", began.elapsed());
            }
        };
        tokio::join!(server, publishes);
    }

    #[tokio::test(start_paused = true)]
    async fn callers_that_fire_and_forget_do_not_wait_for_each_other() {
        let (client, peer, _servers) = connected().await;
        let publisher = client.fire_and_forget();
        drop(peer);
        // No server answers the next connection.
        let began = Instant::now();
        let publishes = (0..10).map(|_| publisher.publish("", "work", message("tea")));
        let results = join_all(publishes).await;
        let took = began.elapsed();
        // The scripted client has a deadline of five seconds for calls.
        assert!(took < 6 * SECOND, "{took:?}");
        for failure in results {
            let reason = failure.unwrap_err().reason;
            let FailureReason::NotSent(NotSentReason::Disconnected) = reason else {
                panic!("{reason}");
            };
        }
    }
}
