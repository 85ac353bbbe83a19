//! The habits of the imitated brokers, frame by frame.

use std::time::Duration;

use amqp_broker::codec::basic::{self, Properties};
use amqp_broker::codec::frame::{self, OwnedFrame};
use amqp_broker::codec::{
    Frame, Limits, Method, MethodFields, RawTable, ShortStr, Table, Value, channel, confirm,
    connection, content, queue, short, table, tx,
};
use amqp_broker::{Broker, Builder, DeprecatedFeature, Permissions, Version};
use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

enum Step {
    /// One write of the client. The broker answers it before the next step.
    Send(Vec<u8>),
    Wait,
    Block,
    Unblock,
}

fn frames(channel: u16, method: &impl MethodFields) -> Vec<u8> {
    let mut bytes: Vec<u8> = Vec::new();
    frame::encode_method(channel, method, &mut bytes).unwrap();
    bytes
}

fn send(method: impl MethodFields) -> Step {
    Step::Send(frames(1, &method))
}

fn together(steps: impl IntoIterator<Item = Step>) -> Step {
    let bytes = steps.into_iter().flat_map(|step| match step {
        Step::Send(bytes) => bytes,
        _ => unreachable!(),
    });
    Step::Send(bytes.collect())
}

fn confirms() -> Step {
    send(confirm::Select::default())
}

fn declare(name: &'static str, arguments: Table<'static>) -> Step {
    send(queue::Declare {
        queue: ShortStr::from_static(name),
        durable: true,
        arguments,
        ..Default::default()
    })
}

fn plain(name: &'static str) -> Step {
    declare(name, Table::default())
}

/// Declares a queue that takes one message.
fn small(name: &'static str) -> Step {
    let arguments = table! { "x-max-length" => 1, "x-overflow" => "reject-publish" };
    declare(name, arguments)
}

/// Declares a queue whose messages expire into `target`.
fn expiring(name: &'static str, target: &'static str) -> Step {
    let arguments = table! {
        "x-queue-type" => "quorum", "x-message-ttl" => 100, "x-overflow" => "reject-publish",
        "x-dead-letter-strategy" => "at-least-once", "x-dead-letter-exchange" => "", "x-dead-letter-routing-key" => target,
    };
    declare(name, arguments)
}

fn stream() -> Step {
    together([declare("q", table! { "x-queue-type" => "stream" }), qos(2)])
}

fn qos(prefetch_count: u16) -> Step {
    send(basic::Qos {
        prefetch_count,
        ..Default::default()
    })
}

/// Publishes a mandatory message with a body of this size.
fn publish_with(exchange: &str, key: &str, size: usize, properties: Properties<'_>) -> Step {
    let publish = basic::Publish {
        exchange: exchange.try_into().unwrap(),
        routing_key: key.try_into().unwrap(),
        mandatory: true,
        ..Default::default()
    };
    let mut bytes: Vec<u8> = Vec::new();
    content::encode(1, &publish, &properties, &vec![0; size], 4096, &mut bytes).unwrap();
    Step::Send(bytes)
}

fn publish(queue: &str, size: usize) -> Step {
    publish_with("", queue, size, Properties::EMPTY)
}

fn get(name: &'static str) -> Step {
    send(basic::Get {
        queue: ShortStr::from_static(name),
        no_ack: true,
        ..Default::default()
    })
}

fn consume(arguments: Table<'static>) -> Step {
    send(basic::Consume {
        queue: short!("q"),
        consumer_tag: short!("reader"),
        arguments,
        ..Default::default()
    })
}

fn from(offset: impl Into<Value<'static>>) -> Step {
    consume(Table::from_iter([(
        short!("x-stream-offset"),
        offset.into(),
    )]))
}

/// Opens the channel again after the broker has closed it.
fn reopen() -> Step {
    together([send(channel::CloseOk {}), send(channel::Open::default())])
}

/// What matters of a frame from the broker. A body shows as its size.
fn describe(frame: &OwnedFrame) -> Option<String> {
    Some(match frame.decode(&Limits::UNLIMITED).unwrap() {
        Frame::Method { method, .. } => match method {
            Method::BasicAck(_) => "ack".to_owned(),
            Method::BasicNack(_) => "nack".to_owned(),
            Method::BasicReturn(it) => format!("return {}", it.reply_code.0),
            Method::BasicGetOk(it) => format!("got, {} left", it.message_count),
            Method::BasicGetEmpty(_) => "empty".to_owned(),
            Method::TxCommitOk(_) => "committed".to_owned(),
            Method::ChannelClose(it) => {
                format!("{}/{} {}", it.class_id, it.method_id, it.reply_text)
            }
            Method::ConnectionClose(close) => close.reply_code.0.to_string(),
            _ => return None,
        },
        Frame::Header { header, .. } => {
            let headers = header.properties.headers?;
            let headers = headers.decode(&Limits::UNLIMITED).unwrap();
            let (name, value) = headers.iter().next()?;
            match value.as_str() {
                Some(text) => format!("{name} {text:?}"),
                None => format!("{name} {}", value.as_i64()?),
            }
        }
        _ => frame.payload.len().to_string(),
    })
}

async fn play(version: Version, steps: &[Step]) -> String {
    play_with(Broker::builder().version(version), 4096, steps).await
}

async fn play_with(builder: Builder, frame_max: u32, steps: &[Step]) -> String {
    let permissions =
        Permissions::new(".*", r"^(amq\.default)?$|^amq\.direct|^x|^q", ".*").unwrap();
    let builder = builder.permissions("guest", "/", permissions);
    let broker = builder.start().await.unwrap();
    let (mut near, far) = tokio::io::duplex(1 << 20);
    broker.serve(far);
    let login = connection::StartOk {
        mechanism: short!("PLAIN"),
        response: "\0guest\0guest".into(),
        ..Default::default()
    };
    let tune = connection::TuneOk {
        channel_max: 1,
        frame_max,
        heartbeat: 0,
    };
    let open = connection::Open {
        virtual_host: short!("/"),
        ..Default::default()
    };
    let handshake = [
        b"AMQP\x00\x00\x09\x01".to_vec(),
        frames(0, &login),
        frames(0, &tune),
        frames(0, &open),
        frames(1, &channel::Open::default()),
    ];
    let (mut input, mut seen) = (BytesMut::new(), Vec::new());
    for step in handshake.map(Step::Send).iter().chain(steps) {
        match step {
            Step::Send(bytes) => near.write_all(bytes).await.unwrap(),
            Step::Wait => tokio::time::sleep(Duration::from_secs(1)).await,
            Step::Block => broker.block("an alarm"),
            Step::Unblock => broker.unblock(),
        }
        // The paused clock moves only when the broker has nothing left to do.
        let idle: Duration = Duration::from_millis(1);
        while let Ok(Ok(1..)) = tokio::time::timeout(idle, near.read_buf(&mut input)).await {}
        while let Some(frame) = OwnedFrame::split_from(&mut input, &Limits::UNLIMITED).unwrap() {
            seen.extend(describe(&frame));
        }
    }
    seen.join("; ")
}

/// RabbitMQ 4.0 must answer each script differently.
async fn check(version: Version, rows: Vec<(Vec<Step>, &str)>) {
    for (steps, expected) in rows {
        assert_eq!(play(version, &steps).await, expected);
        assert_ne!(play(Version::V4_0, &steps).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn the_differences_of_robustmq() {
    let with = |change: fn(&mut Properties<'static>)| {
        let mut properties: Properties<'static> = Properties::EMPTY;
        change(&mut properties);
        publish_with("", "q", 1, properties)
    };
    let (select, rollback) = (send(tx::Select {}), send(tx::Rollback {}));
    #[rustfmt::skip]
    let rows = vec![
        (vec![confirms(), publish_with("amq.direct", "q", 1, Properties::EMPTY)], "ack; return 312; 1"),
        (vec![confirms(), publish("q", 1), get("q")], "ack; got, 0 left; 1"),
        (vec![plain("q"), with(|it| it.headers = Some(RawTable::from(table! { "n" => 7 }))), get("q")], "got, 0 left; n \"7\"; 1"),
        (vec![plain("q"), publish("q", 0), get("q")], "got, 0 left; 0"),
        (vec![plain("q"), publish("q", 200_000), get("q")], "got, 0 left; 200000"),
        (vec![plain("q"), publish("q", 1), publish("q", 2), get("q")], "got, 0 left; 1"),
        (vec![plain("q"), select, publish("q", 1), rollback, get("q")], "got, 0 left; 1"),
        (vec![plain("q"), with(|it| it.expiration = Some(short!("1"))), Step::Wait, get("q")], "got, 0 left; 1"),
        (vec![plain("q2"), expiring("q", "q2"), publish("q", 1), Step::Wait, get("q2"), get("q")], "empty; got, 0 left; 1"),
        (vec![plain("q"), with(|it| it.reply_to = Some(short!("amq.rabbitmq.reply-to"))), get("q")], "got, 0 left; 1"),
        (vec![plain("q"), qos(1), consume(Table::default()), publish("q", 1), publish("q", 2), qos(2)], "1; 2"),
    ];
    check(Version::RobustMq, rows).await;
}

#[tokio::test(start_paused = true)]
async fn the_differences_of_lavinmq() {
    let to = |exchange: &str| publish_with(exchange, "q", 1, Properties::EMPTY);
    let mut forged: Properties<'static> = Properties::EMPTY;
    forged.user_id = Some(short!("eve"));
    let (select, commit) = (send(tx::Select {}), send(tx::Commit {}));
    let ack = send(basic::Ack {
        delivery_tag: 1,
        ..Default::default()
    });
    let cancel = send(basic::Cancel {
        consumer_tag: short!("reader"),
        ..Default::default()
    });
    let three = || together([stream(), publish("q", 1), publish("q", 2), publish("q", 3)]);
    #[rustfmt::skip]
    let rows = vec![
        (vec![small("q"), confirms(), publish("q", 1), publish("q", 2)], "ack; return 312; 2; nack"),
        (vec![small("q"), select, publish("q", 1), publish("q", 2), commit], "return 312; 2; committed"),
        (
            vec![small("q2"), publish("q2", 1), expiring("q", "q2"), publish("q", 2), Step::Wait, get("q2"), get("q2")],
            "got, 0 left; 1; empty",
        ),
        (
            vec![plain("q"), confirms(), together([publish("q", 1), publish_with("", "q", 1, forged)])],
            "0/0 PRECONDITION_FAILED - Message's user_id property 'eve' doesn't match actual user 'guest'",
        ),
        (vec![to("x")], "60/40 NOT_FOUND - No exchange 'x' in vhost '/'"),
        (vec![to("amq.topic")], "60/40 ACCESS_REFUSED - User 'guest' not allowed to publish to exchange 'amq.topic'"),
        (
            vec![plain("q"), Step::Block, plain("q"), publish("q", 1), reopen(), Step::Unblock, publish("q", 2), get("q")],
            "60/40 PRECONDITION_FAILED - Server low on disk space; got, 0 left; 2",
        ),
        (vec![Step::Block, plain("q")], "50/10 PRECONDITION_FAILED - Server low on disk space, can not create queue"),
        (vec![plain("q"), qos(1), consume(Table::default()), publish("q", 1), publish("q", 2), qos(2)], "1; 2"),
        (vec![plain("q"), publish("q", 1), from("anything")], "1"),
        (vec![three(), consume(Table::default())], "x-stream-offset 1; 1; x-stream-offset 2; 2"),
        // The ack of the first message stores the offset behind the second.
        (
            vec![three(), consume(Table::default()), together([ack, cancel]), consume(Table::default()), publish("q", 4)],
            "x-stream-offset 1; 1; x-stream-offset 2; 2; x-stream-offset 3; 3; x-stream-offset 3; 3; x-stream-offset 4; 4",
        ),
        (vec![three(), from(99_i64), publish("q", 4)], "x-stream-offset 4; 4"),
        (vec![stream(), from("first"), publish("q", 1), publish("q", 2)], "x-stream-offset 0; 1"),
        (
            vec![stream(), from("10s")],
            "60/20 PRECONDITION_FAILED - x-stream-offset must be an integer, a timestamp, 'first', 'next' or 'last'",
        ),
    ];
    check(Version::LavinMq, rows).await;
}

#[tokio::test]
async fn on_lavinmq_the_default_exchange_has_the_empty_name_in_permissions() {
    for (write, is_allowed) in [(r"^amq\.default$", false), ("^$", true)] {
        let permissions = Permissions::new(".*", write, ".*").unwrap();
        let builder = Broker::builder().version(Version::LavinMq);
        let builder = builder.permissions("guest", "/", permissions);
        let broker = builder.start().await.unwrap();
        let channel = crate::client::publisher(&broker).await;
        let outcome = crate::client::order(&channel, "tea").await;
        assert_eq!(
            outcome == amqp_client::Outcome::Acked,
            is_allowed,
            "{write}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_frame_may_be_eight_bytes_too_large() {
    for (size, expected) in [(4096, "got, 0 left; 4088; 8"), (4097, "501")] {
        let publish = basic::Publish {
            routing_key: short!("q"),
            ..Default::default()
        };
        let (body, mut bytes) = (vec![0; size], Vec::new());
        content::encode(1, &publish, &Properties::EMPTY, &body, 8192, &mut bytes).unwrap();
        let steps = [plain("q"), Step::Send(bytes), get("q")];
        assert_eq!(play(Version::V4_0, &steps).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn deprecated_features_can_be_permitted() {
    let locator = table! { "x-queue-master-locator" => "client-local" };
    let global = send(basic::Qos {
        prefetch_count: 1,
        global: true,
        ..Default::default()
    });
    // Only a global prefetch applies to a consumer that is there already.
    let limited = vec![
        plain("q"),
        consume(Table::default()),
        global,
        publish("q", 1),
        publish("q", 2),
    ];
    for (feature, steps, denied, permitted) in [
        (
            DeprecatedFeature::QueueMasterLocator,
            vec![declare("q", locator), get("q")],
            "541",
            "empty",
        ),
        (DeprecatedFeature::GlobalQos, limited, "1; 2", "1"),
    ] {
        let builder = Broker::builder().version(Version::V4_3);
        assert_eq!(play_with(builder.clone(), 8192, &steps).await, denied);
        let builder = builder.permit_deprecated(feature);
        assert_eq!(play_with(builder, 8192, &steps).await, permitted);
    }
}
