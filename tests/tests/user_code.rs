//! The client runs code of its user: the owner of a message's body, a subscriber to `tracing`, a waker, a login. Each of them
//! may call into the connection, or wait for a thread that does.
//!
//! This is a separate test program because it has one subscriber for all threads.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, mpsc};
use std::task::{Context, Wake, Waker};

use amqp_client::codec::{LongStr, ReplyCode, connection, short};
use amqp_client::{
    AuthError, BareOutcome, ConfirmChannel, ConfirmOptions, ConnectOptions, Connection,
    Credentials, Limits, Login, Mechanism, Message, Outcome, Sasl,
};
use amqp_test_support::scripted::{
    MemoryPeer, PIPE, confirm_channel, confirming, connected_with, on_a_thread, poll_once,
};
use amqp_tests::Peer;
use bytes::Bytes;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tracing::Level;
use tracing_subscriber::layer::{Layer, SubscriberExt as _};
use tracing_subscriber::util::SubscriberInitExt as _;

/// A buffer that returns to its pool when it is dropped.
struct Pooled {
    pool: Arc<Mutex<Vec<Vec<u8>>>>,
    buffer: Vec<u8>,
    is_dropped: mpsc::Sender<()>,
}

impl AsRef<[u8]> for Pooled {
    fn as_ref(&self) -> &[u8] {
        &self.buffer
    }
}

impl Drop for Pooled {
    fn drop(&mut self) {
        self.is_dropped.send(()).unwrap();
        let buffer = std::mem::take(&mut self.buffer);
        self.pool.lock().unwrap().push(buffer);
    }
}

/// A thread locks the pool and publishes, while the client drops a body that needs the pool.
#[test]
fn a_body_may_wait_for_a_thread_that_publishes() {
    on_a_thread(
        "the thread can publish, and so the body be dropped",
        async {
            let (mut peer, _connection, channel, on) = confirming().await;
            let pool = Arc::new(Mutex::new(Vec::new()));
            let (is_dropped, dropping) = mpsc::channel();
            let body = Bytes::from_owner(Pooled {
                pool: pool.clone(),
                buffer: b"first".to_vec(),
                is_dropped,
            });
            let first = channel.publish("", "q", Message::new(body)).await.unwrap();
            assert_eq!(peer.expect_publish().await.body, "first");

            let (locked, is_locked) = mpsc::channel();
            let publisher = std::thread::spawn({
                let (channel, pool) = (channel.clone(), pool.clone());
                move || {
                    let _buffers = pool.lock().unwrap();
                    locked.send(()).unwrap();
                    dropping.recv().unwrap();
                    channel.try_publish("", "q", Message::new("second"))
                }
            });
            is_locked.recv().unwrap();
            peer.send_ack(on, 1, false).await;
            assert_eq!(first.await, Outcome::Acked);
            let second = publisher.join().unwrap().unwrap();
            assert_eq!(peer.expect_publish().await.body, "second");
            peer.send_ack(on, 2, false).await;
            assert_eq!(second.await, Outcome::Acked);
            assert_eq!(*pool.lock().unwrap(), [b"first"]);
        },
    );
}

/// A body that asks the connection something when it is dropped.
struct AskingBody {
    bytes: Vec<u8>,
    connection: Connection,
    is_dropped: UnboundedSender<()>,
}

impl AsRef<[u8]> for AskingBody {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for AskingBody {
    fn drop(&mut self) {
        self.connection.is_open();
        // The test may be over.
        let _ = self.is_dropped.send(());
    }
}

/// Returns such a body, and a receiver that learns of its drop.
fn asking_body(connection: &Connection, len: usize) -> (Bytes, UnboundedReceiver<()>) {
    let (is_dropped, dropped) = unbounded_channel();
    let body = Bytes::from_owner(AskingBody {
        bytes: vec![b'x'; len],
        connection: connection.clone(),
        is_dropped,
    });
    (body, dropped)
}

/// A small body is copied to the outgoing buffer. A large one is needed until it is written.
#[test]
fn without_message_frees_a_body_before_its_confirm_and_outside_the_lock() {
    on_a_thread("the body is dropped", async {
        let (mut peer, connection, channel, on) = confirming().await;
        for len in [1, 2048, 8192, 4 * PIPE] {
            let (body, mut dropped) = asking_body(&connection, len);
            let confirm = channel.publish("", "q", Message::new(body)).await.unwrap();
            assert!(dropped.is_empty(), "{len}");

            let confirm = confirm.without_message();
            assert_eq!(peer.expect_publish().await.body, vec![b'x'; len]);
            dropped.recv().await.unwrap();
            assert_eq!(channel.status().bytes_in_flight, len);

            peer.send_ack(on, confirm.sequence_number(), false).await;
            assert_eq!(confirm.await, BareOutcome::Acked);
        }
    });
}

/// Publishes a message with an [`AskingBody`], and drops its `Confirm`.
async fn publish_and_forget(
    connection: &Connection,
    channel: &ConfirmChannel,
) -> UnboundedReceiver<()> {
    let (body, dropped) = asking_body(connection, 1);
    let message = Message::new(body).mandatory();
    drop(channel.publish("", "nowhere", message).await.unwrap());
    dropped
}

async fn return_next(peer: &mut MemoryPeer, on: u16, tag: u64) {
    let publish = peer.expect_publish().await;
    peer.send_return(&publish, ReplyCode::NO_ROUTE, "NO_ROUTE")
        .await;
    peer.send_ack(on, tag, false).await;
}

#[test]
fn a_body_that_is_returned_to_a_dropped_channel_may_call_into_the_connection() {
    on_a_thread("the body is dropped", async {
        let (mut peer, connection, channel, on) = confirming().await;
        let mut dropped = publish_and_forget(&connection, &channel).await;
        drop(channel);
        return_next(&mut peer, on, 1).await;
        dropped.recv().await.unwrap();
    });
}

#[test]
fn a_body_that_no_reader_of_returns_takes_may_call_into_the_connection() {
    on_a_thread("the body is dropped", async {
        let options = ConnectOptions::new().limits(Limits::default().returned_messages(1));
        let (mut peer, connection) = connected_with(PIPE, Default::default(), options).await;
        let (channel, on) =
            confirm_channel(&mut peer, &connection, ConfirmOptions::default()).await;
        let mut first = publish_and_forget(&connection, &channel).await;
        let _second = publish_and_forget(&connection, &channel).await;
        return_next(&mut peer, on, 1).await;
        return_next(&mut peer, on, 2).await;
        first.recv().await.unwrap();
    });
}

#[test]
fn a_body_that_is_dropped_with_the_returns_of_its_channel_may_call_into_the_connection() {
    on_a_thread("the body is dropped", async {
        let (mut peer, connection, channel, on) = confirming().await;
        let mut dropped = publish_and_forget(&connection, &channel).await;
        return_next(&mut peer, on, 1).await;
        while channel.status().counts.returned == 0 {
            tokio::task::yield_now().await;
        }
        drop(channel);
        dropped.recv().await.unwrap();
    });
}

/// A login that waits for another thread.
#[derive(Debug)]
struct Waiting {
    begun: mpsc::Sender<()>,
    go_on: Mutex<mpsc::Receiver<()>>,
}

impl Mechanism for Waiting {
    fn name(&self) -> &str {
        "PLAIN"
    }

    fn login(&self, credentials: &Credentials) -> Result<Box<dyn Login>, AuthError> {
        self.begun.send(()).unwrap();
        self.go_on.lock().unwrap().recv().unwrap();
        Sasl::Plain.login(credentials)
    }
}

#[test]
fn a_login_may_wait_for_a_thread_that_gives_up_the_connection() {
    on_a_thread("the thread can give up the connection", async {
        let (mut peer, stream) = Peer::in_memory(PIPE);
        let ((begun, has_begun), (go_on, may_go_on)) = (mpsc::channel(), mpsc::channel());
        let options = ConnectOptions::new().mechanism(Waiting {
            begun,
            go_on: Mutex::new(may_go_on),
        });
        let mut opening = Box::pin(Connection::open_over(stream, options));
        assert!(poll_once(opening.as_mut()).0.is_pending());
        let giving_up = std::thread::spawn(move || {
            has_begun.recv().unwrap();
            drop(opening);
            go_on.send(()).unwrap();
        });
        peer.expect_protocol().await;
        let start = connection::Start {
            version_minor: 9,
            mechanisms: LongStr::from("PLAIN"),
            locales: LongStr::from("en_US"),
            ..Default::default()
        };
        peer.send(0, start).await;
        peer.expect_end().await;
        giving_up.join().unwrap();
    });
}

/// The channel on which log events are published.
static LOG: OnceLock<ConfirmChannel> = OnceLock::new();

/// Publishes each event at `INFO` or above.
struct Shipping;

impl<S: tracing::Subscriber> Layer<S> for Shipping {
    fn on_event(&self, event: &tracing::Event<'_>, _: tracing_subscriber::layer::Context<'_, S>) {
        if let Some(channel) = LOG.get()
            && *event.metadata().level() <= Level::INFO
        {
            // The publish is refused while the broker blocks the connection.
            drop(channel.try_publish("", "log", Message::new("an event")));
        }
    }
}

#[test]
fn a_subscriber_may_publish_what_the_client_logs() {
    tracing_subscriber::registry().with(Shipping).init();
    on_a_thread("an alarm is logged", async {
        let (mut peer, connection, channel, _) = confirming().await;
        assert!(LOG.set(channel).is_ok());
        let reason = short!("low on memory");
        peer.send(0, connection::Blocked { reason }).await;
        peer.send(0, connection::Unblocked {}).await;
        let published = peer.expect_publish().await;
        assert_eq!(published.method.routing_key, "log");
        assert_eq!(connection.blocked(), None);
    });
}

/// A waker that calls into the connection when it is woken, and when it is dropped.
struct Asking {
    channel: ConfirmChannel,
    woken: Arc<AtomicBool>,
    dropped: Arc<AtomicBool>,
}

impl Wake for Asking {
    fn wake(self: Arc<Self>) {
        self.channel.status();
        self.woken.store(true, Ordering::SeqCst);
    }
}

impl Drop for Asking {
    fn drop(&mut self) {
        self.channel.status();
        self.dropped.store(true, Ordering::SeqCst);
    }
}

#[test]
fn a_waker_may_call_into_the_connection() {
    on_a_thread("wakers are woken and dropped", async {
        let (mut peer, _connection, channel, on) = confirming().await;
        let [woken, dropped] = [(); 2].map(|()| Arc::new(AtomicBool::new(false)));
        let waker = || {
            Waker::from(Arc::new(Asking {
                channel: channel.clone(),
                woken: woken.clone(),
                dropped: dropped.clone(),
            }))
        };
        let mut confirm = channel.publish("", "q", Message::new("x")).await.unwrap();
        let mut poll = |waker: Waker| {
            let polled = Pin::new(&mut confirm).poll(&mut Context::from_waker(&waker));
            assert!(polled.is_pending());
        };
        // The second waker replaces the first.
        poll(waker());
        assert!(!dropped.load(Ordering::SeqCst));
        poll(waker());
        assert!(dropped.swap(false, Ordering::SeqCst));
        peer.expect_publish().await;
        peer.send_ack(on, 1, false).await;
        while !woken.load(Ordering::SeqCst) {
            tokio::task::yield_now().await;
        }
        assert!(dropped.load(Ordering::SeqCst));
        assert_eq!(confirm.await, Outcome::Acked);
    });
}
