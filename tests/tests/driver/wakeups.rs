//! Every waiting future is woken, also if others gave up or consumers have stopped the reading.

use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use amqp_client::codec::{ReplyCode, basic, content, short};
use amqp_client::{Channel, ConfirmOptions, ConnectOptions, Consume, Consumer, Message, Overflow};
use amqp_tests::Peer;
use futures_util::StreamExt as _;
use tokio::io::DuplexStream;

use super::pipe::switchable;
use super::support::{
    confirm_channel, connected_with, on_a_thread, plain_channel, poll_once, settle,
};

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
    let mut first = channel.returns();
    let reader = tokio::spawn(async move { first.next().await });
    settle().await;
    // A second future, which gives up.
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
    let returned = tokio::time::timeout(Duration::from_secs(1), reader).await;
    assert!(returned.unwrap().unwrap().unwrap().is_ok());
}

struct Nobody;

#[allow(unknown_lints, reason = "the lint below is new in Rust 1.96")]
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
