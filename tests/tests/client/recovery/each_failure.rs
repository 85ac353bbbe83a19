//! One test for each cell of the table in the documentation of `amqp_client::client`.

use std::collections::HashSet;
use std::pin::pin;
use std::time::Duration;

use amqp_client::client::{
    FailureReason, Interruption, Item, NotReady, NotSentReason, Settled, Unroutable,
};
use amqp_client::codec::{MethodId, ReplyCode};
use amqp_client::{Consume, UnknownReason};
use amqp_tests::Proxy;

use crate::support::*;

mod nack {
    use super::*;

    /// The broker nacks if one of several queues is full. The other queues keep the message.
    #[tokio::test]
    async fn repeated_publish_is_marked_if_asked() {
        let (broker, client) = stage().await;
        broker.on_publish("work").nack().once();
        let publisher = client.publisher().mark_duplicates();
        publisher.publish("", "work", message("tea")).await.unwrap();
        let messages = broker.queue("work").messages();
        let properties = messages[0].properties();
        let headers = properties.headers(&Default::default()).unwrap();
        assert!(headers.is_some_and(|headers| headers.contains_key("x-possible-duplicate")));
    }

    #[tokio::test]
    async fn publish_is_repeated_with_the_same_id() {
        let (broker, client) = stage().await;
        let nacks = broker.on_publish("work").nack().times(3);
        let published = client
            .publisher()
            .publish("", "work", message("tea"))
            .await
            .unwrap();
        assert_eq!(nacks.times_applied(), 3);
        let messages = broker.queue("work").messages();
        assert_eq!(messages.len(), 1);
        assert_eq!(messages[0].properties().message_id, Some(published.id));
    }

    #[tokio::test]
    async fn publish_stays_rejected_if_the_mark_does_not_fit() {
        let (broker, client) = stage().await;
        let nack = broker.on_publish("work").nack().once();
        let publisher = client.publisher().mark_duplicates();
        // The first header that fits in a frame leaves no room for the mark.
        for len in (0..131_072).rev() {
            let message = message("tea").header("filler", "x".repeat(len));
            let result = publisher.publish("", "work", message).await;
            let reason = result.unwrap_err().reason;
            if nack.times_applied() > 0 {
                assert!(matches!(reason, FailureReason::Rejected), "{reason}");
                return;
            }
        }
        panic!("nothing was published");
    }

    #[tokio::test]
    async fn publish_is_rejected_at_the_deadline() {
        let (broker, client) = stage().await;
        broker.on_publish("work").nack().always();
        let publisher = client.publisher().deadline(Duration::from_secs(1));
        let failure = publisher
            .publish("", "work", message("tea"))
            .await
            .unwrap_err();
        assert!(
            matches!(failure.reason, FailureReason::Rejected),
            "{failure}"
        );
        assert_eq!(failure.publication.message.body(), "tea");
    }

    #[tokio::test]
    async fn deliveries_and_consumers_do_not_notice() {
        let (broker, client) = stage().await;
        broker.queue("other").declare();
        broker.queue("other").put("coffee");
        let mut subscription = consume(&client, "other").await;
        let delivery = next(&mut subscription).await;
        broker.on_publish("work").nack().times(3);
        client
            .publisher()
            .publish("", "work", message("tea"))
            .await
            .unwrap();
        assert_eq!(delivery.ack(), Settled::Sent);
        broker.queue("other").put("milk");
        assert_eq!(next(&mut subscription).await.body(), b"milk");
    }
}

mod returned {
    use super::*;

    #[tokio::test]
    async fn publish_fails_at_once_with_the_message() {
        let (_broker, client) = stage().await;
        let failure = client
            .publisher()
            .publish("", "nowhere", message("tea"))
            .await
            .unwrap_err();
        let FailureReason::Unroutable { code, .. } = failure.reason else {
            panic!("{failure}");
        };
        assert_eq!(code, ReplyCode::NO_ROUTE);
        assert_eq!(failure.publication.routing_key, "nowhere");
        assert_eq!(failure.publication.message.body(), "tea");
    }

    #[tokio::test]
    async fn publish_is_parked_if_the_application_says_so() {
        let (broker, client) = stage().await;
        let publisher = client
            .publisher()
            .on_unroutable(|_| Unroutable::park("work"));
        publisher
            .publish("", "nowhere", message("tea"))
            .await
            .unwrap();
        assert_eq!(broker.queue("work").ready(), 1);
        // Publishing to the parking queue fails too. One attempt is enough.
        let publisher = client
            .publisher()
            .on_unroutable(|_| Unroutable::park("no parking"));
        let failure = publisher
            .publish("", "nowhere", message("tea"))
            .await
            .unwrap_err();
        assert!(
            matches!(failure.reason, FailureReason::Unroutable { .. }),
            "{failure}"
        );
        // It can be published again to where it belongs.
        assert_eq!(failure.publication.routing_key, "nowhere");
    }

    #[tokio::test]
    async fn deliveries_and_consumers_do_not_notice() {
        let (broker, client) = stage().await;
        broker.queue("work").put("tea");
        let mut subscription = consume(&client, "work").await;
        let delivery = next(&mut subscription).await;
        let publisher = client.publisher();
        publisher
            .publish("", "nowhere", message("tea"))
            .await
            .unwrap_err();
        assert_eq!(delivery.ack(), Settled::Sent);
        broker.queue("work").put("milk");
        assert_eq!(next(&mut subscription).await.body(), b"milk");
    }
}

mod no_confirm {
    use super::*;

    #[tokio::test]
    async fn publish_is_unknown_at_the_deadline() {
        let (broker, client) = stage().await;
        broker.on_publish("work").lose().always();
        let publisher = client.publisher().deadline(Duration::from_secs(1));
        let failure = publisher
            .publish("", "work", message("tea"))
            .await
            .unwrap_err();
        let FailureReason::Unknown(UnknownReason::TimedOut) = failure.reason else {
            panic!("{failure}");
        };
        assert_eq!(failure.publication.message.body(), "tea");
    }
}

mod in_flight {
    use super::*;
    use amqp_client::{Binding, ExchangeDeclare, ExchangeKind, Topology};

    #[tokio::test]
    async fn publishes_wait_for_others_to_the_same_exchange() {
        let (broker, client) = stage().await;
        let topology = || {
            Topology::new()
                .exchange(ExchangeDeclare::new("other", ExchangeKind::Fanout))
                .binding(Binding::queue("work").to("other"))
        };
        client.declare(topology()).await.unwrap();
        let publisher = client.publisher().in_flight(2, usize::MAX);
        let held = broker.on_publish("work").hold().always();
        let publishes = ["", "other"].map(|exchange| {
            let publish = |_| publisher.publish(exchange, "work", message("tea"));
            futures_util::future::join_all((0..3).map(publish))
        });
        let release = async {
            assert!(held.wait_until_applied(4).await);
            // A fifth publish would have arrived before this answer on the same connection.
            client.declare(topology()).await.unwrap();
            assert_eq!(held.times_applied(), 4);
            held.release();
        };
        let publishes = futures_util::future::join_all(publishes);
        let all = async { tokio::join!(publishes, release).0 };
        let published = soon("the confirms", all).await;
        assert!(published.iter().flatten().all(Result::is_ok));
        assert_eq!(broker.queue("work").ready(), 6);
    }
}

mod many {
    use super::*;
    use amqp_client::codec::short;
    use amqp_client::{Message, Publication};
    use futures_util::{StreamExt, stream};

    #[tokio::test]
    async fn publishes_through_a_sink_have_an_outcome_each() {
        let (broker, client) = stage().await;
        let (sink, outcomes) = client.publisher().sink(10).split();
        let messages = stream::iter(0..1000).map(|number| {
            Ok(Publication {
                exchange: short!(""),
                routing_key: [short!("work"), short!("nowhere")][number % 2].clone(),
                message: Message::new(number.to_string()),
            })
        });
        let all = async { tokio::join!(messages.forward(sink), outcomes.collect::<Vec<_>>()).1 };
        let outcomes = soon("the outcomes", all).await;
        let failed = outcomes.iter().filter(|outcome| outcome.is_err()).count();
        assert_eq!((outcomes.len(), failed), (1000, 500));
        assert_eq!(broker.queue("work").ready(), 500);
    }
}

mod channel_error {
    use super::*;

    #[tokio::test]
    async fn publish_to_a_missing_exchange_fails_and_others_do_not() {
        let (broker, client) = stage().await;
        let publisher = client.publisher().report_unknown();
        let good = async {
            for _ in 0..50 {
                publisher.publish("", "work", message("tea")).await.unwrap();
            }
        };
        let bad = async {
            for _ in 0..50 {
                let failure = publisher
                    .publish("missing", "", message("tea"))
                    .await
                    .unwrap_err();
                assert!(
                    matches!(failure.reason, FailureReason::Invalid(_)),
                    "{failure}"
                );
            }
        };
        // The valid messages come after invalid ones, which the broker refuses first.
        tokio::join!(bad, good);
        assert_eq!(broker.queue("work").ready(), 50);
    }

    #[tokio::test]
    async fn publish_that_is_refused_is_found_out_among_others() {
        let (broker, client) = stage().await;
        // Another publish is always in flight.
        broker
            .on_publish("work")
            .delay(Duration::from_millis(20))
            .always();
        let publisher = client.publisher().deadline(Duration::from_secs(10));
        let is_over = std::cell::Cell::new(false);
        let published = std::cell::RefCell::new(HashSet::new());
        let good = (0..10).map(|_| async {
            while !is_over.get() {
                let publish = publisher.publish("", "work", message("tea"));
                let id = publish.await.unwrap().id;
                published.borrow_mut().insert(id);
            }
        });
        let bad = async {
            let bad = message("tea").user_id("somebody else");
            let failure = publisher.publish("", "work", bad).await.unwrap_err();
            is_over.set(true);
            assert!(
                matches!(failure.reason, FailureReason::Invalid(_)),
                "{failure}"
            );
        };
        tokio::join!(futures_util::future::join_all(good), bad);
        // Some were published again with the same id.
        let messages = broker.queue("work").messages();
        let ids = messages
            .iter()
            .map(|message| message.properties().message_id);
        assert_eq!(ids.flatten().collect::<HashSet<_>>(), published.take());
    }

    #[tokio::test]
    async fn delivery_comes_again_and_the_subscription_goes_on() {
        let (broker, client) = stage().await;
        broker.queue("work").put("tea");
        let mut subscription = consume(&client, "work").await;
        let delivery = next(&mut subscription).await;
        for channel in 1..=5 {
            broker.clients()[0].close_channel(channel, ReplyCode::PRECONDITION_FAILED, "too slow");
        }
        let item = soon("the interruption", subscription.next_item()).await;
        let Some(Item::Interrupted(Interruption::Channel(closed))) = item else {
            panic!("{item:?}");
        };
        assert_eq!(closed.code, ReplyCode::PRECONDITION_FAILED);
        assert_eq!(delivery.ack(), Settled::ComesAgain);
        let again = next(&mut subscription).await;
        assert!(again.redelivered());
        assert_eq!(again.ack(), Settled::Sent);
        assert_eq!(client.late_settlements(), 1);
    }
}

mod connection_loss {
    use super::*;

    #[tokio::test]
    async fn publish_is_repeated_with_the_same_id() {
        let (broker, client) = stage().await;
        // The broker has the message, but the client cannot know.
        broker.on_publish("work").cut().once();
        let publisher = client.publisher().mark_duplicates();
        let published = publisher.publish("", "work", message("tea")).await.unwrap();
        let messages = broker.queue("work").messages();
        let ids = messages
            .iter()
            .map(|message| message.properties().message_id);
        assert_eq!(
            ids.collect::<Vec<_>>(),
            [Some(published.id.clone()), Some(published.id)]
        );
        let marked = messages.iter().map(|message| {
            let properties = message.properties();
            let headers = properties.headers(&Default::default()).unwrap();
            headers.is_some_and(|headers| headers.contains_key("x-possible-duplicate"))
        });
        assert_eq!(marked.collect::<Vec<_>>(), [false, true]);
    }

    #[tokio::test]
    async fn publish_is_reported_at_once_if_asked() {
        let (broker, client) = stage().await;
        broker.on_publish("work").cut().once();
        let publisher = client
            .publisher()
            .report_unknown()
            .deadline(Duration::from_secs(3600));
        let publish = publisher.publish("", "work", message("tea"));
        let failure = soon("the failure", publish).await.unwrap_err();
        assert!(
            matches!(failure.reason, FailureReason::Unknown(_)),
            "{failure}"
        );
        publisher.publish_again(*failure.publication).await.unwrap();
    }

    #[tokio::test]
    async fn delivery_comes_again_and_the_subscription_goes_on() {
        let (broker, client) = stage().await;
        broker.queue("work").put("tea");
        let mut subscription = consume(&client, "work").await;
        let delivery = next(&mut subscription).await;
        cut(&broker);
        let item = soon("the interruption", subscription.next_item()).await;
        assert!(
            matches!(item, Some(Item::Interrupted(Interruption::Connection(_)))),
            "{item:?}"
        );
        assert_eq!(delivery.ack(), Settled::ComesAgain);
        assert_eq!(next(&mut subscription).await.ack(), Settled::Sent);
    }

    #[tokio::test]
    async fn subscription_that_is_dropped_leaves_no_consumer() {
        let (broker, client) = stage().await;
        broker.queue("work").put("tea");
        let mut subscription = consume(&client, "work").await;
        let old = next(&mut subscription).await;
        // The subscription does not take the new consumer.
        reconnected(&client, || cut(&broker)).await;
        assert_eq!(broker.queue("work").consumers(), 1);
        drop(subscription);
        until("the end of the consumer", || {
            broker.queue("work").consumers() == 0
        })
        .await;
        assert_eq!(old.ack(), Settled::ComesAgain);
    }
}

mod restart {
    use super::*;
    use amqp_client::{QueueDeclare, Topology};

    #[tokio::test]
    async fn publish_waits_for_the_broker_and_its_queue() {
        let (broker, client) = stage().await;
        // Restoring many queues takes a while, and this one is the last.
        let many = (0..200).fold(Topology::new(), |topology, number| {
            topology.queue(QueueDeclare::new(format!("other-{number}")))
        });
        let topology = many.queue(QueueDeclare::new("own").durable());
        client.declare(topology).await.unwrap();
        let address = stop(broker, &client).await;
        let publisher = client.publisher();
        let (published, broker) =
            tokio::join!(publisher.publish("", "own", message("tea")), start(address));
        published.unwrap();
        assert_eq!(broker.queue("own").ready(), 1);
    }

    #[tokio::test]
    async fn subscription_goes_on_on_the_restored_queue() {
        let (broker, client) = stage().await;
        let topology = Topology::new().queue(QueueDeclare::new("own").durable());
        client.declare(topology).await.unwrap();
        broker.queue("own").put("tea");
        let mut subscription = consume(&client, "own").await;
        let delivery = next(&mut subscription).await;
        let address = stop(broker, &client).await;
        assert_eq!(delivery.ack(), Settled::ComesAgain);
        let broker = start(address).await;
        until("the queue", || broker.queue("own").put("coffee")).await;
        assert_eq!(next(&mut subscription).await.body(), b"coffee");
    }
}

mod blocked {
    use super::*;

    #[tokio::test]
    async fn publish_that_was_sent_is_unknown_at_the_deadline() {
        let (broker, client) = stage().await;
        let publisher = client.publisher().deadline(Duration::from_secs(3));
        publisher.publish("", "work", message("tea")).await.unwrap();
        broker.block("low on memory");
        // The first publish makes the broker report the block. It was sent, and the broker reads it later.
        let first = publisher
            .publish("", "work", message("milk"))
            .await
            .unwrap_err();
        assert!(matches!(first.reason, FailureReason::Unknown(_)), "{first}");
        assert!(first.to_string().contains("has blocked"), "{first}");
        let publisher = client.publisher();
        let publish = publisher.publish("", "work", message("coffee"));
        let unblock = async { broker.unblock() };
        tokio::join!(publish, unblock).0.unwrap();
        let messages = broker.queue("work").messages();
        let bodies: Vec<_> = messages.iter().map(|message| message.body()).collect();
        assert_eq!(bodies, [b"tea".as_slice(), b"milk", b"coffee"]);
    }

    /// The broker reads nothing behind the blocked publish, so the test looks at a proxy.
    #[tokio::test]
    async fn deliveries_and_acks_go_on() {
        let (broker, _) = stage().await;
        let proxy = Proxy::start(broker.address()).await;
        let client = connect(options(proxy.address())).await;
        let mut subscription = consume(&client, "work").await;
        broker.block("low on memory");
        let unconfirmed = client.fire_and_forget();
        unconfirmed.publish("", "", message("milk")).await.unwrap();
        let is_blocked = || matches!(client.health().not_ready(), [NotReady::Blocked(_)]);
        until("the block", is_blocked).await;

        broker.queue("work").put("tea");
        assert_eq!(next(&mut subscription).await.ack(), Settled::Sent);
        until("the ack", || proxy.count(MethodId::BASIC_ACK) == 1).await;
        assert!(is_blocked());

        broker.unblock();
        broker.queue("work").wait_until_empty().await.unwrap();
    }
}

mod cancelled {
    use super::*;
    use amqp_client::{Connection, QueueDelete};

    #[tokio::test]
    async fn publish_continues() {
        let (broker, client) = stage().await;
        broker.queue("other").declare();
        let mut subscription = consume(&client, "work").await;
        let held = broker.on_publish("other").hold().once();
        let publisher = client.publisher();
        let publish = publisher.publish("", "other", message("tea"));
        let cancel = async {
            assert!(held.wait_until_applied(1).await);
            let operator = Connection::open(broker.url()).await.unwrap();
            let channel = operator.open_channel().await.unwrap();
            let delete = QueueDelete::new("work");
            channel.queue_delete(delete).await.unwrap();
            soon("the interruption", subscription.next_item()).await;
            held.release();
        };
        tokio::join!(publish, cancel).0.unwrap();
        assert_eq!(client.metrics().retries, 0);
        assert_eq!(broker.queue("other").ready(), 1);
    }

    #[tokio::test]
    async fn delivery_stays_valid() {
        let (broker, client) = stage().await;
        broker.queue("work").put("tea");
        let mut subscription = consume(&client, "work").await;
        let delivery = next(&mut subscription).await;
        let operator = Connection::open(broker.url()).await.unwrap();
        let channel = operator.open_channel().await.unwrap();
        channel
            .queue_delete(QueueDelete::new("work"))
            .await
            .unwrap();
        soon("the interruption", subscription.next_item()).await;
        // The message was deleted with its queue, and acking it is not an error.
        assert_eq!(delivery.ack(), Settled::Sent);
    }

    #[tokio::test]
    async fn subscription_goes_on_when_the_queue_comes_back() {
        let (broker, client) = stage().await;
        let mut subscription = consume(&client, "work").await;
        let operator = Connection::open(broker.url()).await.unwrap();
        let channel = operator.open_channel().await.unwrap();
        channel
            .queue_delete(QueueDelete::new("work"))
            .await
            .unwrap();
        let item = soon("the interruption", subscription.next_item()).await;
        assert!(
            matches!(item, Some(Item::Interrupted(Interruption::Cancelled))),
            "{item:?}"
        );
        broker.queue("work").declare();
        let publisher = client.publisher();
        publisher.publish("", "work", message("tea")).await.unwrap();
        assert_eq!(next(&mut subscription).await.ack(), Settled::Sent);
    }
}

mod close {
    use super::*;

    #[tokio::test]
    async fn publish_in_flight_is_confirmed_and_later_ones_fail() {
        let (broker, client) = stage().await;
        let publisher = client.publisher();
        publisher.publish("", "work", message("tea")).await.unwrap();
        let held = broker.on_publish("work").hold().once();
        let publish = publisher.publish("", "work", message("coffee"));
        let close = async {
            assert!(held.wait_until_applied(1).await);
            let release = async {
                // After the client has started to close.
                client
                    .state()
                    .wait_for(|state| state.is_closed())
                    .await
                    .map(drop)
                    .unwrap();
                held.release();
            };
            tokio::join!(client.close(), release).0
        };
        let (published, closed) = soon("the end", async { tokio::join!(publish, close) }).await;
        published.unwrap();
        closed.unwrap();
        let failure = publisher
            .publish("", "work", message("milk"))
            .await
            .unwrap_err();
        let FailureReason::NotSent(NotSentReason::ClientClosed) = failure.reason else {
            panic!("{failure}");
        };
    }

    #[tokio::test]
    async fn each_call_waits_for_the_publishes_in_flight() {
        let (broker, client) = stage().await;
        let publisher = client.publisher();
        publisher.publish("", "work", message("tea")).await.unwrap();
        let held = broker.on_publish("work").hold().once();
        let mut publish = pin!(publisher.publish("", "work", message("coffee")));
        tokio::select! {
            published = &mut publish => panic!("{published:?}"),
            is_held = held.wait_until_applied(1) => assert!(is_held),
        }
        let mut state = client.state();
        tokio::select! {
            closed = client.close() => panic!("{closed:?}"),
            closed = state.wait_for(|state| state.is_closed()) => drop(closed.unwrap()),
        }
        // The first call was dropped.
        let mut again = pin!(client.close());
        assert!(futures_util::poll!(&mut again).is_pending());
        held.release();
        let (closed, published) = soon("the end", async { tokio::join!(again, publish) }).await;
        closed.unwrap();
        published.unwrap();
    }

    #[test]
    fn the_end_of_the_runtime_closes_the_client() {
        let runtime = || {
            let mut builder = tokio::runtime::Builder::new_current_thread();
            builder.enable_all().build().unwrap()
        };
        let first = runtime();
        let (_broker, client, mut subscription) = first.block_on(async {
            let (broker, client) = stage().await;
            let subscription = consume(&client, "work").await;
            (broker, client, subscription)
        });
        drop(first);
        runtime().block_on(async {
            assert!(client.state().borrow().is_closed());
            let delivery = soon("the end of the stream", subscription.next()).await;
            assert!(delivery.is_none());
            let publisher = client.publisher();
            let publish = publisher.publish("", "work", message("tea"));
            let failure = soon("the failure", publish).await.unwrap_err();
            let FailureReason::NotSent(NotSentReason::ClientClosed) = failure.reason else {
                panic!("{failure}");
            };
        });
    }

    #[tokio::test]
    async fn close_does_not_wait_for_deliveries_that_are_settled_and_kept() {
        let (broker, _) = stage().await;
        let client = patient(&broker).await;
        for body in ["tea", "coffee", "milk", "water"] {
            broker.queue("work").put(body);
        }
        let mut subscription = consume(&client, "work").await;
        let tea = next(&mut subscription).await;
        let coffee = next(&mut subscription).await;
        let milk = next(&mut subscription).await;
        let settled = [tea.ack(), coffee.reject(), milk.requeue()];
        assert_eq!(settled, [Settled::Sent; 3]);
        drop(subscription);
        // A delivery without acks is settled from the start.
        let unacked = client.consume(Consume::new("work").no_ack()).await;
        let _milk_or_water = next(&mut unacked.unwrap()).await;
        soon("the end", client.close()).await.unwrap();
    }

    #[tokio::test]
    async fn close_waits_for_deliveries_and_the_subscription_ends() {
        let (broker, client) = stage().await;
        broker.queue("work").put("tea");
        broker.queue("work").put("coffee");
        let consume = client.consume(Consume::new("work").prefetch(10));
        let mut subscription = consume.await.unwrap();
        let delivery = next(&mut subscription).await;
        let worker = async {
            // The other message goes back, even if it was returned just before the end.
            while subscription.next().await.is_some() {}
            assert!(subscription.error().is_none());
            // The handler of the first message continues, and can publish.
            client
                .publisher()
                .publish("", "work", message("milk"))
                .await
                .unwrap();
            assert_eq!(delivery.ack(), Settled::Sent);
            drop(delivery);
        };
        soon("the end", async { tokio::join!(client.close(), worker).0 })
            .await
            .unwrap();
        until("the broker to see it", || broker.clients().is_empty()).await;
        let bodies = broker.queue("work").messages();
        let bodies: Vec<_> = bodies.iter().map(|message| message.body()).collect();
        assert_eq!(bodies, [b"coffee".as_slice(), b"milk"]);
    }
}
