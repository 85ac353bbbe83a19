//! The adapter for amqprs.
//!
//! It does not offer `concurrent-calls`, because amqprs advises against using a channel from several tasks.

#[path = "../../../lines.rs"]
mod lines;
#[path = "../support.rs"]
mod support;

use amqprs::callbacks::{ChannelCallback, ConnectionCallback};
use amqprs::channel::{
    BasicAckArguments, BasicCancelArguments, BasicConsumeArguments, BasicGetArguments,
    BasicPublishArguments, BasicRejectArguments, Channel, ConfirmSelectArguments, ConsumerMessage,
    QueueDeclareArguments,
};
use amqprs::connection::{Connection, OpenConnectionArguments};
use amqprs::error::Error;
use amqprs::{
    Ack, BasicProperties, Cancel, Close, CloseChannel, FieldTable, FieldValue, Nack, Return,
};
use async_trait::async_trait;
use serde_json::{Map, Value, json};

use lines::{Answer, Call, Connect, Event, Failure, Message, Mode, Publish};
use support::Kept;

static CONNECTION: Kept<(), Connection> = Kept::new();
static CHANNELS: Kept<String, Channel> = Kept::new();
static CONSUMER_TAGS: Kept<(String, String), String> = Kept::new();

#[tokio::main]
async fn main() {
    let offers = [
        "confirm-events",
        "return-events",
        "cancel-events",
        "close-events",
        "blocked-events",
    ];
    lines::serve("amqprs 2.1.5", &offers, perform).await
}

async fn perform(call: Call) -> Result<Answer, Failure> {
    match call {
        Call::Connect(call) => connect(call).await?,
        Call::Open { channel, mode } => open(channel, mode).await?,
        Call::Declare { channel, queue } => {
            let arguments = QueueDeclareArguments::durable_client_named(&queue);
            let declared = CHANNELS.get(&channel)?.queue_declare(arguments).await?;
            let (_, messages, _) =
                declared.ok_or_else(|| Failure::mistake("declared with no-wait"))?;
            return Ok(Answer::Declared { messages });
        }
        Call::Publish(call) => publish(call).await?,
        Call::Consume { channel, queue } => consume(channel, queue).await?,
        Call::Cancel { channel, queue } => {
            let arguments =
                BasicCancelArguments::new(&CONSUMER_TAGS.get(&(channel.clone(), queue))?);
            CHANNELS.get(&channel)?.basic_cancel(arguments).await?;
        }
        Call::Get { channel, queue } => {
            let got = CHANNELS
                .get(&channel)?
                .basic_get(BasicGetArguments::new(&queue))
                .await?;
            let message = got.map(|(get, properties, body)| {
                message(
                    get.delivery_tag(),
                    get.redelivered(),
                    get.routing_key(),
                    &properties,
                    body,
                )
            });
            return Ok(Answer::Got { message });
        }
        Call::Ack {
            channel,
            tag,
            multiple,
        } => {
            let arguments = BasicAckArguments::new(tag, multiple);
            CHANNELS.get(&channel)?.basic_ack(arguments).await?;
        }
        Call::Reject {
            channel,
            tag,
            requeue,
        } => {
            let arguments = BasicRejectArguments::new(tag, requeue);
            CHANNELS.get(&channel)?.basic_reject(arguments).await?;
        }
        Call::Commit { channel } => CHANNELS.get(&channel)?.tx_commit().await?,
        Call::Rollback { channel } => CHANNELS.get(&channel)?.tx_rollback().await?,
        Call::CloseChannel { channel } => CHANNELS.get(&channel)?.close().await?,
        Call::Close => CONNECTION.get(&())?.close().await?,
        Call::Unknown => return Err(Failure::Unsupported),
    }
    Ok(Answer::Ok)
}

async fn connect(call: Connect) -> Result<(), Failure> {
    let mut arguments =
        OpenConnectionArguments::new(&call.host, call.port, &call.user, &call.password);
    arguments.virtual_host(&call.vhost);
    if let Some(seconds) = call.heartbeat {
        arguments.heartbeat(seconds);
    }
    let connection = Connection::open(&arguments).await?;
    connection.register_callback(ConnectionListener).await?;
    CONNECTION.put((), connection.clone());
    support::watch(None, move || connection.is_open());
    Ok(())
}

async fn open(name: String, mode: Mode) -> Result<(), Failure> {
    let channel = CONNECTION.get(&())?.open_channel(None).await?;
    channel
        .register_callback(ChannelListener(name.clone()))
        .await?;
    CHANNELS.put(name.clone(), channel.clone());
    match mode {
        Mode::Plain => {}
        Mode::Confirm => {
            channel
                .confirm_select(ConfirmSelectArguments::default())
                .await?
        }
        Mode::Tx => channel.tx_select().await?,
    }
    support::watch(Some(name), move || channel.is_open());
    Ok(())
}

async fn publish(call: Publish) -> Result<(), Failure> {
    let mut properties = BasicProperties::default();
    if let Some(id) = call.message_id {
        properties.with_message_id(&id);
    }
    if let Some(headers) = call.headers {
        properties.with_headers(to_table(headers)?);
    }
    let mut arguments = BasicPublishArguments::new(&call.exchange, &call.routing_key);
    arguments.mandatory(call.mandatory);
    let channel = CHANNELS.get(&call.channel)?;
    Ok(channel
        .basic_publish(properties, call.body, arguments)
        .await?)
}

async fn consume(name: String, queue: String) -> Result<(), Failure> {
    let arguments = BasicConsumeArguments::new(&queue, "");
    let (tag, mut deliveries) = CHANNELS.get(&name)?.basic_consume_rx(arguments).await?;
    CONSUMER_TAGS.put((name.clone(), queue.clone()), tag);
    tokio::spawn(async move {
        let (channel, queue) = (name.as_str(), queue.as_str());
        // amqprs promises that each of the three parts is there.
        while let Some(ConsumerMessage {
            deliver: Some(deliver),
            basic_properties: Some(properties),
            content: Some(body),
            ..
        }) = deliveries.recv().await
        {
            let (tag, key) = (deliver.delivery_tag(), deliver.routing_key());
            let message = message(tag, deliver.redelivered(), key, &properties, body);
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

/// Its `close` reports nothing, because the flag `is_open` also covers a lost connection.
struct ConnectionListener;

#[async_trait]
impl ConnectionCallback for ConnectionListener {
    async fn close(&mut self, _: &Connection, _: Close) -> Result<(), Error> {
        Ok(())
    }

    async fn blocked(&mut self, _: &Connection, _: String) {
        Event::Blocked.report();
    }

    async fn unblocked(&mut self, _: &Connection) {
        Event::Unblocked.report();
    }

    async fn secret_updated(&mut self, _: &Connection) {}
}

/// Holds the channel's name. A close shows in the flag `is_open`, and a cancel in the end of the deliveries.
struct ChannelListener(String);

#[async_trait]
impl ChannelCallback for ChannelListener {
    async fn close(&mut self, _: &Channel, _: CloseChannel) -> Result<(), Error> {
        Ok(())
    }

    async fn cancel(&mut self, _: &Channel, _: Cancel) -> Result<(), Error> {
        Ok(())
    }

    async fn flow(&mut self, _: &Channel, active: bool) -> Result<bool, Error> {
        Ok(active)
    }

    async fn publish_ack(&mut self, _: &Channel, ack: Ack) {
        Event::Ack {
            channel: &self.0,
            number: ack.delivery_tag(),
            multiple: ack.mutiple(),
        }
        .report();
    }

    async fn publish_nack(&mut self, _: &Channel, nack: Nack) {
        Event::Nack {
            channel: &self.0,
            number: nack.delivery_tag(),
            multiple: nack.multiple(),
        }
        .report();
    }

    async fn publish_return(&mut self, _: &Channel, _: Return, _: BasicProperties, body: Vec<u8>) {
        let (channel, body) = (self.0.as_str(), body.as_slice());
        Event::Return { channel, body }.report();
    }
}

fn message(
    tag: u64,
    redelivered: bool,
    routing_key: &str,
    properties: &BasicProperties,
    body: Vec<u8>,
) -> Message {
    Message {
        tag,
        redelivered,
        routing_key: routing_key.into(),
        body,
        message_id: properties.message_id().map(|id| id.as_str().into()),
        headers: properties.headers().map(from_table),
    }
}

fn to_table(object: Map<String, Value>) -> Result<FieldTable, Failure> {
    let mut table = FieldTable::new();
    for (name, value) in object {
        table.insert(name.try_into()?, to_field(value)?);
    }
    Ok(table)
}

fn to_field(value: Value) -> Result<FieldValue, Failure> {
    Ok(match value {
        Value::Null => FieldValue::V,
        Value::Bool(flag) => flag.into(),
        Value::Number(number) => FieldValue::l(support::integer(&number)?),
        Value::String(text) => text.into(),
        Value::Array(items) => {
            let items: Result<Vec<_>, _> = items.into_iter().map(to_field).collect();
            FieldValue::A(items?.try_into()?)
        }
        Value::Object(object) => to_table(object)?.into(),
    })
}

fn from_table(table: &FieldTable) -> Map<String, Value> {
    let fields = table.as_ref().iter();
    fields
        .map(|(name, field)| (name.to_string(), from_field(field)))
        .collect()
}

fn from_field(field: &FieldValue) -> Value {
    match field {
        FieldValue::t(flag) => (*flag).into(),
        FieldValue::b(number) => (*number).into(),
        FieldValue::B(number) => (*number).into(),
        FieldValue::s(number) => (*number).into(),
        FieldValue::u(number) => (*number).into(),
        FieldValue::I(number) => (*number).into(),
        FieldValue::i(number) => (*number).into(),
        FieldValue::l(number) => (*number).into(),
        FieldValue::f(number) => (*number).into(),
        FieldValue::d(number) => (*number).into(),
        // A decimal has no getters, but it serializes as its two parts.
        FieldValue::D(number) => serde_json::from_value::<(u8, i32)>(json!(number))
            .map_or(Value::Null, |(scale, digits)| {
                support::decimal(scale, digits)
            }),
        FieldValue::T(seconds) => (*seconds).into(),
        FieldValue::S(text) => text.to_string().into(),
        FieldValue::x(bytes) => lines::bytes(&Vec::from(bytes.clone())),
        FieldValue::A(items) => Vec::from(items.clone()).iter().map(from_field).collect(),
        FieldValue::F(table) => from_table(table).into(),
        FieldValue::V => Value::Null,
    }
}
