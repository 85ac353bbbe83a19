//! Every method and argument of the API: it has its effect, and brokers refuse what the client refuses.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use amqp_client::codec::{
    MethodFields, ReplyCode, ShortStr, Table, Value, basic, exchange, queue, short, table,
};
use amqp_client::error::{ErrorKind, UsageError};
use amqp_client::{
    Binding, Channel, Connection, Consume, Delivery, ExchangeDeclare, ExchangeDelete, ExchangeKind,
    HeadersMatch, Message, QueueDeclare, QueueDelete, QueueInfo, QueueOverflow, QueueType,
    StreamOffset,
};
use amqp_tests::RawClient;
use amqp_tests::rabbitmq::Vhost;

use crate::broker::Broker;
use crate::support::{
    channel, confirm_channel, connect, declare, name, next_delivery, raw, soon, until, word,
};

// 4.3 counts messages that a consumer gives back differently.
on_each_broker!(before 4.3: delivery_limits);
on_each_broker!(
    times_to_live_and_dead_letters,
    dead_letter_history_and_forwarding,
    full_queues,
    priorities,
    cc_and_bcc,
    exchanges_bound_to_exchanges,
    headers_exchanges,
    consumer_priorities,
    single_active_consumers,
    queues_that_are_deleted_automatically,
    streams,
    no_wait_methods,
    refused_no_wait_methods,
    brokers_refuse_what_the_client_refuses,
    a_consumer_tag_used_twice,
);

async fn queue(channel: &Channel, declare: QueueDeclare) -> QueueInfo {
    soon("a queue", channel.queue_declare(declare.durable()))
        .await
        .unwrap()
}

/// The outcome of a publish, by name.
async fn publish(
    connection: &Connection,
    exchange: &str,
    key: &str,
    message: Message,
) -> &'static str {
    let channel = confirm_channel(connection).await;
    let confirm = channel.publish(name(exchange), name(key), message).await;
    let outcome = soon("an outcome", confirm.unwrap()).await;
    channel.close().await.unwrap();
    word(&outcome)
}

/// Takes all messages out of a queue.
async fn bodies(raw: &mut RawClient, queue: &str) -> Vec<String> {
    let got = raw.drain(1, queue).await;
    got.iter()
        .map(|got| String::from_utf8(got.body.to_vec()).unwrap())
        .collect()
}

async fn until_there_are(raw: &mut RawClient, queue: &str, count: u32) {
    until("messages in the queue", async || {
        raw.message_count(1, queue).await == count
    })
    .await;
}

async fn times_to_live_and_dead_letters(broker: &'static Broker) {
    let vhost = broker.vhost("methods").await;
    let connection = connect(&vhost.uri).await;
    let channel = channel(&connection).await;
    let mut raw = raw(broker.address(), &vhost).await;
    declare(&connection, "dead").await;
    let letters = |declare: QueueDeclare| {
        declare
            .dead_letter_exchange("")
            .dead_letter_routing_key("dead")
    };
    queue(
        &channel,
        letters(QueueDeclare::new("brief").message_ttl(Duration::from_millis(50))),
    )
    .await;
    queue(&channel, letters(QueueDeclare::new("patient"))).await;

    publish(&connection, "", "brief", Message::new("by the queue")).await;
    until_there_are(&mut raw, "dead", 1).await;
    let expired = raw.get(1, "dead").await.unwrap();
    let headers = expired
        .properties
        .headers(&Default::default())
        .unwrap()
        .unwrap();
    assert_eq!(headers.get_str("x-first-death-reason"), Some("expired"));
    assert_eq!(headers.get_str("x-first-death-queue"), Some("brief"));

    let moment = Message::new("by itself").ttl(Duration::from_millis(50));
    publish(&connection, "", "patient", moment).await;
    until_there_are(&mut raw, "dead", 1).await;
    assert_eq!(bodies(&mut raw, "dead").await, ["by itself"]);

    publish(&connection, "", "patient", Message::new("rejected")).await;
    let got = channel.get("patient").await.unwrap().unwrap();
    got.delivery.reject().unwrap();
    until_there_are(&mut raw, "dead", 1).await;
    assert_eq!(bodies(&mut raw, "dead").await, ["rejected"]);

    // The broker accepts the longest time that the client sends.
    let ten_years = Duration::from_secs(10 * 365 * 86_400);
    let lasting = QueueDeclare::new("lasting")
        .message_ttl(ten_years)
        .expires(ten_years);
    queue(&channel, lasting).await;
    connection.close().await.unwrap();
}

async fn full_queues(broker: &'static Broker) {
    let vhost = broker.vhost("methods").await;
    let connection = connect(&vhost.uri).await;
    let channel = channel(&connection).await;
    let mut raw = raw(broker.address(), &vhost).await;
    declare(&connection, "dead").await;
    let letters = |declare: QueueDeclare| {
        declare
            .dead_letter_exchange("")
            .dead_letter_routing_key("dead")
    };
    for (queue_name, overflow, outcome, kept, dead) in [
        (
            "drops",
            QueueOverflow::DropHead,
            "acked",
            "two",
            vec!["one"],
        ),
        (
            "rejects",
            QueueOverflow::RejectPublish,
            "nacked",
            "one",
            vec![],
        ),
        (
            "buries",
            QueueOverflow::RejectPublishDlx,
            "nacked",
            "one",
            vec!["two"],
        ),
    ] {
        let declare = QueueDeclare::new(queue_name)
            .max_length(1)
            .overflow(overflow);
        queue(&channel, letters(declare)).await;
        assert_eq!(
            publish(&connection, "", queue_name, Message::new("one")).await,
            "acked"
        );
        assert_eq!(
            publish(&connection, "", queue_name, Message::new("two")).await,
            outcome
        );
        until_there_are(&mut raw, "dead", dead.len() as u32).await;
        assert_eq!(bodies(&mut raw, queue_name).await, [kept], "{overflow:?}");
        assert_eq!(bodies(&mut raw, "dead").await, dead, "{overflow:?}");
    }
    let declare = QueueDeclare::new("bytes").max_length_bytes(5);
    queue(&channel, declare).await;
    for body in ["abcd", "efgh"] {
        assert_eq!(
            publish(&connection, "", "bytes", Message::new(body)).await,
            "acked"
        );
    }
    assert_eq!(bodies(&mut raw, "bytes").await, ["efgh"]);
    connection.close().await.unwrap();
}

async fn priorities(broker: &'static Broker) {
    let vhost = broker.vhost("methods").await;
    let connection = connect(&vhost.uri).await;
    let channel = channel(&connection).await;
    let mut raw = raw(broker.address(), &vhost).await;
    queue(&channel, QueueDeclare::new("q").max_priority(5)).await;
    for (body, priority) in [("low", 1), ("high", 5), ("middle", 3), ("as high", 200)] {
        publish(&connection, "", "q", Message::new(body).priority(priority)).await;
    }
    publish(&connection, "", "q", Message::new("none")).await;
    let expected = ["high", "as high", "middle", "low", "none"];
    assert_eq!(bodies(&mut raw, "q").await, expected);
    connection.close().await.unwrap();
}

async fn cc_and_bcc(broker: &'static Broker) {
    let vhost = broker.vhost("methods").await;
    let connection = connect(&vhost.uri).await;
    let mut raw = raw(broker.address(), &vhost).await;
    for queue in ["to", "copy", "blind"] {
        declare(&connection, queue).await;
    }
    let message = Message::new("m").cc(["copy"]).bcc(["blind".to_owned()]);
    assert_eq!(publish(&connection, "", "to", message).await, "acked");
    for queue in ["to", "copy", "blind"] {
        let got = raw.drain(1, queue).await;
        assert_eq!(got.len(), 1, "{queue}");
        let headers = got[0]
            .properties
            .headers(&Default::default())
            .unwrap()
            .unwrap();
        let seen: Vec<_> = headers
            .get_array("CC")
            .unwrap()
            .iter()
            .map(Value::into_owned)
            .collect();
        assert_eq!(seen, [Value::from("copy")]);
        assert!(!headers.contains_key("BCC"), "{queue}");
    }
    connection.close().await.unwrap();
}

async fn exchanges_bound_to_exchanges(broker: &'static Broker) {
    let vhost = broker.vhost("methods").await;
    let connection = connect(&vhost.uri).await;
    let channel = channel(&connection).await;
    let mut raw = raw(broker.address(), &vhost).await;
    queue(&channel, QueueDeclare::new("q")).await;
    let inner = ExchangeDeclare::new("inner", ExchangeKind::Fanout).internal();
    channel.exchange_declare(inner).await.unwrap();
    channel.bind(Binding::queue("q").to("inner")).await.unwrap();
    let bound = channel.bind(Binding::exchange("inner").to("amq.topic").key("order.#"));
    bound.await.unwrap();
    for key in ["order.new", "invoice.new"] {
        publish(
            &connection,
            "amq.topic",
            key,
            Message::new(name(key).to_string()),
        )
        .await;
    }
    assert_eq!(bodies(&mut raw, "q").await, ["order.new"]);
    let unbound = channel.unbind(Binding::exchange("inner").to("amq.topic").key("order.#"));
    unbound.await.unwrap();
    publish(&connection, "amq.topic", "order.new", Message::new("late")).await;
    assert_eq!(raw.message_count(1, "q").await, 0);

    // Clients cannot publish to an internal exchange.
    let confirms = confirm_channel(&connection).await;
    let _refused = confirms.publish("inner", "", Message::new("x")).await;
    let closed = soon("the end", confirms.closed()).await;
    assert_eq!(closed.code, ReplyCode::ACCESS_REFUSED);
    connection.close().await.unwrap();
}

/// Waits for a message in a queue, and gets it.
async fn take(channel: &Channel, queue: &str) -> Delivery {
    let mut taken = None;
    until("a message in the queue", async || {
        taken = channel.get(queue).await.unwrap();
        taken.is_some()
    })
    .await;
    taken.expect("just taken").delivery
}

async fn dead_letter_history_and_forwarding(broker: &'static Broker) {
    let vhost = broker.vhost("methods").await;
    let connection = connect(&vhost.uri).await;
    let channel = channel(&connection).await;
    for (from, to) in [("work", "dead"), ("dead", "work")] {
        let declare = QueueDeclare::new(from).dead_letter_exchange("");
        queue(&channel, declare.dead_letter_routing_key(to)).await;
    }
    let order = BTreeMap::from([("id", 17)]);
    let message = Message::json(&order).unwrap();
    let message = message.message_id("m").user_id("guest").header("k", "v");
    publish(&connection, "", "work", message.mandatory()).await;

    let shown = |delivery: &Delivery| {
        let deaths = delivery.deaths().into_iter();
        deaths
            .map(|death| format!("{} {} {}", death.count, death.reason, death.queue))
            .collect::<Vec<_>>()
    };
    let fresh = take(&channel, "work").await;
    assert!(shown(&fresh).is_empty());
    fresh.reject().unwrap();
    let dead = take(&channel, "dead").await;
    assert_eq!(shown(&dead), ["1 rejected work"]);
    dead.reject().unwrap();
    take(&channel, "work").await.reject().unwrap();
    let dead = take(&channel, "dead").await;
    assert_eq!(shown(&dead), ["2 rejected work", "1 rejected dead"]);

    assert_eq!(dead.json::<BTreeMap<&str, i32>>().unwrap(), order);
    assert_eq!(dead.properties().user_id, Some(short!("guest")));
    let forwarded = Message::from(&dead);
    assert_eq!(forwarded.body(), dead.body());
    let properties = forwarded.properties();
    assert_eq!(properties.user_id, None);
    assert_eq!(properties.message_id, Some(short!("m")));
    assert_eq!(properties.content_type, Some(short!("application/json")));
    let headers = properties.headers(&Default::default()).unwrap().unwrap();
    assert_eq!(headers.get_str("k"), Some("v"));
    dead.ack().unwrap();
    assert_eq!(publish(&connection, "", "work", forwarded).await, "acked");
    connection.close().await.unwrap();
}

async fn headers_exchanges(broker: &'static Broker) {
    let vhost = broker.vhost("methods").await;
    let connection = connect(&vhost.uri).await;
    let channel = channel(&connection).await;
    let mut raw = raw(broker.address(), &vhost).await;
    let headers = || table! { "colour" => "red", "x-size" => 3 };
    for (queue_name, how, both, colour, size) in [
        ("all", HeadersMatch::All, 1, 1, 0),
        ("any", HeadersMatch::Any, 1, 1, 0),
        ("all with x", HeadersMatch::AllWithX, 1, 0, 0),
        ("any with x", HeadersMatch::AnyWithX, 1, 1, 1),
    ] {
        queue(&channel, QueueDeclare::new(queue_name)).await;
        let binding = || {
            let binding = Binding::queue(queue_name).to("amq.headers");
            binding.key("ignored").arguments(how.of(headers()))
        };
        channel.bind(binding()).await.unwrap();
        let message = || Message::new("m");
        for (message, expected) in [
            (message().headers(headers()), both),
            (message().header("colour", "red"), colour),
            (message().header("x-size", 3), size),
        ] {
            publish(&connection, "amq.headers", "", message.clone()).await;
            let got = raw.drain(1, queue_name).await.len();
            assert_eq!(got, expected, "{how:?}, {:?}", message.properties());
        }
        // The broker finds the binding only by its key and its arguments.
        channel.unbind(binding()).await.unwrap();
        publish(&connection, "amq.headers", "", message().headers(headers())).await;
        assert_eq!(raw.message_count(1, queue_name).await, 0, "{how:?}");
    }
    connection.close().await.unwrap();
}

async fn consumer_priorities(broker: &'static Broker) {
    let vhost = broker.vhost("methods").await;
    let connection = connect(&vhost.uri).await;
    let channel = channel(&connection).await;
    queue(&channel, QueueDeclare::new("q")).await;
    let ordinary = Consume::new("q").prefetch(1);
    let mut second = channel.consume(ordinary.clone()).await.unwrap();
    let mut third = channel.consume(ordinary.priority(-1)).await.unwrap();
    let mut first = channel
        .consume(Consume::new("q").prefetch(1).priority(10))
        .await
        .unwrap();
    for body in ["1", "2", "3"] {
        publish(&connection, "", "q", Message::new(body)).await;
    }
    // Each consumer gets one message, and then no more.
    let deliveries = [
        next_delivery(&mut first).await,
        next_delivery(&mut second).await,
        next_delivery(&mut third).await,
    ];
    let order = deliveries
        .each_ref()
        .map(|delivery| delivery.body().to_vec());
    assert_eq!(order, [b"1", b"2", b"3"]);
    connection.close().await.unwrap();
}

async fn single_active_consumers(broker: &'static Broker) {
    let vhost = broker.vhost("methods").await;
    let connection = connect(&vhost.uri).await;
    let channel = channel(&connection).await;
    queue(&channel, QueueDeclare::new("q").single_active_consumer()).await;
    let mut active = channel.consume(Consume::new("q").no_ack()).await.unwrap();
    let mut waiting = channel.consume(Consume::new("q").no_ack()).await.unwrap();
    for body in ["1", "2", "3"] {
        publish(&connection, "", "q", Message::new(body)).await;
        assert_eq!(next_delivery(&mut active).await.body(), body.as_bytes());
    }
    active.cancel().await.unwrap();
    publish(&connection, "", "q", Message::new("4")).await;
    assert_eq!(next_delivery(&mut waiting).await.body(), b"4");
    connection.close().await.unwrap();
}

async fn queues_that_are_deleted_automatically(broker: &'static Broker) {
    let vhost = broker.vhost("methods").await;
    let connection = connect(&vhost.uri).await;
    let channel = channel(&connection).await;
    let generated = queue(&channel, QueueDeclare::new("").exclusive())
        .await
        .name;
    assert!(generated.as_bytes().starts_with(b"amq.gen"), "{generated}");
    // The empty name stands for the last queue that was declared on the channel.
    let bound = channel.bind(Binding::queue("").to("amq.fanout"));
    bound.await.unwrap();
    publish(&connection, "amq.fanout", "", Message::new("bound")).await;
    let got = channel.get_no_ack("").await.unwrap().expect("a message");
    assert_eq!(got.delivery.body(), b"bound");
    queue(&channel, QueueDeclare::new("auto").auto_delete()).await;
    queue(
        &channel,
        QueueDeclare::new("unused").expires(Duration::from_millis(100)),
    )
    .await;

    let other = connect(&vhost.uri).await;
    assert_eq!(
        missing(&other, generated.clone()).await,
        Some(ReplyCode::RESOURCE_LOCKED)
    );
    assert_eq!(missing(&other, short!("auto")).await, None);
    let mut consumer = channel.consume(Consume::new("auto")).await.unwrap();
    consumer.cancel().await.unwrap();
    assert_eq!(
        missing(&other, short!("auto")).await,
        Some(ReplyCode::NOT_FOUND)
    );
    // A passive declaration counts as use, and would keep the queue. Therefore the broker itself is asked.
    until("the unused queue is gone", async || {
        !broker.has_queue(&vhost, "unused").await
    })
    .await;
    connection.close().await.unwrap();
    until("the exclusive queue is gone", async || {
        missing(&other, generated.clone()).await == Some(ReplyCode::NOT_FOUND)
    })
    .await;
    other.close().await.unwrap();
}

/// The reply code if the queue does not exist; `None` if it does.
async fn missing(connection: &Connection, queue: ShortStr<'static>) -> Option<ReplyCode> {
    let channel = channel(connection).await;
    let passive = QueueDeclare::new(queue).passive();
    let error = soon("an answer", channel.queue_declare(passive))
        .await
        .err()?;
    error.closed().map(|closed| closed.code)
}

async fn delivery_limits(broker: &'static Broker) {
    let vhost = broker.vhost("methods").await;
    let connection = connect(&vhost.uri).await;
    let channel = channel(&connection).await;
    declare(&connection, "dead").await;
    let quorum = QueueDeclare::new("q")
        .durable()
        .queue_type(QueueType::Quorum)
        .delivery_limit(1)
        .dead_letter_exchange("")
        .dead_letter_routing_key("dead");
    queue(&channel, quorum).await;
    publish(&connection, "", "q", Message::new("poison")).await;
    let mut consumer = channel.consume(Consume::new("q")).await.unwrap();
    for redelivered in [false, true] {
        let delivery = next_delivery(&mut consumer).await;
        assert_eq!(delivery.redelivered(), redelivered);
        delivery.requeue().unwrap();
    }
    let mut raw = raw(broker.address(), &vhost).await;
    until_there_are(&mut raw, "dead", 1).await;
    connection.close().await.unwrap();
}

async fn streams(broker: &'static Broker) {
    let vhost = broker.vhost("methods").await;
    let connection = connect(&vhost.uri).await;
    let channel = channel(&connection).await;
    let stream = QueueDeclare::new("s")
        .durable()
        .queue_type(QueueType::Stream)
        .max_age(Duration::from_secs(3_600))
        .max_length_bytes(1 << 20);
    queue(&channel, stream).await;
    for body in ["0", "1", "2"] {
        assert_eq!(
            publish(&connection, "", "s", Message::new(body)).await,
            "acked"
        );
    }
    for (offset, first) in [
        (StreamOffset::First, "0"),
        (StreamOffset::Offset(1), "1"),
        (StreamOffset::Timestamp(SystemTime::UNIX_EPOCH), "0"),
    ] {
        let consume = Consume::new("s").stream_offset(offset);
        let mut consumer = channel.consume(consume).await.unwrap();
        let delivery = next_delivery(&mut consumer).await;
        assert_eq!(delivery.body(), first.as_bytes(), "{offset:?}");
        delivery.ack().unwrap();
        consumer.cancel().await.unwrap();
    }
    let consume = Consume::new("s").stream_offset(StreamOffset::Next);
    let mut consumer = channel.consume(consume).await.unwrap();
    publish(&connection, "", "s", Message::new("3")).await;
    assert_eq!(next_delivery(&mut consumer).await.body(), b"3");
    connection.close().await.unwrap();
}

/// All are sent at once. When the last call is answered, all have taken effect.
async fn no_wait_methods(broker: &'static Broker) {
    let vhost = broker.vhost("methods").await;
    let connection = connect(&vhost.uri).await;
    let channel = channel(&connection).await;
    let no_wait = channel.no_wait();
    let exchange = |name| ExchangeDeclare::new(name, ExchangeKind::Fanout);
    let passive = |name| QueueDeclare::new(name).passive();

    no_wait.exchange_declare(exchange("x")).unwrap();
    no_wait.exchange_declare(exchange("y")).unwrap();
    no_wait.bind(Binding::exchange("y").to("x")).unwrap();
    no_wait
        .queue_declare(QueueDeclare::new("q").durable())
        .unwrap();
    no_wait.bind(Binding::queue("q").to("y")).unwrap();
    channel
        .publish("x", "", Message::new("routed"))
        .await
        .unwrap();
    no_wait.unbind(Binding::exchange("y").to("x")).unwrap();
    channel
        .publish("x", "", Message::new("too late"))
        .await
        .unwrap();
    // The count may be older than the first message.
    until("one message in the queue", async || {
        queue(&channel, passive("q")).await.message_count == 1
    })
    .await;

    let mut consumer = no_wait.consume(Consume::new("q").tag("mine")).unwrap();
    assert_eq!(consumer.tag(), &"mine");
    let delivery = next_delivery(&mut consumer).await;
    assert_eq!(delivery.body(), b"routed");
    delivery.ack().unwrap();
    consumer.cancel_no_wait().unwrap();
    assert!(soon("the end", consumer.next()).await.is_none());
    assert!(!consumer.is_cancelled_by_server());
    assert_eq!(queue(&channel, passive("q")).await.consumer_count, 0);

    channel
        .publish("", "q", Message::new("purged"))
        .await
        .unwrap();
    no_wait.queue_purge("q").unwrap();
    assert_eq!(queue(&channel, passive("q")).await.message_count, 0);
    no_wait.queue_delete(QueueDelete::new("q")).unwrap();
    no_wait.exchange_delete(ExchangeDelete::new("x")).unwrap();
    no_wait.exchange_delete(ExchangeDelete::new("y")).unwrap();
    // None of these was refused, and nothing is left.
    channel.shared_prefetch(0).await.unwrap();
    assert_eq!(
        missing(&connection, short!("q")).await,
        Some(ReplyCode::NOT_FOUND)
    );
    for name in ["x", "y"] {
        let passive = exchange(name).passive();
        let error = self::channel(&connection)
            .await
            .exchange_declare(passive)
            .await;
        let error = error.unwrap_err();
        assert_eq!(error.closed().unwrap().code, ReplyCode::NOT_FOUND, "{name}");
    }
    connection.close().await.unwrap();
}

async fn refused_no_wait_methods(broker: &'static Broker) {
    let vhost = broker.vhost("methods").await;
    let connection = connect(&vhost.uri).await;
    // A passive declaration can close the channel even without an answer. The next call returns the reason.
    let asking = channel(&connection).await;
    asking
        .no_wait()
        .queue_declare(QueueDeclare::new("none").passive())
        .unwrap();
    let error = soon("an error", asking.shared_prefetch(1))
        .await
        .unwrap_err();
    let closed = error.closed().expect("how it was closed");
    assert_eq!(closed.code, ReplyCode::NOT_FOUND, "{error}");
    assert_eq!(closed.method, Some(queue::Declare::ID));

    let consuming = channel(&connection).await;
    let consume = Consume::new("none").tag("c");
    let mut consumer = consuming.no_wait().consume(consume).unwrap();
    let error = soon("the end", consumer.next()).await.unwrap().unwrap_err();
    assert_eq!(error.closed().unwrap().code, ReplyCode::NOT_FOUND);
    assert_eq!(error.closed().unwrap().method, Some(basic::Consume::ID));
    let again = consuming.no_wait().queue_purge("q").unwrap_err();
    assert!(
        matches!(again, UsageError::ChannelClosed(closed) if closed.code == ReplyCode::NOT_FOUND)
    );
    assert!(connection.is_open());
    connection.close().await.unwrap();
}

/// The client refuses these before they are sent. In raw frames, the broker refuses them.
async fn brokers_refuse_what_the_client_refuses(broker: &'static Broker) {
    let vhost = broker.vhost("methods").await;
    let reserved = short!("amq.mine");
    let declare = exchange::Declare {
        exchange: reserved.clone(),
        kind: short!("direct"),
        ..Default::default()
    };
    refuses(broker, &vhost, declare, ReplyCode::ACCESS_REFUSED).await;
    let declare = queue::Declare {
        queue: reserved,
        ..Default::default()
    };
    refuses(broker, &vhost, declare, ReplyCode::ACCESS_REFUSED).await;
    let delete = exchange::Delete {
        exchange: short!("amq.direct"),
        ..Default::default()
    };
    refuses(broker, &vhost, delete, ReplyCode::ACCESS_REFUSED).await;

    let kind = short!("direct");
    let declare = exchange::Declare {
        kind: kind.clone(),
        ..Default::default()
    };
    refuses(broker, &vhost, declare, ReplyCode::ACCESS_REFUSED).await;
    let declare = exchange::Declare {
        kind,
        passive: true,
        ..Default::default()
    };
    refuses(broker, &vhost, declare, ReplyCode::ACCESS_REFUSED).await;
    refuses(
        broker,
        &vhost,
        exchange::Delete::default(),
        ReplyCode::ACCESS_REFUSED,
    )
    .await;
    let bind = exchange::Bind {
        destination: short!("amq.topic"),
        ..Default::default()
    };
    refuses(broker, &vhost, bind, ReplyCode::ACCESS_REFUSED).await;
    let unbind = exchange::Unbind {
        source: short!("amq.topic"),
        ..Default::default()
    };
    refuses(broker, &vhost, unbind, ReplyCode::ACCESS_REFUSED).await;
    let mut raw = raw(broker.address(), &vhost).await;
    raw.declare(1, "q", Table::EMPTY).await;
    let bind = queue::Bind {
        queue: short!("q"),
        ..Default::default()
    };
    refuses(broker, &vhost, bind, ReplyCode::ACCESS_REFUSED).await;
    let unbind = queue::Unbind {
        queue: short!("q"),
        ..Default::default()
    };
    refuses(broker, &vhost, unbind, ReplyCode::ACCESS_REFUSED).await;

    let acking = basic::Consume {
        queue: short!("amq.rabbitmq.reply-to"),
        ..Default::default()
    };
    refuses(broker, &vhost, acking, ReplyCode::PRECONDITION_FAILED).await;
    for arguments in [
        table! { "x-message-ttl" => 315_360_000_001_i64 },
        table! { "x-expires" => 0 },
        table! { "x-expires" => 315_360_000_001_i64 },
    ] {
        let declare = queue::Declare {
            queue: short!("odd"),
            arguments,
            ..Default::default()
        };
        refuses(broker, &vhost, declare, ReplyCode::PRECONDITION_FAILED).await;
    }
    // An exchange or queue that exists can be declared again, even with a reserved name.
    let again = exchange::Declare {
        exchange: short!("amq.topic"),
        kind: short!("topic"),
        durable: true,
        ..Default::default()
    };
    raw.call::<exchange::DeclareOk>(1, again).await;
    raw.close().await;
}

/// The client refuses this, because the broker would end the connection.
async fn a_consumer_tag_used_twice(broker: &'static Broker) {
    let vhost = broker.vhost("methods").await;
    let connection = connect(&vhost.uri).await;
    declare(&connection, "q").await;
    let channel = channel(&connection).await;
    let consume = || Consume::new("q").tag("c");
    let mut consumer = channel.consume(consume()).await.unwrap();
    let error = channel.consume(consume()).await.expect_err("a refusal");
    assert_eq!(error.kind(), ErrorKind::Usage, "{error}");
    // The tag is free after the first consumer was cancelled or dropped.
    consumer.cancel().await.unwrap();
    let second = channel.consume(consume()).await.unwrap();
    drop(second);
    let mut third = channel.consume(consume()).await.unwrap();
    publish(&connection, "", "q", Message::new("m")).await;
    assert_eq!(next_delivery(&mut third).await.body(), b"m");
    connection.close().await.unwrap();
}

/// The broker closes the channel for this method.
async fn refuses(broker: &Broker, vhost: &Vhost, method: impl MethodFields, code: ReplyCode) {
    let what = id_of(&method);
    let mut raw = raw(broker.address(), vhost).await;
    raw.send(1, method).await;
    let close: amqp_client::codec::channel::Close<'static> = raw.expect(1).await;
    assert_eq!(close.reply_code, code, "{what}: {}", close.reply_text);
    raw.send(1, amqp_client::codec::channel::CloseOk {}).await;
    raw.close().await;
}

fn id_of<M: MethodFields>(_: &M) -> amqp_client::codec::MethodId {
    M::ID
}
