//! The adapter for bunny-rs.
//!
//! Calls need `&mut Channel`, so those of one channel take turns. A publish waits for its confirm after its turn.

#[path = "../../../lines.rs"]
mod lines;
#[path = "../support.rs"]
mod support;

use std::sync::Arc;

use bunny_rs::{
    BasicProperties, Channel, ChannelEvent, Connection, ConnectionError, ConnectionEvent,
    ConnectionOptions, ConsumeOptions, Consumer, ConsumerHandle, Delivery, FieldTable, FieldValue,
    PublishOptions,
};
use futures_util::FutureExt;
use serde_json::{Map, Value};
use tokio::sync::{Mutex, OwnedMutexGuard};

use lines::{Answer, Call, Connect, Event, Failure, Message, Mode, Publish};
use support::Kept;

static CONNECTION: Kept<(), Connection> = Kept::new();
static CHANNELS: Kept<String, Arc<Mutex<Channel>>> = Kept::new();
static CONSUMERS: Kept<(String, String), ConsumerHandle> = Kept::new();

#[tokio::main]
async fn main() {
    let offers = [
        "concurrent-calls",
        "confirm-outcomes",
        "return-events",
        "cancel-events",
        "close-events",
        "blocked-events",
    ];
    lines::serve("bunny-rs 0.10.0", &offers, perform).await
}

async fn perform(call: Call) -> Result<Answer, Failure> {
    match call {
        Call::Connect(call) => connect(call).await?,
        Call::Open { channel, mode } => open(channel, mode).await?,
        Call::Declare { channel, queue } => {
            let declared = turn(&channel).await?.durable_queue(&queue).await;
            let messages = declared.map_err(failure)?.message_count;
            return Ok(Answer::Declared { messages });
        }
        Call::Publish(call) => return publish(call).await,
        Call::Consume { channel, queue } => consume(channel, queue).await?,
        Call::Cancel { channel, queue } => CONSUMERS.take(&(channel, queue))?.cancel(),
        Call::Get { channel, queue } => {
            let got = turn(&channel).await?.basic_get(&queue, false).await;
            let message = got.map_err(failure)?.as_ref().map(message);
            return Ok(Answer::Got { message });
        }
        Call::Ack {
            channel,
            tag,
            multiple,
        } => {
            let channel = turn(&channel).await?;
            channel.basic_ack(tag, multiple).await.map_err(failure)?;
        }
        Call::Reject {
            channel,
            tag,
            requeue,
        } => {
            let channel = turn(&channel).await?;
            channel.basic_reject(tag, requeue).await.map_err(failure)?;
        }
        Call::Commit { channel } => {
            let committed = turn(&channel).await?.tx_commit().await;
            report_returns(&channel);
            committed.map_err(failure)?;
        }
        Call::Rollback { channel } => turn(&channel).await?.tx_rollback().await.map_err(failure)?,
        Call::CloseChannel { channel } => turn(&channel).await?.close().await.map_err(failure)?,
        Call::Close => CONNECTION.get(&())?.close().await.map_err(failure)?,
        Call::Unknown => return Err(Failure::Unsupported),
    }
    Ok(Answer::Ok)
}

async fn turn(channel: &String) -> Result<OwnedMutexGuard<Channel>, Failure> {
    Ok(CHANNELS.get(channel)?.lock_owned().await)
}

async fn connect(call: Connect) -> Result<(), Failure> {
    let mut options = ConnectionOptions::from_uri(&call.url)?;
    options.heartbeat = call.heartbeat.unwrap_or(options.heartbeat);
    options.recovery.enabled = false;
    let connection = Connection::open(options).await.map_err(failure)?;
    let mut events = connection.events();
    tokio::spawn(async move {
        while let Ok(event) = events.recv().await {
            match event {
                ConnectionEvent::Blocked(_) => Event::Blocked.report(),
                ConnectionEvent::Unblocked => Event::Unblocked.report(),
                _ => {}
            }
        }
    });
    CONNECTION.put((), connection.clone());
    support::watch(None, move || connection.is_open());
    Ok(())
}

async fn open(name: String, mode: Mode) -> Result<(), Failure> {
    let mut channel = CONNECTION.get(&())?.open_channel().await.map_err(failure)?;
    let mut events = channel.events();
    match mode {
        Mode::Plain => {}
        Mode::Confirm => channel.confirm_select().await.map_err(failure)?,
        Mode::Tx => channel.tx_select().await.map_err(failure)?,
    }
    CHANNELS.put(name.clone(), Arc::new(Mutex::new(channel)));
    tokio::spawn(async move {
        loop {
            tokio::select! {
                Ok(ChannelEvent::Closed { .. }) = events.recv() => Event::Closed { channel: Some(&name) }.report(),
                () = tokio::time::sleep(support::POLL) => report_returns(&name),
            }
        }
    });
    Ok(())
}

/// Takes only the returns that have arrived, because waiting in `recv_return` would keep other calls from the channel.
fn report_returns(name: &String) {
    if let Ok(shared) = CHANNELS.get(name)
        && let Ok(mut channel) = shared.try_lock()
    {
        while let Some(Some(returned)) = channel.recv_return().now_or_never() {
            Event::Return {
                channel: name,
                body: &returned.body,
            }
            .report();
        }
    }
}

async fn publish(call: Publish) -> Result<Answer, Failure> {
    let mut properties = BasicProperties::default();
    if let Some(id) = call.message_id {
        properties = properties.message_id(id);
    }
    if let Some(headers) = call.headers {
        properties = properties.headers(to_table(headers)?);
    }
    let options = PublishOptions {
        mandatory: call.mandatory,
        properties,
    };
    let sent = turn(&call.channel)
        .await?
        .basic_publish(&call.exchange, &call.routing_key, &options, &call.body)
        .await;
    let Some(confirm) = sent.map_err(failure)? else {
        return Ok(Answer::Ok);
    };
    let outcome = confirm.wait().await;
    report_returns(&call.channel);
    match outcome {
        Ok(()) => Ok(Answer::Acked),
        Err(ConnectionError::PublishNacked) => Ok(Answer::Nacked),
        Err(error) => Err(failure(error)),
    }
}

async fn consume(channel: String, queue: String) -> Result<(), Failure> {
    let listener = Listener {
        channel: channel.clone(),
        queue: queue.clone(),
    };
    let started = turn(&channel)
        .await?
        .basic_consume_with(&queue, "", ConsumeOptions::default(), listener)
        .await;
    CONSUMERS.put((channel, queue), started.map_err(failure)?);
    Ok(())
}

struct Listener {
    channel: String,
    queue: String,
}

impl Consumer for Listener {
    async fn handle_delivery(&mut self, delivery: Delivery) -> Result<(), ConnectionError> {
        let Self { channel, queue } = self;
        let message = message(&delivery);
        Event::Delivery {
            channel,
            queue,
            message,
        }
        .report();
        Ok(())
    }

    async fn handle_cancellation(&mut self, _: &str) {
        let Self { channel, queue } = self;
        Event::Cancelled { channel, queue }.report();
    }
}

fn message(delivery: &Delivery) -> Message {
    Message {
        tag: delivery.delivery_tag,
        redelivered: delivery.redelivered,
        routing_key: delivery.routing_key.as_str().into(),
        body: delivery.body.to_vec(),
        message_id: delivery.message_id().map(Value::from),
        headers: delivery.properties().get_headers().map(from_table),
    }
}

fn failure(error: ConnectionError) -> Failure {
    match error {
        ConnectionError::ConnectionClosed { code, .. }
        | ConnectionError::ChannelClosed { code, .. } => Failure::error(error, Some(code)),
        _ => error.into(),
    }
}

fn to_table(object: Map<String, Value>) -> Result<FieldTable, Failure> {
    let fields = object.into_iter();
    fields
        .map(|(name, value)| Ok((name, to_field(value)?)))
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

fn from_table(table: &FieldTable) -> Map<String, Value> {
    let fields = table.iter();
    fields
        .map(|(name, field)| (name.to_owned(), from_field(field)))
        .collect()
}

fn from_field(field: &FieldValue) -> Value {
    match field {
        FieldValue::Bool(flag) => (*flag).into(),
        FieldValue::I8(number) => (*number).into(),
        FieldValue::U8(number) => (*number).into(),
        FieldValue::I16(number) => (*number).into(),
        FieldValue::U16(number) => (*number).into(),
        FieldValue::I32(number) => (*number).into(),
        FieldValue::U32(number) => (*number).into(),
        FieldValue::I64(number) => (*number).into(),
        FieldValue::F32(number) => (*number).into(),
        FieldValue::F64(number) => (*number).into(),
        FieldValue::Decimal(number) => support::decimal(number.scale, number.value),
        FieldValue::Timestamp(seconds) => (*seconds).into(),
        FieldValue::LongString(text) => lines::text_or_bytes(text),
        FieldValue::ByteArray(bytes) => lines::bytes(bytes),
        FieldValue::Array(items) => items.iter().map(from_field).collect(),
        FieldValue::Table(table) => from_table(table).into(),
        FieldValue::Void => Value::Null,
    }
}
