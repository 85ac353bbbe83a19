//! A publisher with several channels. In virtual time.

use std::collections::BTreeSet;
use std::time::Duration;

use amqp_client::client::NotSentReason;
use amqp_client::codec::ReplyCode;
use amqp_client::error::UsageError;
use amqp_client::prelude::*;
use amqp_client::{Connection, Publication};
use amqp_test_support::account::Account;
use futures_util::future::join_all;
use futures_util::{SinkExt, StreamExt, stream};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::support::*;

const SECOND: Duration = Duration::from_secs(1);
const COMMIT: Duration = Duration::from_millis(5);

type Calls = JoinSet<Result<Published, PublishFailure>>;

async fn unlimited() -> (Account, Client) {
    let account = Account::with_channels(usize::MAX).await;
    let client = connect(account.options()).await;
    (account, client)
}

/// Starts a publish for each size, with pauses in which a channel can be tried and opened.
async fn start_calls(publisher: &Publisher, sizes: impl IntoIterator<Item = usize>) -> Calls {
    let mut calls = Calls::new();
    for size in sizes {
        let publisher = publisher.clone();
        calls.spawn(async move {
            publisher
                .publish("", "work", Message::new(vec![0; size]))
                .await
        });
        sleep(10 * COMMIT).await;
    }
    calls
}

async fn all_succeed(calls: Calls) {
    for outcome in calls.join_all().await {
        outcome.unwrap();
    }
}

/// Publishes 500 messages, 50 at a time, to a broker that takes a while to confirm them.
async fn keep_busy(account: &Account, publisher: &Publisher) {
    let _slow = account.broker.on_publish("work").delay(COMMIT).times(500);
    let publishes = stream::iter(0..500).map(|_| publisher.publish("", "work", message("tea")));
    let mut outcomes = publishes.buffer_unordered(50);
    while let Some(outcome) = outcomes.next().await {
        outcome.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn channels_are_opened_while_the_others_are_busy_up_to_the_count() {
    for (count, expected) in [(0, 1), (1, 1), (4, 4), (usize::MAX, 16)] {
        let (account, client) = unlimited().await;
        let publisher = client.publisher().channels(count);
        all_succeed(start_calls(&publisher, [1; 5]).await).await;
        assert_eq!(account.counts().channels, 1);

        let held = account.broker.on_publish("work").hold().always();
        let calls = start_calls(&publisher, [1; 60]).await;
        assert_eq!(account.counts().channels, expected);
        held.release();
        all_succeed(calls).await;
        assert_eq!(account.broker.queue("work").ready(), 65);
    }
}

#[tokio::test(start_paused = true)]
async fn each_channel_has_its_share_and_only_that_is_sent_again_when_it_closes() {
    for channel in 1..=4 {
        let (account, client) = unlimited().await;
        let held = account.broker.on_publish("work").hold().times(40);
        let calls = start_calls(&client.publisher().channels(4), [1; 40]).await;
        account.broker.clients()[0].close_channel(channel, ReplyCode::PRECONDITION_FAILED, "test");
        sleep(10 * SECOND).await;
        assert_eq!(client.metrics().in_flight, 30);

        held.release();
        all_succeed(calls).await;
        let metrics = client.metrics();
        assert_eq!((metrics.published.confirmed, metrics.retries), (40, 10));
        assert_eq!(account.broker.queue("work").ready(), 50);
    }
}

#[tokio::test(start_paused = true)]
async fn the_limits_hold_for_all_channels_together() {
    // The limits, the sizes of the bodies, and how many of them fit.
    let cases: [(usize, usize, &[usize], usize); 5] = [
        (1, 1000, &[1; 10], 1),
        (7, 1000, &[1; 10], 7),
        (100, 1000, &[300; 10], 3),
        (100, 1000, &[100, 100, 100, 900, 1], 3),
        (100, 1000, &[5000, 1, 1], 1),
    ];
    for (messages, bytes, sizes, fitting) in cases {
        let (account, client) = unlimited().await;
        let publisher = client.publisher().channels(4).in_flight(messages, bytes);
        let held = account
            .broker
            .on_publish("work")
            .hold()
            .times(fitting as u64);
        let calls = start_calls(&publisher, sizes.iter().copied()).await;
        assert_eq!(account.broker.queue("work").ready(), fitting, "{sizes:?}");
        held.release();
        all_succeed(calls).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_confirm_on_any_channel_makes_room_although_older_ones_are_missing() {
    let (account, client) = unlimited().await;
    let publisher = client.publisher().channels(4).in_flight(9, 1000);
    let _held = account.broker.on_publish("work").hold().times(8);
    let _calls = start_calls(&publisher, [1; 8]).await;
    let began = Instant::now();
    let publishes = (0..100).map(|_| publisher.publish("", "empty", message("tea")));
    assert!(join_all(publishes).await.iter().all(Result::is_ok));
    assert!(began.elapsed() < SECOND);
}

#[tokio::test(start_paused = true)]
async fn dropped_calls_keep_their_room_until_the_deadline() {
    // With a limit of 1, there is only one channel, which has to be replaced.
    for limit in [8, 1] {
        let (account, client) = unlimited().await;
        let publisher = client.publisher().channels(4).in_flight(limit, 1000);
        let _held = account.broker.on_publish("work").hold().times(limit as u64);
        drop(start_calls(&publisher, vec![1; limit]).await);
        sleep(10 * SECOND).await;
        let began = Instant::now();
        publisher.publish("", "work", message("tea")).await.unwrap();
        assert!((19..21).contains(&began.elapsed().as_secs()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_message_without_room_fails_as_not_sent() {
    let (account, client) = unlimited().await;
    let publisher = client.publisher().channels(4).in_flight(2, 1000);
    keep_busy(&account, &publisher).await;
    account.broker.queue("work").purge();
    let _held = account.broker.on_publish("work").hold().always();
    // All have the same deadline, so the third has no time left when the others time out.
    let outcomes = join_all((0..3).map(|_| publisher.publish("", "work", message("tea")))).await;
    let reasons = Vec::from_iter(
        outcomes
            .into_iter()
            .map(|outcome| outcome.unwrap_err().reason),
    );
    use FailureReason::{NotSent, Unknown};
    assert!(
        matches!(
            reasons[..],
            [Unknown(_), Unknown(_), NotSent(NotSentReason::Full)]
        ),
        "{reasons:?}"
    );
    assert_eq!(account.broker.queue("work").ready(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_sink_reports_returns_and_repeats_after_nacks_and_a_lost_connection() {
    let (account, client) = unlimited().await;
    let broker = &account.broker;
    let publisher = client.publisher().channels(4);
    keep_busy(&account, &publisher).await;
    broker.queue("work").purge();
    let nacks = broker.on_publish("work").nack().times(20);
    let _slow = broker.on_publish("work").delay(COMMIT).always();

    let mut sink = publisher.sink(50);
    let key_of = |number: u32| if number % 3 == 2 { "nowhere" } else { "work" };
    for number in 0..300 {
        let publication = Publication::new("", key_of(number), Message::new(number.to_string()));
        sink.feed(publication.unwrap()).await.unwrap();
        if number == 150 {
            cut(broker);
        }
    }
    sink.close().await.unwrap();
    let outcomes: Vec<_> = sink.collect().await;

    let failures = Vec::from_iter(outcomes.into_iter().filter_map(Result::err));
    assert_eq!((failures.len(), nacks.times_applied()), (100, 20));
    assert!(
        failures
            .iter()
            .all(|failure| failure.publication.routing_key == "nowhere")
    );
    let stored = broker.queue("work").messages();
    assert_eq!(
        BTreeSet::from_iter(stored.iter().map(|message| message.body())).len(),
        200
    );
    let metrics = client.metrics();
    assert_eq!(
        (
            metrics.published.confirmed,
            metrics.in_flight,
            metrics.reconnects
        ),
        (700, 0, 1)
    );
    assert_eq!(account.counts().channels, 4);
}

#[tokio::test(start_paused = true)]
async fn a_batch_and_other_publishers_keep_their_order() {
    let (account, client) = unlimited().await;
    let publisher = client.publisher().channels(4);
    let _held = account.broker.on_publish("work").hold().always();
    let _calls = start_calls(&publisher, [1; 12]).await;

    // Whatever is on a channel that closes is sent again.
    let _slow = account.broker.on_publish("empty").delay(SECOND).always();
    let mut batch = publisher.batch();
    (0..20).for_each(|_| batch.add("", "empty", message("tea")));
    let plain = client.publisher();
    let publishes = join_all((0..20).map(|_| plain.publish("", "empty", message("tea"))));
    let close_further_channels = async {
        sleep(COMMIT).await;
        for channel in 2..=4 {
            account.broker.clients()[0].close_channel(
                channel,
                ReplyCode::PRECONDITION_FAILED,
                "test",
            );
        }
    };
    let (of_batch, of_calls, ()) = tokio::join!(batch.finish(), publishes, close_further_channels);
    assert!(of_batch.iter().chain(&of_calls).all(Result::is_ok));
    assert_eq!(account.broker.queue("empty").ready(), 40);
}

#[tokio::test(start_paused = true)]
async fn an_ordered_publisher_refuses_several_channels() {
    let (account, client) = unlimited().await;
    let new = || client.publisher();
    for both in [
        |new: Publisher| new.ordered().channels(2),
        |new: Publisher| new.channels(2).ordered(),
    ] {
        let mut batch = both(new()).batch();
        batch.add("", "work", message("tea"));
        let mut outcomes = batch.finish().await;
        let publisher = both(new());
        for _ in 0..2 {
            outcomes.push(publisher.publish("", "work", message("tea")).await);
        }
        for outcome in outcomes {
            let reason = outcome.unwrap_err().reason;
            let is_refused = matches!(
                reason,
                FailureReason::Invalid(UsageError::WrongFunction { .. })
            );
            assert!(is_refused, "{reason}");
        }
    }
    assert_eq!(account.broker.queue("work").ready(), 0);

    let one = new().channels(2).ordered().channels(1);
    one.publish("", "work", message("tea")).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_low_channel_max_leaves_fewer_channels_with_the_same_limits() {
    for (channel_max, expected) in [(1, 1), (8, 2), (16, 4)] {
        let account = Account::with_channels(usize::MAX).await;
        let relay = account.clone();
        let options = ClientOptions::new(ConnectOptions::new().channel_max(channel_max));
        let client = connect(options.open_with(move |options| {
            let stream = relay.accept();
            async move { Connection::open_over(stream?, options).await }
        }))
        .await;
        let _held = account.broker.on_publish("work").hold().always();
        let publisher = client.publisher().channels(16).in_flight(32, 1000);
        let _calls = start_calls(&publisher, [1; 40]).await;
        assert_eq!(account.counts().channels, expected);
        assert_eq!(account.broker.queue("work").ready(), 32);
    }
}

#[tokio::test(start_paused = true)]
async fn a_limit_that_the_broker_has_not_told_costs_no_connection() {
    let account = Account::with_channels(3).await;
    let client = connect(account.options()).await;
    let publisher = client.publisher().channels(16);
    for _ in 0..5 {
        keep_busy(&account, &publisher).await;
        sleep(100 * SECOND).await;
    }
    // The trial is repeated after five minutes.
    let counts = (account.counts().refusals, client.metrics().reconnects);
    assert_eq!(counts, (2, 0));

    let mut subscription = consume(&client, "work").await;
    keep_busy(&account, &publisher).await;
    next(&mut subscription).await.ack();
    assert_eq!(client.metrics().reconnects, 0);
}
