//! The adapter for lapin.
//!
//! It does not offer `return-events`: lapin documents returned messages only for channels with confirms.

#[path = "../../../lines.rs"]
mod lines;
#[path = "../support.rs"]
mod support;

use std::pin::pin;
use std::sync::Arc;

use futures_util::StreamExt;
use lapin::message::Delivery;
use lapin::options::{
    BasicAckOptions, BasicPublishOptions, BasicRejectOptions, QueueDeclareOptions,
};
use lapin::types::{AMQPValue, FieldTable, ShortString};
use lapin::uri::AMQPUri;
use lapin::{Acker, BasicProperties, Channel, Confirmation, Connection, ErrorKind};
use serde_json::{Map, Value};

use lines::{Answer, Call, Connect, Event, Failure, Message, Mode, Publish};
use support::Kept;

static CONNECTION: Kept<(), Arc<Connection>> = Kept::new();
static CHANNELS: Kept<String, Channel> = Kept::new();
static CONSUMER_TAGS: Kept<(String, String), ShortString> = Kept::new();
static ACKERS: Kept<(String, u64), Acker> = Kept::new();

#[tokio::main]
async fn main() {
    let offers = [
        "concurrent-calls",
        "confirm-outcomes",
        "return-outcomes",
        "cancel-events",
        "close-events",
        "blocked-events",
    ];
    lines::serve("lapin 4.13.1", &offers, perform).await
}

async fn perform(call: Call) -> Result<Answer, Failure> {
    match call {
        Call::Connect(call) => connect(call).await?,
        Call::Open { channel, mode } => open(channel, mode).await?,
        Call::Declare { channel, queue } => {
            let (channel, options) = (CHANNELS.get(&channel)?, QueueDeclareOptions::durable());
            let declared =
                channel.queue_declare(ShortString::try_new(queue)?, options, FieldTable::default());
            let messages = declared.await.map_err(failure)?.message_count();
            return Ok(Answer::Declared { messages });
        }
        Call::Publish(call) => return publish(call).await,
        Call::Consume { channel, queue } => consume(channel, queue).await?,
        Call::Cancel { channel, queue } => {
            let tag = CONSUMER_TAGS.get(&(channel.clone(), queue))?;
            let channel = CHANNELS.get(&channel)?;
            let cancelled = channel.basic_cancel(tag, Default::default());
            cancelled.await.map_err(failure)?;
        }
        Call::Get {
            channel: name,
            queue,
        } => {
            let channel = CHANNELS.get(&name)?;
            let got = channel.basic_get(ShortString::try_new(queue)?, Default::default());
            let message = got
                .await
                .map_err(failure)?
                .map(|got| receive(&name, got.delivery));
            return Ok(Answer::Got { message });
        }
        Call::Ack {
            channel,
            tag,
            multiple,
        } => {
            let acker = ACKERS.get(&(channel, tag))?;
            settled(acker.ack(BasicAckOptions { multiple }).await)?;
        }
        Call::Reject {
            channel,
            tag,
            requeue,
        } => {
            let acker = ACKERS.get(&(channel, tag))?;
            settled(acker.reject(BasicRejectOptions { requeue }).await)?;
        }
        Call::Commit { channel } => CHANNELS.get(&channel)?.tx_commit().await.map_err(failure)?,
        Call::Rollback { channel } => CHANNELS
            .get(&channel)?
            .tx_rollback()
            .await
            .map_err(failure)?,
        Call::CloseChannel { channel } => {
            let channel = CHANNELS.get(&channel)?;
            channel.close(200, "OK".into()).await.map_err(failure)?;
        }
        Call::Close => {
            let connection = CONNECTION.get(&())?;
            connection.close(200, "OK".into()).await.map_err(failure)?;
        }
        Call::Unknown => return Err(Failure::Unsupported),
    }
    Ok(Answer::Ok)
}

async fn connect(call: Connect) -> Result<(), Failure> {
    let mut uri: AMQPUri = call.url.parse()?;
    uri.query.heartbeat = call.heartbeat;
    let connection = Connection::connect_uri(uri, Default::default())
        .await
        .map_err(failure)?;
    let (events, status) = (connection.events_listener(), connection.status().clone());
    tokio::spawn(async move {
        let mut events = pin!(events);
        while let Some(event) = events.next().await {
            match event {
                lapin::Event::ConnectionBlocked(_) => Event::Blocked.report(),
                lapin::Event::ConnectionUnblocked => Event::Unblocked.report(),
                // An error does not say what has ended. The status does.
                _ => {}
            }
        }
    });
    support::watch(None, move || status.connected());
    CONNECTION.put((), Arc::new(connection));
    Ok(())
}

async fn open(name: String, mode: Mode) -> Result<(), Failure> {
    let channel = CONNECTION
        .get(&())?
        .create_channel()
        .await
        .map_err(failure)?;
    let status = channel.status().clone();
    support::watch(Some(name.clone()), move || status.connected());
    CHANNELS.put(name, channel.clone());
    match mode {
        Mode::Plain => Ok(()),
        Mode::Confirm => channel
            .confirm_select(Default::default())
            .await
            .map_err(failure),
        Mode::Tx => channel.tx_select().await.map_err(failure),
    }
}

async fn publish(call: Publish) -> Result<Answer, Failure> {
    let mut properties = BasicProperties::default();
    if let Some(id) = call.message_id {
        properties = properties.with_message_id(ShortString::try_new(id)?);
    }
    if let Some(headers) = call.headers {
        properties = properties.with_headers(to_table(headers)?);
    }
    let options = BasicPublishOptions {
        mandatory: call.mandatory,
        immediate: false,
    };
    let exchange = ShortString::try_new(call.exchange)?;
    let routing_key = ShortString::try_new(call.routing_key)?;
    let channel = CHANNELS.get(&call.channel)?;
    let sent = channel.basic_publish(exchange, routing_key, options, &call.body, properties);
    let confirm = sent.await.map_err(failure)?;
    Ok(match confirm.await.map_err(failure)? {
        Confirmation::NotRequested => Answer::Ok,
        Confirmation::Ack(None) => Answer::Acked,
        Confirmation::Ack(Some(_)) => Answer::Returned,
        Confirmation::Nack(_) => Answer::Nacked,
    })
}

async fn consume(name: String, queue: String) -> Result<(), Failure> {
    let mut consumer = CHANNELS
        .get(&name)?
        .basic_consume(
            ShortString::try_new(&queue)?,
            "".into(),
            Default::default(),
            FieldTable::default(),
        )
        .await
        .map_err(failure)?;
    CONSUMER_TAGS.put((name.clone(), queue.clone()), consumer.tag());
    tokio::spawn(async move {
        let (channel, queue) = (name.as_str(), queue.as_str());
        while let Some(Ok(delivery)) = consumer.next().await {
            let message = receive(channel, delivery);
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

fn receive(channel: &str, delivery: Delivery) -> Message {
    ACKERS.put((channel.to_owned(), delivery.delivery_tag), delivery.acker);
    let properties = delivery.properties;
    Message {
        tag: delivery.delivery_tag,
        redelivered: delivery.redelivered,
        routing_key: delivery.routing_key.as_str().into(),
        body: delivery.data,
        message_id: properties
            .message_id()
            .as_ref()
            .map(|id| id.as_str().into()),
        headers: properties.headers().as_ref().map(from_table),
    }
}

/// `Ok(false)` is how an `Acker` says that it has sent nothing.
fn settled(result: lapin::Result<bool>) -> Result<(), Failure> {
    let sent = result.map_err(failure)?;
    sent.then_some(())
        .ok_or_else(|| "the acker is used or poisoned".into())
}

fn failure(error: lapin::Error) -> Failure {
    match error.kind() {
        ErrorKind::ProtocolError(reply) => Failure::error(&error, Some(reply.get_id())),
        _ => error.into(),
    }
}

fn to_table(object: Map<String, Value>) -> Result<FieldTable, Failure> {
    let mut table = FieldTable::default();
    for (name, value) in object {
        table.insert(ShortString::try_new(name)?, to_field(value)?);
    }
    Ok(table)
}

fn to_field(value: Value) -> Result<AMQPValue, Failure> {
    Ok(match value {
        Value::Null => AMQPValue::Void,
        Value::Bool(flag) => AMQPValue::Boolean(flag),
        Value::Number(number) => AMQPValue::LongLongInt(support::integer(&number)?),
        Value::String(text) => AMQPValue::LongString(text.into()),
        Value::Array(items) => {
            let items: Result<Vec<_>, _> = items.into_iter().map(to_field).collect();
            AMQPValue::FieldArray(items?.into())
        }
        Value::Object(object) => AMQPValue::FieldTable(to_table(object)?),
    })
}

fn from_table(table: &FieldTable) -> Map<String, Value> {
    let fields = table.inner().iter();
    fields
        .map(|(name, field)| (name.to_string(), from_field(field)))
        .collect()
}

fn from_field(field: &AMQPValue) -> Value {
    match field {
        AMQPValue::Boolean(flag) => (*flag).into(),
        AMQPValue::ShortShortInt(number) => (*number).into(),
        AMQPValue::ShortShortUInt(number) => (*number).into(),
        AMQPValue::ShortInt(number) => (*number).into(),
        AMQPValue::ShortUInt(number) => (*number).into(),
        AMQPValue::LongInt(number) => (*number).into(),
        AMQPValue::LongUInt(number) => (*number).into(),
        AMQPValue::LongLongInt(number) => (*number).into(),
        AMQPValue::Float(number) => (*number).into(),
        AMQPValue::Double(number) => (*number).into(),
        AMQPValue::DecimalValue(number) => support::decimal(number.scale, number.value),
        AMQPValue::Timestamp(seconds) => (*seconds).into(),
        AMQPValue::ShortString(text) => text.as_str().into(),
        AMQPValue::LongString(text) => lines::text_or_bytes(text.as_bytes()),
        AMQPValue::ByteArray(bytes) => lines::bytes(bytes.as_slice()),
        AMQPValue::FieldArray(items) => items.as_slice().iter().map(from_field).collect(),
        AMQPValue::FieldTable(table) => from_table(table).into(),
        AMQPValue::Void => Value::Null,
    }
}
