//! Every waiting future is woken, also if others gave up or consumers have stopped the reading.

use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use amqp_client::client::{Client, ClientOptions, NotReady};
use amqp_client::codec::{MethodId, ReplyCode, basic, channel, connection, content, short, table};
use amqp_client::{
    Channel, ConfirmOptions, ConnectOptions, Consume, Consumer, Limits, Message, Overflow,
};
use amqp_tests::Peer;
use amqp_tests::peer::Greeting;
use amqp_tests::wire::Event;
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::io::DuplexStream;

use super::pipe::switchable;
use super::support::{
    confirm_channel, connected, connected_with, on_a_thread, plain_channel, poll_once, settle,
    timed, word,
};
use super::waiter::Waiter;

const PIPE: usize = 1 << 20;

/// A consumer with a budget of one byte. The peer has no heartbeats, which would hide a missing wakeup.
fn stalling() -> Consume {
    Consume::new("q")
        .prefetch(0)
        .budget(1, Overflow::StallConnection)
}

async fn start<M>(
    peer: &mut Peer<DuplexStream>,
    on: u16,
    channel: &Channel<M>,
    consume: Consume,
) -> Consumer {
    let answer = async {
        let ok = basic::ConsumeOk {
            consumer_tag: short!("c"),
        };
        peer.accept_consumer(on, ok).await;
    };
    let (consumer, ()) = tokio::join!(channel.consume(consume), answer);
    consumer.unwrap()
}

#[tokio::test(start_paused = true)]
async fn all_readers_of_returns_are_woken() {
    let (mut peer, connection) = connected_with(PIPE, Default::default(), Default::default()).await;
    let (channel, on) = confirm_channel(&mut peer, &connection, Default::default()).await;
    let mut streams = [channel.returns(), channel.returns()];
    let [first, last] = streams
        .each_mut()
        .map(|returns| Waiter::start(returns.next()));
    // Another future, which gives up.
    let mut second = channel.returns();
    tokio::time::timeout(Duration::from_millis(10), second.next())
        .await
        .unwrap_err();
    drop(second);
    let message = Message::new("x").mandatory();
    let confirm = channel.publish("", "q", message).await.unwrap();
    let publish = peer.expect_publish().await;
    peer.send_return(&publish, ReplyCode::NO_ROUTE, "NO_ROUTE")
        .await;
    peer.send_ack(on, 1, false).await;
    settle().await;
    drop(confirm);
    // The first reader may never be polled again.
    assert!(first.is_woken());
    assert!(last.finish().unwrap().is_ok());
}

struct Nobody;

#[allow(
    clippy::manual_noop_waker,
    reason = "the reference count tells who keeps the waker"
)]
impl Wake for Nobody {
    fn wake(self: Arc<Self>) {}
}

#[tokio::test(start_paused = true)]
async fn a_stream_of_returns_keeps_the_waker_of_its_last_task_only() {
    let (mut peer, connection) = connected_with(PIPE, Default::default(), Default::default()).await;
    let (channel, _) = plain_channel(&mut peer, &connection).await;
    let mut returns = channel.returns();
    let tasks = [(); 3].map(|()| Arc::new(Nobody));
    for task in &tasks {
        let waker = Waker::from(task.clone());
        let polled = returns.poll_next_unpin(&mut Context::from_waker(&waker));
        assert!(polled.is_pending());
    }
    assert_eq!(tasks.each_ref().map(Arc::strong_count), [1, 1, 2]);
    drop(returns);
    assert_eq!(tasks.each_ref().map(Arc::strong_count), [1, 1, 1]);
}

#[tokio::test(start_paused = true)]
async fn a_stalled_consumer_can_be_cancelled() {
    let options = ConnectOptions::new().heartbeat(0);
    let (mut peer, connection) = connected_with(PIPE, Default::default(), options).await;
    let (channel, on) = plain_channel(&mut peer, &connection).await;
    let mut consumer = start(&mut peer, on, &channel, stalling()).await;
    peer.send_deliver(on, "c", 1, &Default::default(), b"x")
        .await;
    settle().await;
    let answer = async {
        let ok = basic::CancelOk {
            consumer_tag: short!("c"),
        };
        peer.reply::<basic::Cancel>(on, ok).await;
    };
    let (cancelled, ()) = tokio::join!(consumer.cancel(), answer);
    cancelled.unwrap();
    assert_eq!(consumer.next().await.unwrap().unwrap().body(), b"x");
    assert!(consumer.next().await.is_none());
}

#[tokio::test(start_paused = true)]
async fn a_channel_and_a_connection_with_a_stalled_consumer_can_be_closed() {
    let options = ConnectOptions::new().heartbeat(0);
    let (mut peer, connection) = connected_with(PIPE, Default::default(), options).await;
    let (channel, on) = plain_channel(&mut peer, &connection).await;
    let consumer = start(&mut peer, on, &channel, stalling()).await;
    peer.send_deliver(on, "c", 1, &Default::default(), b"x")
        .await;
    settle().await;
    let (closed, _) = tokio::join!(channel.close(), peer.accept_channel_close(on));
    closed.unwrap();
    drop(consumer);

    let (channel, on) = plain_channel(&mut peer, &connection).await;
    let _consumer = start(&mut peer, on, &channel, stalling()).await;
    peer.send_deliver(on, "c", 1, &Default::default(), b"x")
        .await;
    settle().await;
    let (closed, _) = tokio::join!(connection.close(), peer.accept_close());
    closed.unwrap();

    // This consumer has also used up the room that its cancel has added.
    let options = ConnectOptions::new().limits(Limits::default().undelivered_bytes(1));
    let (mut peer, connection) = connected_with(PIPE, Default::default(), options).await;
    let (channel, on) = plain_channel(&mut peer, &connection).await;
    let ok = basic::ConsumeOk {
        consumer_tag: short!("idle"),
    };
    let (idle, _) = tokio::join!(channel.consume(stalling()), peer.accept_consumer(on, ok));
    let _idle = idle.unwrap();
    let mut consumer = start(&mut peer, on, &channel, stalling()).await;
    consumer.cancel_no_wait().unwrap();
    peer.expect::<basic::Cancel>(on).await;
    peer.send_deliver(on, "c", 1, &Default::default(), b"x")
        .await;
    settle().await;
    let consumer_tag = short!("c");
    peer.send(on, basic::CancelOk { consumer_tag }).await;
    let ((closed, took), _) = tokio::join!(timed(channel.close()), peer.accept_channel_close(on));
    assert_eq!(took, Duration::ZERO);
    closed.unwrap();
}

/// The client reads on for an answer despite a stall, so only a method that nobody awaits shows one.
#[tokio::test(start_paused = true)]
async fn a_stall_lasts_until_no_consumer_is_full() {
    for last in [
        "is read",
        "is dropped",
        "is cancelled",
        "is recovered",
        "is ended",
    ] {
        let (mut peer, connection) = connected().await;
        let mut consumers = Vec::new();
        for consume in [Consume::new("q"), stalling(), stalling()] {
            let (channel, on) = plain_channel(&mut peer, &connection).await;
            consumers.push((start(&mut peer, on, &channel, consume).await, channel, on));
        }
        for (_, _, on) in &consumers {
            peer.send_deliver(*on, "c", 1, &Default::default(), b"x")
                .await;
        }
        let (mut full, channel, on) = consumers.pop().unwrap();
        if last == "is ended" {
            // The client reads the server's cancel only together with the delivery.
            let cancel = basic::Cancel {
                consumer_tag: short!("c"),
                ..Default::default()
            };
            peer.send(on, cancel).await;
        }
        settle().await;
        for (other, ..) in &mut consumers {
            let next = other.next().now_or_never().expect("its own delivery");
            next.unwrap().unwrap().ack().unwrap();
        }
        peer.send(0, connection::Blocked::default()).await;
        settle().await;
        assert_eq!(connection.blocked().is_some(), last == "is ended", "{last}");

        let cancel_ok = basic::CancelOk {
            consumer_tag: short!("c"),
        };
        match last {
            "is read" => full.next().await.unwrap().map(drop).unwrap(),
            "is dropped" => {
                drop(full);
                peer.reply::<basic::Cancel>(on, cancel_ok).await;
            }
            "is cancelled" => {
                full.cancel_no_wait().unwrap();
                peer.reply::<basic::Cancel>(on, cancel_ok).await;
            }
            "is recovered" => {
                let answer = peer.reply::<basic::Recover>(on, basic::RecoverOk {});
                tokio::join!(channel.recover(), answer).0.unwrap();
            }
            _ => {}
        }
        settle().await;
        assert!(connection.blocked().is_some(), "{last}");
        peer.send(0, connection::Unblocked {}).await;
        settle().await;
        assert_eq!(connection.blocked(), None, "{last}");
    }
}

#[tokio::test(start_paused = true)]
async fn publishes_are_woken_on_each_channel_even_if_another_is_dropped() {
    let (mut peer, connection) = connected().await;
    let mut channels = Vec::new();
    for _ in 0..3 {
        let options = ConfirmOptions::default().max_in_flight(1);
        let (channel, on) = confirm_channel(&mut peer, &connection, options).await;
        drop(channel.try_publish("", "q", Message::new("1")).unwrap());
        peer.expect_publish().await;
        channels.push((channel, on));
    }
    let (dropped, _) = channels.pop().unwrap();
    let waiting: Vec<_> = channels
        .iter()
        .map(|(channel, on)| {
            (
                Waiter::start(channel.publish("", "q", Message::new("2"))),
                *on,
            )
        })
        .collect();
    drop(Waiter::start(dropped.publish("", "q", Message::new("2"))));
    drop(dropped);

    for (publish, on) in waiting {
        peer.send_ack(on, 1, false).await;
        settle().await;
        assert_eq!(publish.finish().unwrap().sequence_number(), 2);
    }
}

#[tokio::test(start_paused = true)]
async fn one_ack_wakes_each_publish_that_it_confirms() {
    let (mut peer, connection) = connected().await;
    let (channel, on) = confirm_channel(&mut peer, &connection, ConfirmOptions::default()).await;
    let confirms = ["1", "2", "3"]
        .map(|body| Waiter::start(channel.try_publish("", "q", Message::new(body)).unwrap()));
    for _ in &confirms {
        peer.expect_publish().await;
    }
    peer.send_ack(on, 3, true).await;
    settle().await;
    for confirm in confirms {
        assert_eq!(word(&confirm.finish()), "acked");
    }
}

/// No further delivery would wake this reader, because its next message has already arrived.
#[tokio::test(start_paused = true)]
async fn a_reader_goes_on_after_a_message_that_is_too_large() {
    let options = ConnectOptions::new().limits(Limits::default().message_bytes(1000));
    let (mut peer, connection) = connected_with(PIPE, Default::default(), options).await;
    let (channel, on) = plain_channel(&mut peer, &connection).await;
    let mut consumer = start(&mut peer, on, &channel, Consume::new("q")).await;
    for (tag, body) in [(1, &[0; 2000][..]), (2, b"x")] {
        peer.send_deliver(on, "c", tag, &Default::default(), body)
            .await;
    }
    settle().await;
    let next = Waiter::start(consumer.next()).finish();
    assert_eq!(next.unwrap().unwrap().body(), b"x");
}

/// Answers methods until the client is silent for a second. Returns their ids and channels.
async fn answer_all(peer: &mut Peer<DuplexStream>) -> Vec<(MethodId, u16)> {
    let mut methods = Vec::new();
    while let Event::Frame(frame) = peer.next_within(Duration::from_secs(1)).await {
        let on = frame.channel;
        let method = frame.method().unwrap();
        match method.id() {
            MethodId::CHANNEL_FLOW => peer.send(on, channel::FlowOk::default()).await,
            _ => _ = peer.answer(on, &method).await,
        }
        methods.push((method.id(), on));
        assert!(methods.len() < 100, "the client never rests: {methods:?}");
    }
    methods
}

/// Only a `Client` waits for the stall or the end of a consumer without reading its deliveries. It
/// replaces a consumer with acks that stalls the connection.
#[tokio::test(start_paused = true)]
async fn a_client_is_woken_by_the_stall_and_the_end_of_the_right_consumer() {
    let greeting = Greeting {
        server_properties: table! { "product" => "RabbitMQ", "version" => "4.3.0" },
        ..Greeting::default()
    };
    let (mut peer, connection) = connected_with(PIPE, greeting, ConnectOptions::new()).await;
    let open = move |_| std::future::ready(Ok(connection.clone()));
    let options = ClientOptions::new(ConnectOptions::new()).open_with(open);
    let (client, _) = tokio::join!(Client::connect(options), answer_all(&mut peer));
    let client = client.unwrap();
    let is_consume = |(id, _): &(MethodId, u16)| *id == MethodId::BASIC_CONSUME;

    // This stall leaves room for answers.
    let no_ack = Consume::new("full")
        .tag("full")
        .no_ack()
        .budget(10_000, Overflow::StallConnection);
    let (full, methods) = tokio::join!(client.consume(no_ack), answer_all(&mut peer));
    let (_, full_on) = methods.into_iter().find(is_consume).unwrap();
    peer.send_deliver(full_on, "full", 1, &Default::default(), &[0; 12_000])
        .await;
    settle().await;
    let (_idle, methods) = tokio::join!(client.consume(stalling().tag("c")), answer_all(&mut peer));
    let (_, on) = *methods.iter().find(|method| is_consume(method)).unwrap();
    let cancel = (MethodId::BASIC_CANCEL, on);
    assert!(
        !methods.contains(&cancel),
        "the stall is that of another consumer"
    );
    assert_eq!(
        client.health().not_ready(),
        [NotReady::BufferFull(short!("full"))]
    );

    let mut full = full.unwrap();
    drop(full.next().await.unwrap());
    peer.send_deliver(on, "c", 1, &Default::default(), b"x")
        .await;
    let methods = answer_all(&mut peer).await;
    let mut rest = methods.iter();
    assert!(
        rest.any(|method| *method == cancel),
        "no cancel: {methods:?}"
    );
    assert!(rest.any(is_consume), "no successor: {methods:?}");
}

/// The input never ends. The client still reads confirms, and wakes the futures that wait for them.
#[test]
fn endless_input_delays_nobody_who_waits() {
    on_a_thread("the waiting futures are woken", async {
        let (mut peer, connection, pipe) = switchable(PIPE, ConnectOptions::new()).await;
        let options = ConfirmOptions::default()
            .max_in_flight(1)
            .wait(Duration::MAX);
        let (channel, on) = confirm_channel(&mut peer, &connection, options).await;
        let _first = channel.publish("", "q", Message::new("1")).await.unwrap();
        peer.expect_publish().await;
        let mut second = Box::pin(channel.publish("", "q", Message::new("2")));
        let mut settled = Box::pin(channel.wait_for_confirms(Duration::MAX));
        let wakes = [poll_once(second.as_mut()).1, poll_once(settled.as_mut()).1];
        pipe.read_endlessly();
        peer.send_ack(on, 1, false).await;
        while wakes.iter().any(|woken| woken.count() == 0) {
            tokio::task::yield_now().await;
        }
        assert_eq!(settled.await.unwrap(), 1);
        assert_eq!(second.await.unwrap().sequence_number(), 2);
    });
}

/// Again and again, the consumer takes the messages that have stopped the reading at the moment at which the
/// connection's task goes to sleep.
#[test]
fn a_connection_that_stalls_goes_on() {
    const COUNT: u64 = 20_000;
    let (done, is_done) = mpsc::channel();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(4)
            .enable_all()
            .build()
            .unwrap();
        runtime.block_on(async {
            let options = ConnectOptions::new().heartbeat(0);
            let (mut peer, connection) = connected_with(PIPE, Default::default(), options).await;
            let (channel, on) = plain_channel(&mut peer, &connection).await;
            let mut consumer = start(&mut peer, on, &channel, stalling().no_ack()).await;
            let deliver = basic::Deliver {
                consumer_tag: short!("c"),
                delivery_tag: 1,
                ..Default::default()
            };
            let mut bytes = Vec::new();
            content::encode(on, &deliver, &Default::default(), b"x", 4096, &mut bytes).unwrap();
            let feeder = tokio::spawn(async move {
                for _ in 0..COUNT {
                    peer.send_bytes(bytes.clone()).await;
                }
                peer
            });
            for _ in 0..COUNT {
                drop(consumer.next().await.unwrap().unwrap());
            }
            drop(feeder.await.unwrap());
        });
        done.send(()).unwrap();
    });
    is_done
        .recv_timeout(Duration::from_secs(60))
        .expect("the consumer is not forgotten");
}

/// Only this kind of runtime runs a woken task before the others that are ready.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn tasks_that_are_ready_together_share_their_writes() {
    let (mut peer, connection, pipe) = switchable(PIPE, ConnectOptions::new()).await;
    let (channel, _) = plain_channel(&mut peer, &connection).await;
    let channel = Arc::new(channel);
    pipe.writes.store(0, Ordering::Relaxed);
    let shared = channel.clone();
    tokio::spawn(async move {
        for channel in std::iter::repeat_n(shared, 100) {
            tokio::spawn(async move { channel.try_publish("", "q", Message::new("x")).unwrap() });
        }
    });
    for _ in 0..100 {
        peer.expect_publish().await;
    }
    let writes = pipe.writes.load(Ordering::Relaxed);
    assert!(writes <= 20, "{writes}");
}
