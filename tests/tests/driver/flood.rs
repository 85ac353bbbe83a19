//! Peers that send far too much. The client keeps a limited part of it, and the rest of the connection continues.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use amqp_client::codec::basic::Properties;
use amqp_client::codec::{MethodId, ReplyCode, basic, channel, content, frame, short};
use amqp_client::error::CloseCause;
use amqp_client::{
    ConfirmOptions, ConnectOptions, Connection, Consume, Consumer, Limits, Message, Missed,
    Outcome, Overflow, QueueDeclare, UnknownReason,
};
use amqp_tests::peer::{Greeting, Peer};
use amqp_tests::wire::Event as Seen;
use futures_util::StreamExt;
use futures_util::future::poll_immediate;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};

use super::pipe::switchable;
use super::support::{
    MemoryPeer, PIPE, confirm_channel, connected, connected_with, on_a_thread, plain_channel,
    settle,
};

/// A small pipe, so that unread bytes stay with the client.
const NARROW: usize = 4096;

/// The bytes of a delivery.
fn delivery(on: u16, consumer_tag: &str, delivery_tag: u64, body: &[u8]) -> Vec<u8> {
    let deliver = basic::Deliver {
        consumer_tag: consumer_tag.try_into().unwrap(),
        delivery_tag,
        ..Default::default()
    };
    let mut bytes = Vec::new();
    content::encode(on, &deliver, &Properties::EMPTY, body, 131_072, &mut bytes).unwrap();
    bytes
}

/// Repeats these bytes as long as the client reads them. Returns how many bytes it has read.
async fn flood(peer: &mut MemoryPeer, limit: usize, mut next: impl FnMut(u64) -> Vec<u8>) -> usize {
    let mut sent = 0;
    let mut number = 0;
    while sent < limit {
        number += 1;
        let bytes = next(number);
        let len = bytes.len();
        let sending = peer.send_bytes(bytes);
        if tokio::time::timeout(Duration::from_secs(5), sending)
            .await
            .is_err()
        {
            // Half of the last bytes may be in the pipe, so that the peer cannot send anything valid any more.
            break;
        }
        sent += len;
    }
    sent
}

/// The peer sends methods that the client must answer, and does not read the answers. The client then stops reading.
/// `hostile/cases/floods.rs` has the other methods that need an answer.
#[tokio::test(start_paused = true)]
async fn peer_that_makes_us_answer_without_reading_is_not_read_from() {
    let bound = 64 * 1024;
    let (server, client) = tokio::io::duplex(NARROW);
    let taken = Arc::new(AtomicUsize::new(0));
    let mut peer = Peer::new(Patient {
        inner: server,
        waiting: Vec::new(),
        taken: taken.clone(),
    });
    let options = ConnectOptions::new().limits(Limits::default().control_frame_bytes(2 * bound));
    let (connection, _) = tokio::join!(
        Connection::open_over(client, options),
        peer.handshake(Greeting::default())
    );
    let connection = connection.unwrap();
    let (channel, on) = tokio::join!(connection.open_channel(), peer.open_channel());
    let channel = channel.unwrap();
    let flow = channel::Flow {
        active: true,
        ..Default::default()
    };
    let mut hundred = Vec::new();
    for _ in 0..100 {
        frame::encode_method(on, &flow, &mut hundred).unwrap();
    }
    for _ in 0..500 {
        peer.send_bytes(hundred.clone()).await;
        settle().await;
    }
    let sent = 500 * hundred.len();
    let taken = taken.load(Ordering::Relaxed);
    // An answer has at most twice the size of its request.
    assert!(
        taken < 10 * bound && taken < sent / 2,
        "{taken} of {sent} bytes were taken"
    );
    assert!(connection.is_open());
    // When the peer reads, the client reads again, and nothing was lost.
    let declaring = channel.queue_declare(QueueDeclare::new(short!("q")));
    let server = async {
        peer.set_deadline(Duration::from_secs(60));
        let mut answers = 0;
        // The declare is somewhere among the answers.
        while answers < 50_001 {
            let Seen::Frame(frame) = peer.next().await else {
                panic!("a frame")
            };
            answers += 1;
            if frame
                .method()
                .is_some_and(|method| method.id() == MethodId::QUEUE_DECLARE)
            {
                peer.send(on, amqp_client::codec::queue::DeclareOk::default())
                    .await;
            }
        }
    };
    let (declared, ()) = tokio::join!(declaring, server);
    declared.unwrap();
}

/// A stream whose writes never wait. It keeps the bytes that the pipe does not accept.
struct Patient {
    inner: DuplexStream,
    waiting: Vec<u8>,
    /// The number of bytes that the pipe has accepted.
    taken: Arc<AtomicUsize>,
}

impl Patient {
    fn push(&mut self, cx: &mut Context<'_>) {
        while !self.waiting.is_empty() {
            let Poll::Ready(Ok(count)) = Pin::new(&mut self.inner).poll_write(cx, &self.waiting)
            else {
                return;
            };
            self.taken.fetch_add(count, Ordering::Relaxed);
            self.waiting.drain(..count);
        }
    }
}

impl AsyncRead for Patient {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.push(cx);
        Pin::new(&mut self.inner).poll_read(cx, buf)
    }
}

impl AsyncWrite for Patient {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.waiting.extend_from_slice(bytes);
        self.push(cx);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.push(cx);
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}

/// The client keeps the last 1,024 messages, and reports how many are missing.
#[tokio::test(start_paused = true)]
async fn flood_of_returns() {
    let (mut peer, connection) = connected().await;
    let (channel, on) = plain_channel(&mut peer, &connection).await;
    let mut returns = channel.returns();
    for number in 0..1100_u32 {
        let method = basic::Return {
            reply_code: ReplyCode::NO_ROUTE,
            ..Default::default()
        };
        let body = number.to_string();
        peer.send_content(on, method, &Properties::EMPTY, body.as_bytes())
            .await;
    }
    settle().await;
    assert_eq!(
        returns.next().await.unwrap().unwrap_err(),
        Missed(1100 - 1024)
    );
    for number in 1100 - 1024..1100_u32 {
        let returned = returns.next().await.unwrap().unwrap();
        assert_eq!(
            returned.publication.message.body(),
            number.to_string().as_bytes()
        );
    }
    assert!(poll_immediate(returns.next()).await.is_none());
    // The bytes of large messages are limited too. With their methods, only 15 of these fit into 16 MiB.
    for _ in 0..20 {
        let method = basic::Return {
            reply_code: ReplyCode::NO_ROUTE,
            ..Default::default()
        };
        peer.send_content(on, method, &Properties::EMPTY, &vec![0; 1 << 20])
            .await;
    }
    settle().await;
    assert_eq!(returns.next().await.unwrap().unwrap_err(), Missed(5));
}

async fn consuming(
    peer: &mut MemoryPeer,
    connection: &Connection,
    consume: Consume,
) -> (amqp_client::Channel, u16, Consumer) {
    let (channel, on) = plain_channel(peer, connection).await;
    let ok = basic::ConsumeOk {
        consumer_tag: short!("c"),
    };
    let answer = async {
        peer.accept_consumer(on, ok).await;
    };
    let (consumer, ()) = tokio::join!(channel.consume(consume), answer);
    let consumer = consumer.unwrap();
    (channel, on, consumer)
}

/// Deliveries within the prefetch limit may wait, whatever their size, so that a slow consumer of large messages makes
/// progress. The budget limits deliveries beyond the prefetch limit.
#[tokio::test(start_paused = true)]
async fn deliveries_within_the_prefetch_limit_may_wait() {
    for overflow in [Overflow::CloseChannel, Overflow::StallConnection] {
        let (mut peer, connection) = connected().await;
        let consume = Consume::new("q").budget(100_000, overflow);
        let (channel, on, mut consumer) = consuming(&mut peer, &connection, consume).await;
        let body = vec![0; 10_000];
        let mut tag = 0;
        // The default limit is 100.
        for _ in 0..100 {
            tag += 1;
            peer.send_deliver(on, "c", tag, &Properties::EMPTY, &body)
                .await;
        }
        for _ in 0..300 {
            consumer.next().await.unwrap().unwrap().ack().unwrap();
            peer.expect::<basic::Ack>(on).await;
            tag += 1;
            peer.send_deliver(on, "c", tag, &Properties::EMPTY, &body)
                .await;
        }
        // Recover gives messages back. None of them waits together with its repetition.
        let answer = async {
            peer.reply::<basic::Recover>(on, basic::RecoverOk {}).await;
            for _ in 0..100 {
                tag += 1;
                peer.send_deliver(on, "c", tag, &Properties::EMPTY, &body)
                    .await;
            }
        };
        let (recovered, ()) = tokio::join!(channel.recover(), answer);
        recovered.unwrap();
        settle().await;
        assert!(channel.close_reason().is_none());
        let _it_is_read_from = plain_channel(&mut peer, &connection).await;
        if overflow == Overflow::CloseChannel {
            // One message too many.
            peer.send_deliver(on, "c", tag + 1, &Properties::EMPTY, &body)
                .await;
            peer.skip_to::<channel::Close>(on).await;
        }
    }
}

/// The connection is not read until the consumer is.
#[tokio::test(start_paused = true)]
async fn flood_of_deliveries_stalls_the_connection_where_that_was_asked_for() {
    let (mut peer, connection) = connected().await;
    let budget = 1 << 20;
    let consume = Consume::new(short!("q"))
        .no_ack()
        .budget(budget, Overflow::StallConnection);
    let (channel, on, mut consumer) = consuming(&mut peer, &connection, consume).await;
    let body = vec![0; 10_000];
    let mut last = 0;
    let sent = flood(&mut peer, 20 * budget, |tag| {
        last = tag;
        delivery(on, "c", tag, &body)
    })
    .await;
    assert!(sent <= 3 * budget, "{sent} bytes were taken");
    assert!(connection.is_open() && channel.close_reason().is_none());
    let mut tags = Vec::new();
    while let Ok(Some(delivery)) =
        tokio::time::timeout(Duration::from_secs(1), consumer.next()).await
    {
        tags.push(delivery.unwrap().tag().number());
    }
    let expected: Vec<u64> = (1..=tags.len() as u64).collect();
    assert_eq!(tags, expected);
    assert!(tags.len() as u64 >= last - 1);
}

#[tokio::test(start_paused = true)]
async fn a_stalled_connection_is_read_for_an_answer_and_in_small_steps() {
    let options = ConnectOptions::new().limits(Limits::default().undelivered_bytes(4 << 20));
    let (mut peer, connection) = connected_with(NARROW, Greeting::default(), options).await;
    let (_channel, on, mut consumer) =
        consuming(&mut peer, &connection, Consume::new("q").no_ack()).await;
    let (other, other_on) =
        confirm_channel(&mut peer, &connection, ConfirmOptions::default()).await;
    let deliver = async |peer: &mut MemoryPeer, count| {
        for _ in 0..count {
            peer.send_bytes(delivery(on, "c", 1, &vec![0; 100_000]))
                .await;
        }
    };
    let confirm = other.publish("", "q", Message::new("x")).await.unwrap();
    deliver(&mut peer, 80).await;
    peer.send_ack(other_on, 1, false).await;
    assert_eq!(confirm.await, Outcome::Acked);

    // The 84th exceeds twice the budget.
    let confirm = other.publish("", "q", Message::new("x")).await.unwrap();
    deliver(&mut peer, 4).await;
    settle().await;
    peer.send_ack(other_on, 2, false).await;
    let outcome = confirm.await;
    assert!(
        matches!(
            outcome,
            Outcome::Unknown {
                reason: UnknownReason::ConnectionStalled,
                ..
            }
        ),
        "{outcome:?}"
    );
    let error = other
        .queue_declare(QueueDeclare::new("q"))
        .await
        .unwrap_err();
    assert!(
        error.to_string().contains("unread deliveries stall"),
        "{error}"
    );

    // Three deliveries make room for about three more.
    for _ in 0..3 {
        drop(consumer.next().await);
    }
    let sent = flood(&mut peer, 1 << 30, |tag| delivery(on, "c", tag, &[0; 1000])).await;
    assert!((100_000..600_000).contains(&sent), "{sent}");
}

#[tokio::test(start_paused = true)]
async fn a_connection_that_breaks_during_a_stall_is_not_reported_as_an_overflow() {
    let options = ConnectOptions::new().limits(Limits::default().undelivered_bytes(1));
    let (mut peer, connection, pipe) = switchable(PIPE, options).await;
    let (channel, on, _unread) =
        consuming(&mut peer, &connection, Consume::new("q").no_ack()).await;
    for tag in [1, 2] {
        peer.send_bytes(delivery(on, "c", tag, b"tea")).await;
        settle().await;
    }
    pipe.fail_writes();
    connection.open_channel().await.unwrap_err();
    let closed = channel.closed().await;
    assert!(
        matches!(closed.cause, Some(CloseCause::Connection(_))),
        "{closed}"
    );
}

/// If a consumer has stopped the reading, dropping it continues the reading. So does dropping the call that starts it.
#[tokio::test(start_paused = true)]
async fn stalled_connection_goes_on_when_its_consumer_is_gone() {
    for given_up in [true, false] {
        let (mut peer, connection) = connected().await;
        let (channel, on) = plain_channel(&mut peer, &connection).await;
        let consume = Consume::new(short!("q"))
            .prefetch(0)
            .budget(1000, Overflow::StallConnection);
        let mut start = Box::pin(channel.consume(consume));
        assert!(poll_immediate(start.as_mut()).await.is_none());
        peer.skip_to::<basic::Consume>(on).await;
        peer.send(
            on,
            basic::ConsumeOk {
                consumer_tag: short!("c"),
            },
        )
        .await;
        for tag in 1..=3 {
            peer.send_deliver(on, "c", tag, &Properties::EMPTY, &[0; 600])
                .await;
        }
        settle().await;
        if given_up {
            drop(start);
        } else {
            drop(start.await.unwrap());
        }
        peer.skip_to::<basic::Cancel>(on).await;
        peer.send(
            on,
            basic::CancelOk {
                consumer_tag: short!("c"),
            },
        )
        .await;
        let declaring = channel.queue_declare(QueueDeclare::new(short!("q")));
        let server = async {
            peer.skip_to::<amqp_client::codec::queue::Declare>(on).await;
            peer.send(on, amqp_client::codec::queue::DeclareOk::default())
                .await;
        };
        let (declared, ()) = tokio::join!(declaring, server);
        declared.unwrap();
    }
}

/// While a cancel is not answered, the server cannot make the client keep more than the limits allow: neither before
/// the deadline of the cancel nor after it.
#[tokio::test(start_paused = true)]
async fn flood_of_deliveries_after_a_cancel_that_is_not_answered() {
    let budget = 256 * 1024;
    let undelivered = 1 << 20;
    let limits = Limits::default().undelivered_bytes(undelivered);
    for overflow in [Overflow::CloseChannel, Overflow::StallConnection] {
        let options = ConnectOptions::new().limits(limits);
        let (mut peer, connection) = connected_with(PIPE, Greeting::default(), options).await;
        let consume = Consume::new(short!("q")).no_ack().budget(budget, overflow);
        let (channel, on, mut consumer) = consuming(&mut peer, &connection, consume).await;
        let server = async {
            peer.expect::<basic::Cancel>(on).await;
            let body = [b'x'; 1000];
            flood(&mut peer, 8 << 20, |tag| delivery(on, "c", tag, &body)).await
        };
        let (cancelled, sent) = tokio::join!(consumer.cancel(), server);
        cancelled.unwrap_err();
        let mut kept = 0;
        while let Some(Some(Ok(delivery))) = poll_immediate(consumer.next()).await {
            kept += delivery.body().len();
        }
        assert!(
            kept <= budget + undelivered,
            "{overflow:?}: {kept} bytes of {sent} were kept"
        );
        drop((consumer, channel));
    }
}

/// A peer that never stops sending cannot keep the connection's task or its thread forever, on any stream.
#[test]
fn a_close_ends_though_there_is_always_more_to_read() {
    on_a_thread("the close ends, and so does the task", async {
        let options = ConnectOptions::new().close_deadline(Duration::from_secs(1));
        let (_peer, connection, pipe) = switchable(PIPE, options).await;
        pipe.read_endlessly();
        connection.close().await.unwrap_err();
    });
}
