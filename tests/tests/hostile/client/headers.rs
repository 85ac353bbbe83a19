//! No header of a message makes a `Client` panic. Clippy does not watch the indices, casts and
//! arithmetic of `client`, which reads them.
//!
//! A server hands the same few messages to every kind of reader, on two connections in turn. The
//! program also publishes them again.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::future::{pending, ready};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use amqp_client::client::{Client, ClientOptions, Delivery, Verdict};
use amqp_client::codec::basic::Properties;
use amqp_client::codec::{Decimal, Method, RawTable, ShortStr, Table, Value, basic, short, table};
use amqp_client::{
    Binding, BrokerKind, ConnectOptions, Connection, Consume, ExchangeDeclare, ExchangeKind,
    Message, QueueDeclare, QueueOverflow, QueueType, StreamOffset, Topology,
};
use amqp_tests::peer::{Greeting, Peer};
use amqp_tests::server::{FOREVER, Received, Server};
use libtest_mimic::Failed;
use opentelemetry::trace::TracerProvider as _;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::SdkTracerProvider;
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::{Config, TestRunner};
use tokio::time::{sleep, timeout};
use tracing::level_filters::LevelFilter;
use tracing_subscriber::layer::SubscriberExt as _;

use super::panics;
use crate::stage::PIPE;

/// The headers that the client reads as numbers.
const NUMBERS: [&str; 6] = [
    "x-stream-offset",
    "x-delivery-count",
    "x-acquired-count",
    "x-retries",
    "x-first-offset",
    "x-delay",
];

/// The other headers that it reads, except `x-death`.
const OTHERS: [&str; 14] = [
    "x-copied-by",
    "x-saved-route",
    "x-error",
    "x-failed-at",
    "x-first-exchange",
    "x-first-routing-key",
    "x-first-cc",
    "x-first-death-queue",
    "x-last-death-queue",
    "x-request-failed",
    "CC",
    "BCC",
    "traceparent",
    "tracestate",
];

/// A worker's queue, and its own queues for failures.
const QUEUES: [&str; 5] = [
    "work",
    "work.retry.0",
    "work.retry",
    "work.retry.101",
    "work.parked",
];

/// Other texts that mean something to one of the readers.
const WORDS: [&str; 6] = [
    "",
    "work.retry.100",
    "work.retry.é",
    "true",
    "9223372036854775808",
    "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
];

/// The names in [`Reached`].
const USERS: [&str; 13] = [
    "subscription",
    "undeclared subscription",
    "stream",
    "relay",
    "get",
    "worker",
    "dead-lettering worker",
    "stream worker",
    "server",
    "replay",
    "publisher",
    "requester",
    "transaction",
];
/// How long each connection lasts, in virtual time. A stream's reader probes within this time.
const LIFETIME: Duration = Duration::from_secs(20);

#[derive(Debug, Clone)]
struct Sent {
    headers: Vec<u8>,
    redelivered: bool,
}

/// The users of the client that have got as far as the headers of a message, in one case.
#[derive(Clone, Default)]
struct Reached(Arc<Mutex<BTreeSet<&'static str>>>);

impl Reached {
    fn note(&self, user: &'static str) {
        self.0.lock().unwrap().insert(user);
    }

    fn has(&self, user: &str) -> bool {
        self.0.lock().unwrap().contains(user)
    }
}

fn integer() -> impl Strategy<Value = Value<'static>> {
    let edges = &[i64::MIN, -1, i64::MAX - 1, (1 << 32) - 1, 1 << 32];
    prop_oneof![Just(i64::MAX), select(edges), 0..22_i64, any::<i64>()].prop_map(Value::I64)
}

fn word() -> impl Strategy<Value = Value<'static>> {
    prop_oneof![select(&QUEUES), select(&WORDS)].prop_map(Value::from)
}

fn value() -> impl Strategy<Value = Value<'static>> {
    let bytes = || vec(any::<u8>(), 0..300);
    let other = prop_oneof![
        Just(Value::Void),
        any::<bool>().prop_map(Value::Bool),
        any::<i8>().prop_map(Value::I8),
        any::<u8>().prop_map(Value::U8),
        any::<i16>().prop_map(Value::I16),
        any::<u16>().prop_map(Value::U16),
        any::<i32>().prop_map(Value::I32),
        any::<u32>().prop_map(Value::U32),
        prop::num::f32::ANY.prop_map(Value::F32),
        prop::num::f64::ANY.prop_map(Value::F64),
        any::<(u8, i32)>().prop_map(|(scale, value)| Value::Decimal(Decimal { scale, value })),
        any::<u64>().prop_map(Value::Timestamp),
        bytes().prop_map(|bytes| Value::LongStr(bytes.into())),
        bytes().prop_map(|bytes| Value::Bytes(bytes.into())),
        "\\PC{990,1010}".prop_map(Value::from),
    ];
    let leaf = prop_oneof![1 => integer(), 2 => word(), 2 => other].boxed();
    prop_oneof![
        8 => leaf.clone(),
        1 => vec(leaf.clone(), 0..3).prop_map(|all| Value::Array(all.into_iter().collect())),
        1 => leaf.prop_map(|inner| Value::Table(table! { "count" => inner })),
    ]
}

/// A value of the expected kind gets further into the client than any other.
fn mostly(
    expected: impl Strategy<Value = Value<'static>> + 'static,
) -> BoxedStrategy<Value<'static>> {
    prop_oneof![4 => expected, 1 => value()].boxed()
}

fn deaths() -> impl Strategy<Value = Value<'static>> {
    let queue = mostly(select(&QUEUES).prop_map(Value::from));
    let fields = (queue, mostly(Just("rejected".into())), mostly(integer()));
    let death = fields.prop_map(|(queue, reason, count)| {
        Value::Table(table! { "queue" => queue, "reason" => reason, "count" => count })
    });
    mostly(vec(mostly(death), 1..4).prop_map(|all| Value::Array(all.into_iter().collect())))
}

fn message() -> impl Strategy<Value = Sent> {
    let numbers = vec(option::weighted(0.8, mostly(integer())), NUMBERS.len());
    let others = vec(option::weighted(0.7, value().boxed()), OTHERS.len());
    let deaths = option::weighted(0.8, deaths());
    let damage = option::weighted(0.1, any::<(Index, u8)>());
    let parts = (numbers, others, deaths, damage, any::<bool>());
    parts.prop_map(|(numbers, others, deaths, damage, redelivered)| {
        let entries = (NUMBERS.into_iter().zip(numbers))
            .chain(OTHERS.into_iter().zip(others))
            .chain([("x-death", deaths)]);
        let table: Table<'_> = entries
            .filter_map(|(name, value)| Some((ShortStr::try_from(name).unwrap(), value?)))
            .collect();
        let mut headers = RawTable::from(table).as_bytes().to_vec();
        if let Some((place, byte)) = damage.filter(|_| !headers.is_empty()) {
            *place.get_mut(&mut headers) = byte;
        }
        Sent {
            headers,
            redelivered,
        }
    })
}

pub(crate) fn run() -> Result<(), Failed> {
    // Without a subscriber, the client would not read the trace context.
    opentelemetry::global::set_text_map_propagator(TraceContextPropagator::new());
    let tracer = SdkTracerProvider::builder().build().tracer("headers");
    let layer = tracing_opentelemetry::layer().with_tracer(tracer);
    let subscriber = tracing_subscriber::registry().with(LevelFilter::DEBUG);
    let _guard = tracing::subscriber::set_default(subscriber.with(layer));

    let rabbitmq = |major, minor| BrokerKind::RabbitMq { major, minor };
    let brokers = vec![
        rabbitmq(3, 10),
        rabbitmq(4, 0),
        rabbitmq(4, 3),
        BrokerKind::LavinMq,
        BrokerKind::Other,
    ];
    let config = Config {
        // A case takes a fifth of a second.
        cases: Config::default().cases.div_ceil(4),
        failure_persistence: None,
        max_shrink_iters: 200,
        ..Config::default()
    };
    let cases = (select(brokers), vec(message(), 2..6));
    let played = RefCell::new(Vec::new());
    TestRunner::new(config).run(&cases, |(broker, messages)| {
        fastrand::seed(1);
        let before = panics::count();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .start_paused(true)
            .build()
            .unwrap();
        let reached = runtime.block_on(play(broker, messages.into()));
        played.borrow_mut().push(reached);
        drop(runtime);
        prop_assert_eq!(panics::count(), before, "a task has panicked");
        Ok(())
    })?;

    // Each call may fail, but a user that always fails early has met no header.
    let played = played.into_inner();
    for user in USERS {
        let count = played.iter().filter(|reached| reached.has(user)).count();
        assert!(
            count >= played.len() / 5,
            "{user} in {count} of {} cases",
            played.len()
        );
    }
    Ok(())
}

async fn play(broker: BrokerKind, messages: Arc<[Sent]>) -> Reached {
    let (served, turn) = (messages.clone(), Arc::new(AtomicUsize::new(0)));
    let options = ClientOptions::new(ConnectOptions::new().broker(broker));
    let options = options.open_with(move |options| {
        let (mut peer, stream) = Peer::in_memory(PIPE);
        peer.set_frame_max(Greeting::default().tune.frame_max);
        let serve = serve(Server::new(peer), served.clone(), turn.clone());
        tokio::spawn(timeout(LIFETIME, serve));
        Connection::open_over(stream, options)
    });
    let client = Client::connect(options).await.unwrap();
    client.declare(topology()).await.unwrap();
    let delivered = Cell::new(0);
    let reached = Reached::default();
    let users = async {
        tokio::join!(
            read(&client, &delivered, &reached),
            forward(&client, &messages, &reached)
        )
    };
    let _ = timeout(LIFETIME * 3 / 2, users).await;
    assert!(delivered.get() >= 2, "too little has arrived");
    let _ = client.close().await;
    reached
}

fn topology() -> Topology {
    let queue = |name: &str| QueueDeclare::new(name).durable();
    let limited = queue("limited").max_length(100);
    let delayed = ExchangeKind::Other(short!("x-delayed-message"));
    Topology::new()
        .queue(queue("work").queue_type(QueueType::Quorum))
        .queue(queue("log").queue_type(QueueType::Stream))
        // For a transaction, the client works out whether a message can reach such a queue.
        .queue(limited.overflow(QueueOverflow::RejectPublish))
        .exchange(ExchangeDeclare::new("delayed", delayed))
        .exchange(ExchangeDeclare::new("topic", ExchangeKind::Topic))
        .exchange(ExchangeDeclare::new("headers", ExchangeKind::Headers))
        .binding(Binding::queue("limited").to("topic").key("work.*"))
        .binding(Binding::queue("limited").to("headers"))
}

/// Runs every kind of reader. Their calls may fail.
async fn read(client: &Client, delivered: &Cell<usize>, reached: &Reached) {
    let subscribe = async |user, consume: Consume| {
        let mut subscription = client.consume(consume).await.ok()?;
        // One delivery outlives its connection.
        let mut held = None;
        while let Some(delivery) = subscription.next().await {
            reached.note(user);
            delivered.set(delivered.get() + 1);
            match delivered.get() % 4 {
                0 => _ = delivery.requeue(),
                1 => _ = held.replace(delivery),
                _ => _ = delivery.ack(),
            }
        }
        Some(())
    };
    let relay = async {
        let mut subscription = client.consume_tx(Consume::new("work")).await.ok()?;
        drop(subscription.next().await?);
        while let Some(delivery) = subscription.next().await {
            reached.note("relay");
            let _ = delivery.commit(Verdict::Requeue).await;
        }
        Some(())
    };
    let never_read = async {
        let _subscription = client.consume(Consume::new("work")).await;
        pending::<()>().await;
    };
    let get = async {
        let delivery = client.get("work").await.ok()??;
        reached.note("get");
        Some(delivery.requeue())
    };
    let fail = |user| {
        let reached = reached.clone();
        move |delivery: Arc<Delivery>| {
            reached.note(user);
            ready(Err(format!("{:?}", Message::from(&delivery))))
        }
    };
    let answer = {
        let reached = reached.clone();
        move |request: Arc<Delivery>| {
            reached.note("server");
            ready(Ok::<_, &str>(Message::from(&request)))
        }
    };
    let replay = async {
        if let Ok(1..) = client.replay_parked("work").await {
            reached.note("replay");
        }
    };
    let dead_lettering = client.worker("work").dead_letter_failures();
    let _ = tokio::join!(
        subscribe("subscription", Consume::new("work")),
        subscribe("undeclared subscription", Consume::new("undeclared")),
        subscribe(
            "stream",
            Consume::new("log").stream_offset(StreamOffset::Offset(1))
        ),
        never_read,
        relay,
        get,
        client.worker("work").run(fail("worker"), pending()),
        dead_lettering.run(fail("dead-lettering worker"), pending()),
        client.worker("log").run(fail("stream worker"), pending()),
        client.server("requests").run(answer, pending()),
        replay,
        client.replay_parked("missing"),
    );
}

/// Publishes the messages in each way that reads their headers.
async fn forward(client: &Client, messages: &[Sent], reached: &Reached) {
    let (publisher, requester) = (client.publisher(), client.requester());
    for sent in messages {
        let message = || Message::with_properties("", &properties(sent));
        if publisher.publish("delayed", "", message()).await.is_ok() {
            reached.note("publisher");
        }
        if requester.request("requests", message()).await.is_ok() {
            reached.note("requester");
        }
        let mut transaction = client.transaction();
        for exchange in ["topic", "headers"] {
            let _ = transaction.publish(exchange, "", message()).await;
        }
        if transaction.commit().await.is_ok() {
            reached.note("transaction");
        }
    }
}

fn properties(sent: &Sent) -> Properties<'_> {
    Properties {
        headers: Some(RawTable::from_bytes(&sent.headers)),
        reply_to: Some(short!("replies")),
        ..Properties::default()
    }
}

/// Gives each consumer two messages in turn, so that a stream goes on at another offset. A request
/// gets one as its reply, and the gets of a channel have them all.
async fn serve(mut server: Server, messages: Arc<[Sent]>, turn: Arc<AtomicUsize>) {
    let next = || &messages[turn.fetch_add(1, Relaxed) % messages.len()];
    loop {
        let (on, method) = match server.receive(FOREVER).await {
            Received::Protocol => {
                server.peer().send(0, Greeting::default().start()).await;
                continue;
            }
            Received::Method(on, method) => (on, method),
            Received::Silence | Received::End => return,
        };
        // A client that gets no further with these messages must not keep the clock still.
        sleep(Duration::from_millis(20)).await;
        let channel = server.channel(on);
        let unread = messages.get(usize::try_from(channel.delivered).unwrap());
        if let (Method::BasicGet(_), Some(sent)) = (&method, unread) {
            channel.delivered += 1;
            let got = basic::GetOk {
                delivery_tag: channel.delivered,
                redelivered: sent.redelivered,
                message_count: 3,
                ..Default::default()
            };
            let properties = properties(sent);
            server.peer().send_content(on, got, &properties, b"").await;
            continue;
        }
        // The replay to this queue fails, and puts its messages back.
        if matches!(&method, Method::BasicPublish(publish) if publish.routing_key == "missing") {
            server.send_return(on, "NO_ROUTE").await;
        }
        server.answer(on, method.clone()).await;
        match method {
            Method::BasicConsume(consume) if !consume.no_ack => {
                for sent in [next(), next()] {
                    deliver(&mut server, on, sent, None).await;
                }
            }
            Method::BasicPublish(_) => {
                let request = server.channel(on).publish.take().unwrap();
                if let Some(id) = request.properties.correlation_id {
                    deliver(&mut server, on, next(), Some(id)).await;
                }
            }
            _ => {}
        }
    }
}

async fn deliver(server: &mut Server, on: u16, sent: &Sent, id: Option<ShortStr<'static>>) {
    let channel = server.channel(on);
    let Some(consumer_tag) = channel.consumer.clone() else {
        return;
    };
    channel.delivered += 1;
    let deliver = basic::Deliver {
        consumer_tag,
        delivery_tag: channel.delivered,
        redelivered: sent.redelivered,
        ..Default::default()
    };
    let properties = Properties {
        correlation_id: id,
        ..properties(sent)
    };
    let peer = server.peer();
    peer.send_content(on, deliver, &properties, b"").await;
}
