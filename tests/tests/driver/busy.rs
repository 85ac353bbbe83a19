//! A runtime that is busy for longer than a deadline. Bytes that arrived before the deadline count, even if they are
//! read after it.
//!
//! The peer has its own thread, runtime and socket, because bytes can only wait unread in a socket.

use std::future::Future;
use std::sync::mpsc;
use std::time::Duration;

use amqp_client::codec::basic::Properties;
use amqp_client::codec::{ReplyCode, channel, connection, queue};
use amqp_client::{ConfirmOptions, ConnectOptions, Connection, Message, Outcome, QueueDeclare};
use amqp_tests::peer::{Greeting, Peer};
use futures_util::future::poll_immediate;

use super::support::{confirm_channel, connected_with, poll_once};

/// The deadline that passes while the runtime is busy. No thread is really busy for so long: the test moves the clock.
const DEADLINE: Duration = Duration::from_secs(30);

/// The client's side of a test. It lets the peer answer, and does not read the answer in time.
struct Busy {
    asked: tokio::sync::mpsc::UnboundedReceiver<()>,
    go_on: mpsc::Sender<()>,
    answered: mpsc::Receiver<()>,
}

/// The peer's side.
struct Gate {
    asked: tokio::sync::mpsc::UnboundedSender<()>,
    go_on: mpsc::Receiver<()>,
    answered: mpsc::Sender<()>,
}

impl Gate {
    /// The peer has received what it must answer. Returns when the client's runtime is busy.
    fn wait(&self) {
        self.asked.send(()).unwrap();
        self.go_on.recv().unwrap();
    }

    /// The answer is sent. The socket stays open until the client has finished.
    fn answered(&self) {
        self.answered.send(()).unwrap();
        let _ = self.go_on.recv();
    }
}

impl Busy {
    /// Keeps the runtime busy from before the peer's answer until `deadline` has passed.
    async fn past(&mut self, deadline: Duration) {
        self.asked.recv().await.unwrap();
        self.go_on.send(()).unwrap();
        self.answered.recv().unwrap();
        tokio::time::pause();
        // The first poll moves the clock, so that the runtime cannot check its sockets before.
        assert!(
            poll_immediate(tokio::time::advance(deadline))
                .await
                .is_none()
        );
        tokio::time::resume();
    }
}

/// Runs a peer on its own thread. `script` starts when the client's socket is connected.
fn peer<F: Future<Output = ()>>(
    script: impl FnOnce(Peer, Gate) -> F + Send + 'static,
) -> (String, Busy) {
    let (asked_sender, asked) = tokio::sync::mpsc::unbounded_channel();
    let (go_on, go_on_receiver) = mpsc::channel();
    let (answered_sender, answered) = mpsc::channel();
    let (uri_sender, uri) = mpsc::channel();
    let gate = Gate {
        asked: asked_sender,
        go_on: go_on_receiver,
        answered: answered_sender,
    };
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        runtime.block_on(async {
            let listener = Peer::listen().await;
            uri_sender.send(listener.uri()).unwrap();
            script(listener.accept().await, gate).await;
        });
    });
    let busy = Busy {
        asked,
        go_on,
        answered,
    };
    (uri.recv().unwrap(), busy)
}

fn options(uri: &str) -> ConnectOptions {
    ConnectOptions::try_from(uri).unwrap()
}

#[tokio::test]
async fn confirm_that_came_in_time() {
    let (uri, mut busy) = peer(async |mut peer, gate| {
        peer.handshake(Greeting::default()).await;
        let on = peer.open_confirm_channel().await;
        peer.expect_publish().await;
        gate.wait();
        peer.send_ack(on, 1, false).await;
        gate.answered();
    });
    let connection = Connection::open(options(&uri).confirm_deadline(DEADLINE));
    let connection = connection.await.unwrap();
    let channel = connection.open_channel().await.unwrap();
    let channel = channel.confirm_select().await.unwrap();
    let confirm = channel.publish("", "q", Message::new("1")).await.unwrap();
    busy.past(DEADLINE).await;
    // This wakes the connection before the runtime has checked its sockets.
    let _second = channel.try_publish("", "q", Message::new("2")).unwrap();
    assert_eq!(confirm.await, Outcome::Acked);
}

#[tokio::test]
async fn heartbeat_that_came_in_time() {
    let (uri, mut busy) = peer(async |mut peer, gate| {
        peer.handshake(Greeting::default()).await;
        gate.wait();
        peer.send_heartbeat().await;
        gate.answered.send(()).unwrap();
        peer.open_channel().await;
        gate.answered();
    });
    let connection = Connection::open(options(&uri).heartbeat(15)).await.unwrap();
    // A peer may be silent for two intervals.
    busy.past(DEADLINE).await;
    // This wakes the connection before the runtime has checked its sockets.
    let channel = connection.open_channel().await;
    channel.unwrap_or_else(|error| panic!("{error}"));
}

#[tokio::test]
async fn end_of_the_handshake_that_came_in_time() {
    let (uri, mut busy) = peer(async |mut peer, gate| {
        peer.greet(&Greeting::default()).await;
        peer.tune(Greeting::default().tune).await;
        peer.expect::<connection::Open>(0).await;
        gate.wait();
        peer.send(0, connection::OpenOk::default()).await;
        gate.answered();
    });
    let opening = Connection::open(options(&uri).connect_deadline(DEADLINE));
    let (connection, ()) = tokio::join!(opening, busy.past(DEADLINE));
    connection.unwrap();
}

#[tokio::test]
async fn answers_to_closes_that_came_in_time() {
    let (uri, mut busy) = peer(async |mut peer, gate| {
        peer.handshake(Greeting::default()).await;
        let on = peer.open_channel().await;
        peer.expect::<channel::Close>(on).await;
        gate.wait();
        peer.send(on, channel::CloseOk {}).await;
        gate.answered.send(()).unwrap();
        peer.expect::<connection::Close>(0).await;
        gate.wait();
        peer.send(0, connection::CloseOk {}).await;
        gate.answered();
    });
    let connection = Connection::open(options(&uri).close_deadline(DEADLINE));
    let connection = connection.await.unwrap();
    let channel = connection.open_channel().await.unwrap();
    let (closed, ()) = tokio::join!(channel.close(), busy.past(DEADLINE));
    closed.unwrap();
    let again = async {
        busy.past(DEADLINE).await;
        // This wakes the connection before the runtime has checked its sockets.
        connection.close().await
    };
    let (closed, again) = tokio::join!(connection.close(), again);
    closed.and(again).unwrap();
}

/// A broker that shuts down sends its reason and ends the stream. The client's next write fails before the client has
/// read the reason.
#[tokio::test]
async fn why_the_server_went_is_read_when_writing_fails_first() {
    let (uri, mut busy) = peer(async |mut peer, gate| {
        peer.handshake(Greeting::default()).await;
        let on = peer.open_confirm_channel().await;
        peer.expect_publish().await;
        gate.wait();
        peer.send_ack(on, 1, false).await;
        peer.close_connection(ReplyCode::CONNECTION_FORCED, "shutdown")
            .await;
        peer.reset();
        gate.answered();
    });
    let connection = Connection::open(options(&uri)).await.unwrap();
    let channel = connection.open_channel().await.unwrap();
    let channel = channel.confirm_select().await.unwrap();
    let confirm = channel.publish("", "q", Message::new("1")).await.unwrap();
    busy.past(DEADLINE).await;
    let lost = channel.try_publish("", "q", Message::new("2")).unwrap();
    assert_eq!(confirm.await, Outcome::Acked);
    assert!(matches!(lost.await, Outcome::Unknown { .. }));
    let closed = connection.closed().await;
    assert_eq!(closed.code, ReplyCode::CONNECTION_FORCED, "{closed}");
}

/// More bytes arrive before the answers than the client reads at a time.
#[tokio::test(start_paused = true)]
async fn answers_behind_much_else() {
    let (mut peer, connection) =
        connected_with(8 << 20, Greeting::default(), ConnectOptions::new()).await;
    let (channel, on) = confirm_channel(&mut peer, &connection, ConfirmOptions::default()).await;
    let confirm = channel.publish("", "q", Message::new("x")).await.unwrap();
    let mut declaring = Box::pin(channel.queue_declare(QueueDeclare::new("q")));
    assert!(poll_once(declaring.as_mut()).0.is_pending());
    peer.expect_publish().await;
    peer.expect::<queue::Declare>(on).await;
    let body = vec![0; 100_000];
    for tag in 1..=40 {
        // These messages have no consumer, and go back to their queue.
        peer.send_deliver(on, "gone", tag, &Properties::EMPTY, &body)
            .await;
    }
    peer.send_ack(on, 1, false).await;
    peer.send(on, queue::DeclareOk::default()).await;
    tokio::time::advance(DEADLINE).await;
    let (outcome, declared) = tokio::join!(confirm, declaring);
    assert_eq!((outcome, declared.is_ok()), (Outcome::Acked, true));
}
