//! Ackers, deliveries built by hand, and changes of the prefetch.

use std::sync::Arc;
use std::time::Duration;

use amqp_client::QueueType::{self, Classic, Quorum, Stream};
use amqp_client::client::{
    ClientOptions, Delivery, Interruption, Item, Settled, Subscription, Verdict,
};
use amqp_client::codec::{LongStr, Value};
use amqp_client::error::UsageError;
use amqp_client::{
    Client, ConnectOptions, Connection, Consume, Message, Publication, QueueDeclare, Topology,
};
use amqp_test_support::wait;
use amqp_tests::proxy::Ending;
use amqp_tests::{Broker, Proxy, Version};
use futures_util::SinkExt;
use futures_util::future::join_all;

use crate::support::*;

fn built(message: Message) -> Delivery {
    Delivery::builder(message).build().unwrap()
}

#[test]
fn a_built_delivery_has_its_parts_and_records_its_first_settlement() {
    let order = message("tea").message_id("17").header("shop", "north");
    let builder = Delivery::builder(order.clone());
    let builder = builder.exchange("orders").routing_key("order.created");
    type Settle = fn(&Delivery) -> Settled;
    let ways: [(Settle, Verdict); 5] = [
        (Delivery::ack, Verdict::Ack),
        (Delivery::ack_duplicate, Verdict::Ack),
        (Delivery::requeue, Verdict::Requeue),
        (Delivery::requeue_as_failed, Verdict::RequeueAsFailed),
        (Delivery::reject, Verdict::Reject),
    ];
    for (settle, verdict) in ways {
        let delivery = builder.clone().redelivered().attempt(3).build().unwrap();
        assert_eq!(delivery.exchange(), "orders");
        assert_eq!(delivery.routing_key(), "order.created");
        assert_eq!((delivery.redelivered(), delivery.attempt()), (true, 3));
        assert_eq!(Message::from(&delivery), order);
        let acker = delivery.acker();
        assert_eq!(acker.verdict(), None);
        assert_eq!(settle(&delivery), Settled::Sent);
        assert_eq!(delivery.reject(), Settled::NotOutstanding);
        drop(delivery);
        assert_eq!(acker.verdict(), Some(verdict));
    }
    let plain = Arc::new(built(order.clone()));
    assert_eq!((plain.redelivered(), plain.attempt()), (false, 1));
    assert_eq!(Message::from(&plain), order);

    let long = "x".repeat(256);
    let error = builder.routing_key(&long).build().unwrap_err();
    assert!(matches!(error, UsageError::StringTooLong { .. }));
    let error = Delivery::builder(order.kind(long)).build().unwrap_err();
    assert!(matches!(error, UsageError::InvalidProperty(_)));
}

#[test]
fn a_header_is_text_if_it_is_utf_8() {
    let cases: [(Value<'_>, Option<&str>); 5] = [
        ("Köln".into(), Some("Köln")),
        ("".into(), Some("")),
        (Value::Bytes(LongStr::from(b"raw")), Some("raw")),
        (LongStr::from(b"\xff").into(), None),
        (7.into(), None),
    ];
    for (value, text) in cases {
        let delivery = built(message("").header("a", "b").header("it", value));
        assert_eq!(delivery.header_str("it"), text);
        assert_eq!(delivery.header_str("other"), None);
    }
}

#[test]
fn json_may_have_a_byte_order_mark() {
    for text in ["[7]", "\u{feff}[7]", "\u{feff}\r\n[7]\r\n"] {
        assert_eq!(built(Message::new(text)).json::<Vec<u32>>().unwrap(), [7]);
    }
}

#[test]
fn json_decodes_what_serde_json_does() {
    #[derive(Debug, PartialEq, serde::Deserialize)]
    struct Order<'a> {
        item: &'a str,
        id: u128,
        change: i128,
        #[serde(borrow)]
        bytes: &'a [u8],
        sizes: std::collections::BTreeMap<u8, (f32, char, ())>,
        state: Result<Option<bool>, String>,
        rest: serde_json::Value,
    }
    let body = r#"{"item":"tea","id":18446744073709551616,"change":-18446744073709551616,
        "bytes":"ab","sizes":{"1":[0.5,"x",null]},"state":{"Ok":true},"ignored":[{}],
        "rest":[null,-1,1.5,"\n",{"a":false}]}"#;
    let expected: Order<'_> = serde_json::from_str(body).unwrap();
    assert_eq!(
        built(Message::new(body)).json::<Order<'_>>().unwrap(),
        expected
    );

    let trailing = built(Message::new("1 2")).json::<u8>().unwrap_err();
    assert!(trailing.is_syntax(), "{trailing}");
}

#[test]
fn the_error_of_json_has_nothing_of_the_body() {
    #[derive(Debug, serde::Deserialize)]
    #[serde(deny_unknown_fields)]
    #[expect(dead_code, reason = "only its errors count")]
    struct Payment {
        card: u8,
        method: Option<Method>,
        never: Option<Never>,
        pair: Option<(u8, u8)>,
        uri: Option<Checked>,
        nested: Option<Vec<Nested>>,
        either: Option<Either>,
    }
    #[derive(Debug, serde::Deserialize)]
    #[expect(dead_code, reason = "only its errors count")]
    enum Nested {
        Newtype(Checked),
        Tuple(u8, Checked),
        Struct {
            keys: std::collections::BTreeMap<Checked, u8>,
        },
    }
    #[derive(Debug, serde::Deserialize)]
    #[serde(untagged)]
    enum Either {
        Nothing,
    }
    #[derive(Debug, serde::Deserialize)]
    enum Method {
        Cash,
    }
    #[derive(Debug, serde::Deserialize)]
    enum Never {}
    #[derive(Debug, PartialEq, Eq, PartialOrd, Ord, serde::Deserialize)]
    #[serde(try_from = "String")]
    struct Checked;
    impl TryFrom<String> for Checked {
        type Error = String;

        fn try_from(text: String) -> Result<Self, String> {
            Err(text)
        }
    }

    for (body, expected) in [
        (r#"{"card":"4111"}"#, "invalid type: string, expected u8"),
        (
            r#"{"card":"a, expected 4111"}"#,
            "invalid type: string, expected u8",
        ),
        (r#"{"card":4111}"#, "invalid value: integer, expected u8"),
        (
            r#"{"card":0.4111}"#,
            "invalid type: floating point, expected u8",
        ),
        (
            r#""{\"card\":4111}""#,
            "invalid type: string, expected struct Payment",
        ),
        (r#"{"4111":1}"#, "unknown field"),
        (r#"{"method":"4111"}"#, "unknown variant, expected `Cash`"),
        (
            r#"{"never":"a, expected 4111"}"#,
            "the JSON does not fit the type",
        ),
        (
            r#"{"pair":[1]}"#,
            "invalid length, expected a tuple of size 2",
        ),
        (
            r#"{"uri":"a, expected 4111"}"#,
            "the JSON does not fit the type",
        ),
        (
            r#"{"uri":"invalid length, expected 16 digits, got 4111"}"#,
            "the JSON does not fit the type",
        ),
        (
            r#"{"uri":"invalid length 4, expected 4111"}"#,
            "the JSON does not fit the type",
        ),
        (
            r#"{"uri":"missing field `4111`"}"#,
            "the JSON does not fit the type",
        ),
        (
            r#"{"nested":[{"Newtype":"missing field `4111`"}]}"#,
            "the JSON does not fit the type",
        ),
        (
            r#"{"nested":[{"Tuple":[1,"missing field `4111`"]}]}"#,
            "the JSON does not fit the type",
        ),
        (
            r#"{"nested":[{"Struct":{"keys":{"missing field `4111`":1}}}]}"#,
            "the JSON does not fit the type",
        ),
        (r#"{"either":4111}"#, "data did not match any variant"),
        (
            r#"{"uri":"data did not match any variant of untagged enum 4111"}"#,
            "data did not match any variant",
        ),
        ("{}", "missing field `card`"),
        (r#"{"card":1,"card":4111}"#, "duplicate field `card`"),
    ] {
        let error = built(Message::new(body)).json::<Payment>().unwrap_err();
        let text = format!("{error} {error:?}");
        assert!(
            text.starts_with(expected) && !text.contains("4111"),
            "{text}"
        );

        let original = serde_json::from_str::<Payment>(body).unwrap_err();
        let facts = |error: &serde_json::Error| (error.classify(), error.line(), error.column());
        assert_eq!(facts(&error), facts(&original), "{body}");
    }
}

#[tokio::test]
async fn handles_have_debug_and_show_no_header_body_or_password() {
    let (broker, client) = stage().await;
    let publisher = client.publisher().header("token", "secret");
    let connection = Connection::open(broker.url()).await.unwrap();
    let channel = connection.open_channel().await.unwrap();
    let consumer = channel.consume(Consume::new("work")).await.unwrap();
    let publish = channel.publish("", "work", message("secret"));
    let others = (connection.events(), channel.returns(), channel.no_wait());
    let options = ClientOptions::new(ConnectOptions::new().credentials("app", "secret"));
    let secret = || message("secret").header("token", "secret");
    let mut batch = publisher.batch();
    batch.add("", "work", secret());
    let failure = publisher
        .publish("", "nowhere", secret())
        .await
        .unwrap_err();
    assert!(broker.queue("jobs").declare());
    let mut jobs = client.consume_tx(Consume::new("jobs")).await.unwrap();
    let mut sink = publisher.sink(1);
    let job = Publication::new("", "jobs", secret()).unwrap();
    sink.feed(job).await.unwrap();
    // The sink has its copy of the message only until the publish ends.
    let sink_text = format!("{sink:?}");
    let job = soon("the job", jobs.next()).await.unwrap();
    let text = [
        format!("{publisher:?} {sink_text} {batch:?} {options:?}"),
        format!("{consumer:?} {publish:?} {others:?}"),
        format!("{failure} {failure:#} {failure:?}"),
        format!("{jobs:?} {job:?} {:?}", built(secret())),
    ]
    .join("\n");
    assert!(text.contains("work") && !text.contains("secret"), "{text}");
    // `Debug` shows a slice of bytes as numbers.
    let numbers = format!("{:?}", b"secret");
    assert!(!text.contains(numbers.trim_matches(['[', ']'])), "{text}");
}

#[tokio::test]
async fn an_acker_holds_its_delivery_until_it_settles() {
    let (broker, _) = stage().await;
    let (client, work) = (patient(&broker).await, broker.queue("work"));
    work.put("tea");
    let subscription = client.consume(Consume::new("work").requeue_dropped());
    let mut subscription = subscription.await.unwrap();
    let late = next(&mut subscription).await.acker();
    reconnected(&client, || cut(&broker)).await;
    assert_eq!((late.ack(), late.verdict()), (Settled::ComesAgain, None));

    // Only the last handle requeues.
    let delivery = next(&mut subscription).await;
    let acker = delivery.acker();
    drop((delivery, acker.clone()));
    assert_eq!(client.metrics().unacked, 1);
    drop(acker);

    let (body, acker) = next(&mut subscription).await.into_parts();
    assert_eq!(body, "tea");
    let mut closing = std::pin::pin!(client.close());
    let early = tokio::time::timeout(Duration::from_millis(50), &mut closing);
    assert!(early.await.is_err());
    assert_eq!(acker.ack(), Settled::Sent);
    assert_eq!(acker.reject(), Settled::NotOutstanding);
    soon("the close", closing).await.unwrap();
    assert_eq!((work.ready(), work.unacked()), (0, 0));
    let metrics = client.metrics();
    assert_eq!((metrics.delivered, metrics.unacked), (3, 0));
}

#[tokio::test]
async fn changes_of_the_prefetch_keep_an_auto_delete_queue_and_do_not_pile_up() {
    let (broker, client) = stage().await;
    let connection = Connection::open(broker.url()).await.unwrap();
    let operator = connection.open_channel().await.unwrap();
    let declare = QueueDeclare::new("brief").durable().auto_delete();
    operator.queue_declare(declare).await.unwrap();
    let queue = broker.queue("brief");
    for _ in 0..20 {
        queue.put("tea");
    }
    let subscription = client.consume(Consume::new("brief").prefetch(2)).await;
    let mut subscription = subscription.unwrap();
    subscription.set_prefetch(3).unwrap();
    let state = || (queue.unacked(), queue.consumers());
    until("the second consumer alone", || state() == (2 + 3, 1)).await;
    subscription.set_prefetch(10).unwrap();
    subscription.set_prefetch(4).unwrap();
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert_eq!(state(), (2 + 3, 1));
    assert!(client.health().is_ready());

    let mut held: Vec<Delivery> = Vec::new();
    for _ in 0..3 {
        held.push(next(&mut subscription).await);
    }
    until("the third consumer alone", || state() == (2 + 3 + 4, 1)).await;
    for delivery in held {
        assert_eq!(delivery.ack(), Settled::Sent);
    }

    // The connection ends while one consumer is cancelled and the next one waits.
    until("the acks", || state() == (2 + 4, 1)).await;
    let _keeps_the_queue = operator.consume(Consume::new("brief").prefetch(1)).await;
    reconnected(&client, || broker.clients()[0].cut()).await;
    let item = soon("an item", subscription.next_item()).await.unwrap();
    assert!(matches!(
        item,
        Item::Interrupted(Interruption::Connection(_))
    ));
    until("the fourth consumer", || state() == (4 + 1, 2)).await;
}

#[tokio::test]
async fn an_exclusive_consumer_changes_its_prefetch_only_if_its_queue_stays() {
    let (broker, client) = stage().await;
    let queue = broker.queue("work");
    for _ in 0..5 {
        queue.put("tea");
    }
    let consume = Consume::new("work").exclusive().prefetch(1);
    let subscription = client.consume(consume).await.unwrap();
    let error = subscription.set_prefetch(2).unwrap_err();
    assert!(format!("{error:#}").contains("topology"), "{error:#}");
    let work = QueueDeclare::new("work").durable().queue_type(Classic);
    let topology = Topology::new().queue(work);
    // The broker checks no property of a passive declaration.
    client.declare(topology.clone().passive()).await.unwrap();
    subscription.set_prefetch(2).unwrap_err();
    client.declare(topology).await.unwrap();
    subscription.set_prefetch(2).unwrap();
    until("the second consumer", || queue.unacked() == 1 + 2).await;
    soon("the close", client.close()).await.unwrap();
    assert_eq!((queue.ready(), queue.unacked()), (5, 0));
}

/// A queue on a live node, and a client behind a proxy.
struct Live {
    node: Broker,
    kind: QueueType,
    name: String,
    declare: QueueDeclare,
    operator: amqp_client::Channel,
    proxy: Proxy,
    client: Client,
    _connection: Connection,
}

impl Live {
    async fn new(kind: QueueType, name: String) -> Self {
        let node = Broker::shared(Version::V4_3).await;
        let connection = Connection::open(node.uri()).await.unwrap();
        let operator = connection.open_channel().await.unwrap();
        let declare = QueueDeclare::new(&name).durable().queue_type(kind);
        operator.queue_declare(declare.clone()).await.unwrap();
        let proxy = Proxy::start(node.address()).await;
        Live {
            client: connect(options(proxy.address())).await,
            node,
            kind,
            name,
            declare,
            operator,
            proxy,
            _connection: connection,
        }
    }

    async fn fill(&self, count: u8) {
        let mut batch = self.client.publisher().batch();
        for number in 0..count {
            batch.add("", &self.name, Message::new(vec![number]));
        }
        assert!(batch.finish().await.iter().all(Result::is_ok));
    }

    /// An Erlang list with `field` of each consumer of the queue.
    fn consumers(&self, field: &str) -> String {
        format!(
            "[{field} || Row <- ets:tab2list(consumer_created), \
             {{{{_, _, _, <<\"{}\">>}}, Channel, _}} <- [element(1, Row)], is_process_alive(Channel)]",
            self.name
        )
    }

    /// Waits until the broker has one consumer, with this prefetch.
    async fn until_prefetch(&self, prefetch: u16) {
        let all = self.consumers(&format!("element(4, Row) == {prefetch}"));
        let what = format!("the prefetch {prefetch} on {}", self.name);
        soon(&what, async {
            while self.node.eval(&all).await != "[true]" {
                tokio::time::sleep(Duration::from_millis(30)).await;
            }
        })
        .await;
    }

    /// Does nothing for a stream, which keeps its messages.
    async fn until_ready(&self, count: u32) {
        let info = || self.operator.queue_declare(self.declare.clone().passive());
        wait::until("the ready messages", async || {
            self.kind == Stream || info().await.unwrap().message_count == count
        })
        .await;
    }
}

/// Acks these messages, which must come in order, for the first time and without an interruption.
async fn expect(subscription: &mut Subscription, numbers: std::ops::Range<u8>) {
    for number in numbers {
        match soon("a delivery", subscription.next_item()).await {
            Some(Item::Delivery(it)) => {
                let seen = (it.body(), it.redelivered(), it.ack());
                assert_eq!(seen, (&[number][..], false, Settled::Sent));
            }
            other => panic!("{other:?} in place of {number}"),
        }
    }
}

#[tokio::test]
async fn a_new_prefetch_takes_effect_and_repeats_nothing_on_v4_3() {
    let cases = [Classic, Quorum, Stream].map(|kind| [(kind, "declared"), (kind, "foreign")]);
    let run = async |(kind, origin): (QueueType, &str)| {
        let live = Live::new(kind, format!("prefetch-{kind:?}-{origin}")).await;
        let client = &live.client;
        if origin == "declared" {
            let topology = Topology::new().queue(live.declare.clone());
            client.declare(topology).await.unwrap();
        }
        let mut subscription = client.consume(Consume::new(&live.name)).await.unwrap();
        subscription.set_prefetch(2).unwrap();
        if kind != Stream {
            live.until_prefetch(2).await;
        }
        reconnected(client, || live.proxy.cut_all(Ending::Reset)).await;
        live.until_prefetch(2).await;

        live.fill(30).await;
        let held = next(&mut subscription).await.acker();
        subscription.set_prefetch(5).unwrap();
        live.until_prefetch(5).await;
        live.until_ready(30 - 2 - 5).await;
        expect(&mut subscription, 1..10).await;
        live.until_ready(20 - 5).await;
        // The held delivery takes one of the two places.
        subscription.set_prefetch(2).unwrap();
        live.until_prefetch(2).await;
        expect(&mut subscription, 10..20).await;
        live.until_ready(10 - 2).await;
        subscription.set_prefetch(0).unwrap();
        let lifted = match (kind, origin) {
            (Stream, _) => u16::MAX,
            (_, "declared") => 0,
            // The queue may be auto-delete, so the limit grows on demand.
            _ => 100,
        };
        live.until_prefetch(lifted).await;
        expect(&mut subscription, 20..30).await;

        // Changes while deliveries and acks are on their way.
        subscription.set_prefetch(3).unwrap();
        live.until_prefetch(3).await;
        live.fill(100).await;
        let mut numbers: Vec<u8> = Vec::new();
        for count in 0..100 {
            subscription.set_prefetch(2 + count % 7).unwrap();
            let delivery = next(&mut subscription).await;
            numbers.push(delivery.body()[0]);
            assert_eq!(delivery.ack(), Settled::Sent);
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        if kind == Quorum || (kind, origin) == (Classic, "foreign") {
            numbers.sort();
        }
        assert_eq!(numbers, Vec::from_iter(0..100), "{}", live.name);
        if kind == Stream {
            assert_eq!(held.reject(), Settled::Unsupported);
        }
        assert_eq!(held.ack(), Settled::Sent);
        soon("the close", client.close()).await.unwrap();
        if kind != Stream {
            let rest = amqp_tests::drain(live.node.address(), "/", &live.name).await;
            assert_eq!(rest.len(), 0);
        }
    };
    join_all(cases.into_iter().flatten().map(run)).await;
}

#[tokio::test]
async fn a_stream_repeats_a_held_message_if_the_channel_of_a_replaced_consumer_fails_on_v4_3() {
    let live = Live::new(Stream, "prefetch-failure".into()).await;
    let consume = Consume::new(&live.name).prefetch(1);
    let mut subscription = live.client.consume(consume).await.unwrap();
    live.fill(3).await;
    let held = next(&mut subscription).await;
    let channel = format!("pid_to_list(hd({}))", live.consumers("Channel"));
    let channel = live.node.eval(&channel).await;
    subscription.set_prefetch(2).unwrap();
    expect(&mut subscription, 1..3).await;

    let wrong_ack =
        format!("rabbit_channel_common:do(list_to_pid({channel}), {{'basic.ack', 999, false}})");
    live.node.eval(&wrong_ack).await;
    let item = soon("an item", subscription.next_item()).await.unwrap();
    assert!(matches!(item, Item::Interrupted(Interruption::Channel(_))));
    assert_eq!(held.ack(), Settled::ComesAgain);
    expect(&mut subscription, 0..1).await;
}

/// The client waits for its second connection before it gets ready, but its subscriptions have resumed by then.
#[tokio::test]
async fn close_waits_for_a_delivery_that_came_before_the_client_was_ready() {
    let (broker, _) = stage().await;
    let opened = std::sync::atomic::AtomicU32::new(0);
    let options = options(broker.address())
        .separate_connections()
        .open_with(move |options| {
            let number = opened.fetch_add(1, std::sync::atomic::Ordering::SeqCst);
            async move {
                match number {
                    0..3 => amqp_client::Connection::open(options).await,
                    _ => std::future::pending().await,
                }
            }
        });
    let client = connect(options).await;
    let mut subscription = consume(&client, "work").await;
    cut(&broker);
    until("the cut", || !client.state().borrow().is_ready()).await;
    broker.queue("work").put("tea");
    let acker = next(&mut subscription).await.acker();
    let late = tokio::spawn(async move {
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        acker.ack()
    });
    soon("the end", client.close()).await.unwrap();
    let work = broker.queue("work");
    assert_eq!((work.ready(), work.unacked()), (0, 0));
    late.await.unwrap();
}

#[test]
fn json_names_the_content_encoding_of_a_body_that_is_no_text() {
    const GZIP: &[u8] = b"\x1f\x8b\x08\0\0\0";
    let read = |body: &'static [u8], label| {
        built(Message::new(body).content_encoding(label)).json::<Vec<String>>()
    };
    for (body, label, named) in [
        (GZIP, "gzip", "gzip"),
        (b"[\0]\0", "UTF-16LE", "UTF-16LE"),
        (b"x\x9c\xab\xae", "deflate", "deflate"),
        (b"[\"caf\xe9\"]", "ISO-8859-1", "ISO-8859-1"),
        (b"\xff", "a\x1b\n", "a\\u{1b}\\n"),
    ] {
        let error = read(body, label).unwrap_err().to_string();
        assert!(error.contains(&format!("encoding \"{named}\"")), "{error}");
    }

    // A wrong label changes nothing for a body in UTF-8, and neither does the label UTF-8.
    assert!(read(b"[]", "gzip").is_ok());
    assert!(read(b"[", "gzip").unwrap_err().is_eof());
    assert!(read(GZIP, "").unwrap_err().is_syntax());
    assert!(read(b"\xff", "UTF-8").unwrap_err().is_syntax());
    assert!(read(b"\xff", "identity").unwrap_err().is_syntax());
    // This body is cut off within a character.
    assert!(read(b"[\"caf\xc3", "binary").unwrap_err().is_eof());
}
