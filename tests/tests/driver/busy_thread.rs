//! A program that works synchronously between calls that are ready at once, on one thread.

use std::pin::pin;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use amqp_client::codec::{MethodId, connection};
use amqp_client::{Channel, ConnectOptions, Connection, Consume, Consumer, Message, Outcome};
use amqp_test_support::busy_thread::{MESSAGES, Ticker, assert_runtime_runs, work, work_for};
use amqp_tests::peer::Greeting;
use futures_util::future::poll_immediate;
use futures_util::{FutureExt, StreamExt};
use tokio::task::LocalSet;
use tokio::time::timeout;

use super::broker::{AutoBroker, Rules, Verdict};
use super::pipe::switchable;
use super::support::{PIPE, connected_with, mandatory, poll_once, settle};

fn rules() -> Rules {
    Rules {
        deliver: MESSAGES as u64,
        ..Rules::default()
    }
}

fn greeting(heartbeat: u16) -> Greeting {
    let mut greeting = Greeting::default();
    greeting.tune.heartbeat = heartbeat;
    greeting
}

async fn open(heartbeat: u16, rules: Rules) -> (AutoBroker, Connection) {
    let (peer, connection) = connected_with(PIPE, greeting(heartbeat), ConnectOptions::new()).await;
    let heartbeat = Some(Duration::from_millis(500));
    (
        AutoBroker::start(peer, Rules { heartbeat, ..rules }),
        connection,
    )
}

/// A consumer whose deliveries have all arrived.
async fn filled(connection: &Connection) -> Consumer {
    let channel: Channel = connection.open_channel().await.unwrap();
    let consumer = channel.consume(Consume::new("q")).await.unwrap();
    settle().await;
    consumer
}

#[tokio::test(start_paused = true)]
async fn a_slow_reader_sends_its_acks_in_any_kind_of_task() {
    let read = || async {
        let (broker, connection) = open(2, rules()).await;
        let mut consumer = filled(&connection).await;
        let ticker = Ticker::start();
        for _ in 0..MESSAGES {
            let delivery = consumer.next().await.unwrap().unwrap();
            work();
            delivery.ack().unwrap();
            ticker.assert_on_time();
        }
        connection.close().await.unwrap();
        let acks = broker.ended().await.count(MethodId::BASIC_ACK);
        assert!(acks >= 5, "{acks}");
    };
    read().await;
    tokio::spawn(read()).await.unwrap();
    let local = LocalSet::new();
    local.run_until(local.spawn_local(read())).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_fast_reader_sends_one_ack() {
    let (peer, connection, pipe) = switchable(PIPE, ConnectOptions::new()).await;
    let broker = AutoBroker::start(peer, rules());
    let mut consumer = filled(&connection).await;
    // Time that the runtime has had does not count.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let writes = pipe.writes.load(Ordering::Relaxed);
    for _ in 0..MESSAGES {
        let next = poll_immediate(consumer.next()).await;
        next.unwrap().unwrap().unwrap().ack().unwrap();
    }
    settle().await;
    assert_eq!(pipe.writes.load(Ordering::Relaxed), writes + 1);
    connection.close().await.unwrap();
    assert_eq!(broker.ended().await.count(MethodId::BASIC_ACK), 1);
}

#[tokio::test(start_paused = true)]
async fn slow_publishes_and_confirms_let_the_runtime_run() {
    let (_broker, connection) = open(2, Rules::default()).await;
    let channel = connection.open_channel().await.unwrap();
    let channel = channel.confirm_select().await.unwrap();
    let mut confirms = Vec::new();
    let publish = || channel.publish("", "q", Message::new("x"));
    assert_runtime_runs(async || confirms.push(publish().await.unwrap())).await;
    settle().await;
    assert_runtime_runs(async || _ = confirms.pop().unwrap().await).await;
}

#[tokio::test(start_paused = true)]
async fn slow_readers_of_returns_let_the_runtime_run() {
    let verdict = |_| Verdict::Return;
    let (_broker, connection) = open(2, Rules { verdict, ..rules() }).await;
    let channel = connection.open_channel().await.unwrap();
    let channel = channel.confirm_select().await.unwrap();
    let mut returns = channel.returns();
    for _ in 0..MESSAGES {
        drop(channel.publish("", "q", mandatory("x")).await.unwrap());
    }
    settle().await;
    assert_runtime_runs(async || _ = returns.next().await.unwrap().unwrap()).await;
}

#[tokio::test(start_paused = true)]
async fn slow_readers_of_events_let_the_runtime_run() {
    let (mut peer, connection) = connected_with(PIPE, greeting(2), ConnectOptions::new()).await;
    let mut events = connection.events();
    for _ in 0..MESSAGES / 2 {
        peer.send(0, connection::Blocked::default()).await;
        peer.send(0, connection::Unblocked {}).await;
    }
    settle().await;
    assert_runtime_runs(async || {
        peer.send_heartbeat().await;
        events.next().await.unwrap();
    })
    .await;
}

/// While a publish is pending, a later call can overtake it.
#[tokio::test(start_paused = true)]
async fn a_publish_yields_only_for_heartbeats_and_before_it_sends() {
    let (broker, connection) = open(60, Rules::default()).await;
    let channel = connection.open_channel().await.unwrap();
    let channel = channel.confirm_select().await.unwrap();
    let publish = || channel.publish("", "q", Message::new("x"));
    let mut confirms = Vec::new();
    while let Some(confirm) = poll_immediate(publish()).await {
        confirms.push(confirm.unwrap());
        work();
    }
    // That is 60 s.
    assert_eq!(confirms.len(), 300);
    assert_eq!(confirms.pop().unwrap().await, Outcome::Acked);
    connection.close().await.unwrap();
    assert_eq!(broker.ended().await.publishes.len(), 300);
}

#[tokio::test(start_paused = true)]
async fn a_caller_that_cannot_yield_gets_each_delivery() {
    let (_broker, connection) = open(2, rules()).await;
    let mut consumer = filled(&connection).await;
    for _ in 0..MESSAGES / 2 {
        assert!(consumer.next().now_or_never().is_some());
        work();
    }
    // Another executor blocks the thread of the runtime, and polls only after a wake.
    for _ in 0..MESSAGES / 2 {
        let mut next = pin!(consumer.next());
        while let (Poll::Pending, woken) = poll_once(next.as_mut()) {
            assert_eq!(woken.count(), 1);
        }
        work();
    }
}

/// The runtime gets no turn here, as if it had to wait for another busy worker thread.
#[tokio::test(start_paused = true)]
async fn a_reader_that_gives_up_yielding_tries_again_after_10_ms() {
    let (_broker, connection) = open(2, rules()).await;
    let mut consumer = filled(&connection).await;
    let mut yields_after = |millis| {
        work_for(Duration::from_millis(millis));
        let mut next = pin!(consumer.next());
        let polls = std::iter::repeat_with(|| poll_once(next.as_mut()).0);
        polls.take_while(Poll::is_pending).count() > 0
    };
    let yields = [1400, 100, 10, 9].map(&mut yields_after);
    assert_eq!(yields, [false, true, true, false]);
}

#[tokio::test(start_paused = true)]
async fn slow_readers_take_turns_and_do_not_time_out() {
    let (_broker, connection) = open(2, rules()).await;
    let read = async |mut consumer: Consumer| {
        for _ in 0..MESSAGES {
            let next = timeout(Duration::from_millis(50), consumer.next()).await;
            next.unwrap().unwrap().unwrap().ack().unwrap();
            work();
        }
    };
    let consumers = [filled(&connection).await, filled(&connection).await];
    for reader in consumers.map(|consumer| tokio::spawn(read(consumer))) {
        reader.await.unwrap();
    }
    let (first, second) = (filled(&connection).await, filled(&connection).await);
    tokio::join!(biased; read(first), read(second));
}

#[tokio::test(start_paused = true)]
async fn a_reader_that_endangers_no_heartbeat_never_yields() {
    for heartbeat in [0, 60] {
        let (_broker, connection) = open(heartbeat, rules()).await;
        let mut consumer = filled(&connection).await;
        for _ in 0..MESSAGES {
            assert!(poll_immediate(consumer.next()).await.is_some());
            work();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_quick_loop_over_two_connections_minds_the_shorter_heartbeat() {
    for hasty in [0, 1] {
        let mut channels = Vec::new();
        for index in [0, 1] {
            let (broker, connection) = open(if index == hasty { 2 } else { 0 }, rules()).await;
            channels.push((connection.open_channel().await.unwrap(), broker, connection));
        }
        let ticker = Ticker::start();
        for _ in 0..800 {
            for (channel, ..) in &channels {
                channel.publish("", "q", Message::new("x")).await.unwrap();
            }
            work_for(Duration::from_millis(4));
            ticker.assert_on_time();
        }
    }
}

#[test]
fn a_blocking_caller_lets_the_runtime_run() {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().start_paused(true).build().unwrap();
    let _guard = runtime.enter();
    let (_broker, connection) = runtime.block_on(open(2, rules()));
    let mut consumer = runtime.block_on(filled(&connection));
    let ticker = Ticker::start();
    for _ in 0..MESSAGES {
        drop(runtime.block_on(consumer.next()).unwrap().unwrap());
        work();
        ticker.assert_on_time();
    }
}
