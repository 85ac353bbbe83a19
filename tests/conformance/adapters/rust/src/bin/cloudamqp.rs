//! The adapter for CloudAMQP's crate `amqp-client`, through its `Connection` and `Channel`.
//!
//! Closing takes the object by value. A call after that, or a close during a call, would not compile, so both are unsupported.
//! There are no `close-events`, as only a consumer learns of a close without making a call.

#[path = "../../../lines.rs"]
mod lines;
#[path = "../support.rs"]
mod support;

use std::fmt::Debug;
use std::sync::Arc;

use cloudamqp_client::{
    BasicProperties, Channel, Config, Confirmation, Connection, ConsumeOpts, DeliverMessage, Error,
    FieldValue, GetMessage, QueueDeclareOpts, ShortStr, Table,
};
use serde_json::{Map, Value};

use lines::{Answer, Call, Connect, Event, Failure, Message, Mode, Publish};
use support::Kept;

/// `None` after a close.
type Closable<K, V> = Kept<K, Option<Arc<V>>>;

static CONNECTION: Closable<(), Connection> = Kept::new();
static CHANNELS: Closable<String, Channel> = Kept::new();
static MODES: Kept<String, Mode> = Kept::new();
static CONSUMER_TAGS: Kept<(String, String), String> = Kept::new();
static RECEIVED: Kept<(String, u64), Arc<Received>> = Kept::new();

enum Received {
    Delivered(DeliverMessage),
    Got(GetMessage),
}

/// The two kinds of messages have the same fields, but no common type.
macro_rules! message {
    ($received:ident) => {
        Message {
            tag: $received.delivery_tag,
            redelivered: $received.redelivered,
            routing_key: from_string(&$received.routing_key),
            body: $received.body.to_vec(),
            message_id: $received.properties.message_id.as_ref().map(from_string),
            headers: $received.properties.headers.as_ref().map(from_table),
        }
    };
}

#[tokio::main]
async fn main() {
    let offers = [
        "concurrent-calls",
        "confirm-outcomes",
        "return-events",
        "cancel-events",
    ];
    lines::serve("CloudAMQP amqp-client 0.1.0", &offers, perform).await
}

async fn perform(call: Call) -> Result<Answer, Failure> {
    match call {
        Call::Connect(call) => connect(call).await?,
        Call::Open { channel, mode } => open(channel, mode).await?,
        Call::Declare { channel, queue } => {
            let options = QueueDeclareOpts {
                durable: true,
                ..Default::default()
            };
            let declared = borrow(&CHANNELS, &channel)?
                .queue_declare(&queue, options)
                .await;
            let messages = declared.map_err(failure)?.message_count;
            return Ok(Answer::Declared { messages });
        }
        Call::Publish(call) => return publish(call).await,
        Call::Consume { channel, queue } => consume(channel, queue).await?,
        Call::Cancel { channel, queue } => {
            let tag = CONSUMER_TAGS.get(&(channel.clone(), queue))?;
            let channel = borrow(&CHANNELS, &channel)?;
            channel.basic_cancel(&tag).await.map_err(failure)?;
        }
        Call::Get { channel, queue } => {
            let got = borrow(&CHANNELS, &channel)?.basic_get(&queue, false).await;
            let message = got.map_err(failure)?.map(|got| {
                let message = message!(got);
                RECEIVED.put((channel, message.tag), Arc::new(Received::Got(got)));
                message
            });
            return Ok(Answer::Got { message });
        }
        // A message can only acknowledge itself.
        Call::Ack {
            channel,
            tag,
            multiple: true,
        } => borrow(&CHANNELS, &channel)?
            .basic_ack(tag, true)
            .map_err(failure)?,
        Call::Ack { channel, tag, .. } => match &*RECEIVED.get(&(channel, tag))? {
            Received::Delivered(message) => message.ack().map_err(failure)?,
            Received::Got(message) => message.ack().map_err(failure)?,
        },
        Call::Reject {
            channel,
            tag,
            requeue,
        } => match &*RECEIVED.get(&(channel, tag))? {
            Received::Delivered(message) => message.reject(requeue).map_err(failure)?,
            Received::Got(message) => message.reject(requeue).map_err(failure)?,
        },
        Call::Commit { channel } => borrow(&CHANNELS, &channel)?
            .tx_commit()
            .await
            .map_err(failure)?,
        Call::Rollback { channel } => borrow(&CHANNELS, &channel)?
            .tx_rollback()
            .await
            .map_err(failure)?,
        Call::CloseChannel { channel } => {
            own(&CHANNELS, channel)?.close().await.map_err(failure)?
        }
        Call::Close => own(&CONNECTION, ())?.close().await.map_err(failure)?,
        Call::Unknown => return Err(Failure::Unsupported),
    }
    Ok(Answer::Ok)
}

fn borrow<K: Ord + Debug, V>(kept: &Closable<K, V>, key: &K) -> Result<Arc<V>, Failure> {
    kept.get(key)?.ok_or(Failure::Unsupported)
}

fn own<K: Ord + Debug, V>(kept: &Closable<K, V>, key: K) -> Result<V, Failure> {
    let shared = borrow(kept, &key)?;
    kept.put(key, None);
    Arc::into_inner(shared).ok_or(Failure::Unsupported)
}

async fn connect(call: Connect) -> Result<(), Failure> {
    let mut config = Config::from_uri(&call.url)?;
    config.heartbeat = call.heartbeat.unwrap_or(config.heartbeat);
    let connection = Connection::connect_with_config(config)
        .await
        .map_err(failure)?;
    CONNECTION.put((), Some(Arc::new(connection)));
    Ok(())
}

async fn open(name: String, mode: Mode) -> Result<(), Failure> {
    let channel = borrow(&CONNECTION, &())?
        .open_channel()
        .await
        .map_err(failure)?;
    match mode {
        Mode::Plain => {}
        Mode::Confirm => channel.confirm_select().await.map_err(failure)?,
        Mode::Tx => channel.tx_select().await.map_err(failure)?,
    }
    let mut returns = channel.returns()?;
    MODES.put(name.clone(), mode);
    CHANNELS.put(name.clone(), Some(Arc::new(channel)));
    tokio::spawn(async move {
        while let Some(returned) = returns.next().await {
            Event::Return {
                channel: &name,
                body: &returned.body,
            }
            .report();
        }
    });
    Ok(())
}

async fn publish(call: Publish) -> Result<Answer, Failure> {
    let mut properties = BasicProperties::new();
    properties.message_id = call.message_id.map(ShortStr::try_from).transpose()?;
    properties.headers = call.headers.map(to_table).transpose()?;
    let channel = borrow(&CHANNELS, &call.channel)?;
    let (exchange, key) = (&call.exchange, &call.routing_key);
    if MODES.get(&call.channel)? != Mode::Confirm {
        // Only a publish with a confirm can be mandatory.
        if call.mandatory {
            return Err(Failure::Unsupported);
        }
        let sent = channel.basic_publish(exchange, key, call.body, properties);
        return sent.await.map(|()| Answer::Ok).map_err(failure);
    }
    let sent =
        channel.basic_publish_confirmed(exchange, key, call.body, properties, call.mandatory);
    let confirm = sent.await.map_err(failure)?;
    // The confirm does not borrow the channel, so the application may close it meanwhile.
    drop(channel);
    Ok(match confirm.await.map_err(failure)? {
        Confirmation::Acked => Answer::Acked,
        Confirmation::Nacked { .. } => Answer::Nacked,
    })
}

async fn consume(name: String, queue: String) -> Result<(), Failure> {
    let started = borrow(&CHANNELS, &name)?
        .basic_consume(&queue, "", ConsumeOpts::default())
        .await;
    let mut consumer = started.map_err(failure)?;
    CONSUMER_TAGS.put((name.clone(), queue.clone()), consumer.tag().to_owned());
    tokio::spawn(async move {
        let (channel, queue) = (name.as_str(), queue.as_str());
        while let Some(delivery) = consumer.next().await {
            let message = message!(delivery);
            RECEIVED.put(
                (name.clone(), message.tag),
                Arc::new(Received::Delivered(delivery)),
            );
            Event::Delivery {
                channel,
                queue,
                message,
            }
            .report();
        }
        Event::Cancelled { channel, queue }.report();
    });
    Ok(())
}

fn failure(error: Error) -> Failure {
    match error {
        // 0 stands for an ending without a reply code.
        Error::ConnectionClosed { code, .. } | Error::ChannelClosed { code, .. } if code != 0 => {
            Failure::error(error, Some(code))
        }
        _ => error.into(),
    }
}

fn to_table(object: Map<String, Value>) -> Result<Table, Failure> {
    let fields = object.into_iter();
    fields
        .map(|(name, value)| Ok((name.try_into()?, to_field(value)?)))
        .collect()
}

fn to_field(value: Value) -> Result<FieldValue, Failure> {
    Ok(match value {
        Value::Null => FieldValue::Void,
        Value::Bool(flag) => flag.into(),
        Value::Number(number) => support::integer(&number)?.into(),
        Value::String(text) => text.into(),
        Value::Array(items) => {
            FieldValue::Array(items.into_iter().map(to_field).collect::<Result<_, _>>()?)
        }
        Value::Object(object) => to_table(object)?.into(),
    })
}

fn from_string(string: &ShortStr) -> Value {
    lines::text_or_bytes(string.as_bytes())
}

fn from_table(table: &Table) -> Map<String, Value> {
    let fields = table.iter();
    fields
        .map(|(name, field)| (name.to_string(), from_field(field)))
        .collect()
}

fn from_field(field: &FieldValue) -> Value {
    match field {
        FieldValue::Boolean(flag) => (*flag).into(),
        FieldValue::ShortShortInt(number) => (*number).into(),
        FieldValue::ShortShortUint(number) => (*number).into(),
        FieldValue::ShortInt(number) => (*number).into(),
        FieldValue::ShortUint(number) => (*number).into(),
        FieldValue::LongInt(number) => (*number).into(),
        FieldValue::LongUint(number) => (*number).into(),
        FieldValue::LongLongInt(number) => (*number).into(),
        FieldValue::Float(number) => (*number).into(),
        FieldValue::Double(number) => (*number).into(),
        FieldValue::Decimal(scale, digits) => support::decimal(*scale, *digits),
        FieldValue::Timestamp(seconds) => (*seconds).into(),
        FieldValue::LongStr(text) => lines::text_or_bytes(text.as_bytes()),
        FieldValue::ByteArray(bytes) => lines::bytes(bytes),
        FieldValue::Array(items) => items.iter().map(from_field).collect(),
        FieldValue::Table(table) => from_table(table).into(),
        FieldValue::Void => Value::Null,
    }
}
