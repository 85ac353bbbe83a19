//! What a subscription concludes about the type of its queue and its position, from a server that answers only when the
//! test says so. In virtual time.

use std::time::{Duration, SystemTime};

use amqp_client::client::{Client, ClientEvent, Settled, Subscription};
use amqp_client::codec::{Method, ReplyCode, Value, basic};
use amqp_client::{Consume, QueueDeclare, QueueType, StreamOffset, Topology, table};
use amqp_tests::Peer;
use amqp_tests::peer::Greeting;
use amqp_tests::wire::Event;
use tokio::io::DuplexStream;
use tokio::sync::broadcast;
use tokio::time::{Instant, sleep};

use crate::fixtures::queue::ack;
use crate::fixtures::scripted_server::{Servers, scripted};
use crate::support::*;

/// The tag of the subscription. Any other consumer is a probe.
const TAG: &str = "reader";

struct Server {
    peer: Peer<DuplexStream>,
    servers: Servers,
    events: broadcast::Receiver<ClientEvent>,
    /// The channel of the subscription's consumer.
    channel: u16,
    deliveries: u64,
}

/// A consumer that the server has not accepted yet.
struct Asked {
    channel: u16,
    consume: basic::Consume<'static>,
}

fn rabbitmq() -> Greeting {
    crate::fixtures::scripted_server::greeting_of_rabbitmq("4.0.0")
}

impl Server {
    async fn start(consume: Consume) -> (Server, Client, Subscription) {
        Server::start_as(rabbitmq(), consume).await
    }

    async fn start_as(greeting: Greeting, consume: Consume) -> (Server, Client, Subscription) {
        let (mut server, client) = Server::connect(greeting).await;
        let (subscription, _) = tokio::join!(client.consume(consume.tag(TAG)), server.accept());
        (server, client, subscription.unwrap())
    }

    async fn connect(greeting: Greeting) -> (Server, Client) {
        let (options, mut servers) = scripted();
        let events = options.events();
        let (client, peer) = tokio::join!(connect(options), servers.accept_as(greeting));
        let server = Server {
            peer,
            servers,
            events,
            channel: 0,
            deliveries: 0,
        };
        (server, client)
    }

    /// Answers all that comes before the next basic.consume. `None` after a minute of silence.
    async fn asked(&mut self) -> Option<Asked> {
        loop {
            let frame = match self.peer.next().await {
                Event::Frame(frame) => frame,
                Event::Silence(_) => return None,
                event => panic!("{event}"),
            };
            let channel = frame.channel;
            match frame.method() {
                Some(Method::BasicConsume(consume)) => {
                    let consume = consume.into_owned();
                    return Some(Asked { channel, consume });
                }
                method => _ = self.peer.answer(channel, &method.unwrap()).await,
            }
        }
    }

    /// Accepts the next consumer of the subscription, and returns its offset. Probes get no answer.
    async fn accept(&mut self) -> Option<Value<'static>> {
        loop {
            let Asked { channel, consume } = self.asked().await.unwrap();
            if consume.consumer_tag == TAG {
                (self.channel, self.deliveries) = (channel, 0);
                let offset = consume.arguments.get("x-stream-offset");
                let offset = offset.map(Value::into_owned);
                self.peer.answer(channel, &consume.into()).await;
                return offset;
            }
        }
    }

    async fn reconnect(&mut self) {
        self.peer
            .close_connection(ReplyCode::CONNECTION_FORCED, "")
            .await;
        self.peer = self.servers.accept_as(rabbitmq()).await;
    }

    async fn cancel(&mut self) {
        let cancel = basic::Cancel {
            consumer_tag: TAG.try_into().unwrap(),
            no_wait: true,
            ..basic::Cancel::default()
        };
        self.peer.send(self.channel, cancel).await;
    }

    /// Delivers a message whose body is `number`.
    async fn deliver(&mut self, offset: i64, number: i64) {
        self.deliveries += 1;
        self.send((self.channel, TAG, self.deliveries), offset, number)
            .await;
    }

    /// Accepts the next probe, and delivers the oldest message to it.
    async fn show_oldest(&mut self, offset: i64, number: i64) {
        let Asked { channel, consume } = self.asked().await.expect("a probe");
        assert_ne!(consume.consumer_tag, TAG, "the subscription has restarted");
        let consumer_tag = "probe".try_into().unwrap();
        self.peer
            .send(channel, basic::ConsumeOk { consumer_tag })
            .await;
        self.send((channel, "probe", 1), offset, number).await;
    }

    async fn send(&mut self, (channel, consumer, tag): (u16, &str, u64), offset: i64, number: i64) {
        let properties = basic::Properties {
            headers: Some(table! { "x-stream-offset" => offset }.into()),
            ..basic::Properties::EMPTY
        };
        let body = number.to_string();
        self.peer
            .send_deliver(channel, consumer, tag, &properties, body.as_bytes())
            .await;
    }

    /// The replaced streams and the losses that the client has reported so far.
    fn reports(&mut self) -> Vec<String> {
        let events = std::iter::from_fn(|| self.events.try_recv().ok());
        let reports = events.filter_map(|event| match event {
            ClientEvent::StreamReplaced { .. } => Some("replaced".to_owned()),
            ClientEvent::MessagesLost { count, .. } => Some(format!("lost {count:?}")),
            _ => None,
        });
        reports.collect()
    }
}

fn from(offset: StreamOffset) -> Consume {
    Consume::new("log").stream_offset(offset)
}

/// Reads an interval. Unlike a time, it does not depend on the client's clock.
fn seconds(offset: Value<'_>) -> u64 {
    let interval = offset.as_str().expect("an interval");
    interval.strip_suffix('s').unwrap().parse().unwrap()
}

/// A shovel leaves the offsets of its source on the messages.
#[tokio::test(start_paused = true)]
async fn a_probe_without_an_answer_does_not_make_a_stream() {
    let (mut server, _client, mut subscription) = Server::start(Consume::new("q")).await;
    for number in 0..20 {
        server.deliver(number % 9, number).await;
    }
    assert_eq!(ack(&mut subscription, 19).await, Vec::from_iter(0..19));
    assert_eq!(next(&mut subscription).await.requeue(), Settled::Sent);
    assert_eq!(server.reports(), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_declared_type_outranks_the_header() {
    for kind in [QueueType::Classic, QueueType::Quorum] {
        let (mut server, client) = Server::connect(rabbitmq()).await;
        let queue = QueueDeclare::new("q").durable().queue_type(kind);
        let consume = async {
            client.declare(Topology::new().queue(queue)).await.unwrap();
            client.consume(Consume::new("q").tag(TAG)).await.unwrap()
        };
        let (mut subscription, _) = tokio::join!(consume, server.accept());
        server.deliver(7, 0).await;
        assert_eq!(next(&mut subscription).await.requeue(), Settled::Sent);
        server.reconnect().await;
        assert_eq!(server.accept().await, None, "it resumes at an offset");
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_whose_type_stayed_unknown_resumes_with_what_was_not_acked() {
    let (mut server, _client, mut subscription) = Server::start(Consume::new("log")).await;
    for offset in 5..8 {
        server.deliver(offset, offset).await;
    }
    assert_eq!(ack(&mut subscription, 1).await, [5]);
    assert_eq!(next(&mut subscription).await.requeue(), Settled::Sent);
    assert_eq!(ack(&mut subscription, 1).await, [7]);
    server.reconnect().await;
    assert_eq!(server.accept().await.unwrap().as_i64(), Some(6));
    for offset in 6..9 {
        server.deliver(offset, offset).await;
    }
    assert_eq!(ack(&mut subscription, 2).await, [6, 8]);
}

#[tokio::test(start_paused = true)]
async fn what_cannot_be_probed_is_read_from_its_start_after_a_cancel() {
    let unknown = Greeting {
        server_properties: table! { "product" => "another broker" },
        ..Greeting::default()
    };
    let (mut server, _client, mut subscription) =
        Server::start_as(unknown, Consume::new("log")).await;
    server.deliver(50, 50).await;
    ack(&mut subscription, 1).await;
    server.cancel().await;
    assert_eq!(server.accept().await, Some("first".into()));
    server.deliver(0, 1000).await;
    assert_eq!(ack(&mut subscription, 1).await, [1000]);
}

/// RabbitMQ cancels the consumers of a stream when any replica is deleted, and a replica that lags is silent.
#[tokio::test(start_paused = true)]
async fn neither_a_cancel_nor_a_silence_replaces_a_stream() {
    for is_cancelled in [false, true] {
        let (mut server, client, mut subscription) = Server::start(from(StreamOffset::First)).await;
        for offset in 0..3 {
            server.deliver(offset, offset).await;
        }
        ack(&mut subscription, 3).await;
        if is_cancelled {
            server.cancel().await;
        } else {
            server.reconnect().await;
        }
        assert_eq!(server.accept().await.unwrap().as_i64(), Some(2));
        server.show_oldest(0, 0).await;
        assert!(server.asked().await.is_none());
        assert_eq!(server.reports(), [""; 0]);
        assert!(!client.health().is_ready());
        server.deliver(2, 2).await;
        server.deliver(3, 3).await;
        assert_eq!(ack(&mut subscription, 1).await, [3]);
        assert!(client.health().is_ready());
    }
}

/// The new stream is too short to deliver anything at the old offset.
#[tokio::test(start_paused = true)]
async fn another_message_at_offset_0_shows_a_new_stream() {
    for (oldest, has_delivered) in [(0, true), (40, true), (0, false)] {
        let (mut server, _client, mut subscription) =
            Server::start(from(StreamOffset::Offset(50))).await;
        server.show_oldest(oldest, oldest).await;
        assert!(server.asked().await.is_none());
        if has_delivered {
            server.deliver(50, 50).await;
            ack(&mut subscription, 1).await;
        }
        server.reconnect().await;
        assert_eq!(server.accept().await.unwrap().as_i64(), Some(50));
        server.show_oldest(0, 1000).await;
        assert_eq!(server.accept().await, Some("first".into()));
        assert_eq!(server.reports(), ["replaced"]);
    }
}

#[tokio::test(start_paused = true)]
async fn no_way_to_start_skips_messages_before_or_after_the_first_delivery() {
    enum Resumes {
        At(Value<'static>),
        /// At the time when the subscription began, less so many seconds.
        Before(u64),
    }
    use Resumes::{At, Before};
    let interval = |text| Consume::new("log").argument("x-stream-offset", text);
    let time = SystemTime::UNIX_EPOCH + Duration::from_secs(1000);
    for (consume, expected) in [
        (Consume::new("log"), Before(0)),
        (from(StreamOffset::Next), Before(0)),
        (from(StreamOffset::First), At("first".into())),
        (from(StreamOffset::Offset(7)), At(7i64.into())),
        (
            from(StreamOffset::Timestamp(time)),
            At(Value::Timestamp(1000)),
        ),
        (from(StreamOffset::Last), At("first".into())),
        (interval("90s"), Before(90)),
        (interval("2D"), Before(2 * 86_400)),
        (interval("1M"), Before(30 * 86_400)),
    ] {
        let (mut server, _client, mut subscription) = Server::start(consume).await;
        sleep(Duration::from_secs(3600)).await;
        server.reconnect().await;
        match (server.accept().await.unwrap(), expected) {
            (offset, At(expected)) => assert_eq!(offset, expected),
            (offset, Before(age)) => assert!((1..=5).contains(&(seconds(offset) - 3600 - age))),
        }
        server.deliver(7, 7).await;
        assert_eq!(ack(&mut subscription, 1).await, [7]);
        server.reconnect().await;
        assert_eq!(server.accept().await.unwrap().as_i64(), Some(7));
    }
}

#[tokio::test(start_paused = true)]
async fn an_interval_that_was_slow_to_arrive_is_asked_for_again() {
    let began = Instant::now();
    let (mut server, _client, mut subscription) = Server::start(Consume::new("log")).await;
    server.reconnect().await;
    let Asked { channel, consume } = server.asked().await.unwrap();
    sleep(Duration::from_secs(4)).await;
    server.peer.answer(channel, &consume.into()).await;
    let interval = Duration::from_secs(seconds(server.accept().await.unwrap()));
    assert!(interval > began.elapsed());
    server.deliver(0, 0).await;
    assert_eq!(ack(&mut subscription, 1).await, [0]);
}

#[tokio::test(start_paused = true)]
async fn what_retention_removes_before_the_first_delivery_is_reported() {
    use StreamOffset::{First, Next, Offset};
    for (start, is_interrupted, oldest, reports) in [
        (Offset(30), false, 50, &["lost Some(20)"][..]),
        (Next, true, 50, &["lost None"]),
        (First, true, 50, &["lost None"]),
        (First, false, 50, &[]),
        (Next, true, 40, &[]),
        // A filter skips offsets too.
        (Offset(30), false, 10, &[]),
    ] {
        let (mut server, _client, mut subscription) = Server::start(from(start)).await;
        if is_interrupted {
            server.reconnect().await;
            server.accept().await;
        }
        server.deliver(50, 50).await;
        server.show_oldest(oldest, oldest).await;
        assert_eq!(ack(&mut subscription, 1).await, [50]);
        assert_eq!(server.reports(), reports, "{start:?}");
    }
}
