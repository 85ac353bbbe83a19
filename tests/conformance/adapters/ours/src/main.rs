//! The adapter that puts [`Connection`], with its default options, before the conformance suite for clients:
//! `amqp-conformance client -- amqp-adapter`.

#[path = "../../lines.rs"]
mod lines;

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, OnceLock};

use amqp_client::codec::{Table, Value};
use amqp_client::{
    Acker, Channel, ConfirmChannel, ConnectOptions, Connection, Consume, Consumer, Delivery, Error,
    Events, Message, Outcome, QueueDeclare, Returns, TxChannel,
};
use futures_util::StreamExt;
use serde_json::{Map, Value as Json, json};
use tokio::sync::{Mutex, RwLock, mpsc, oneshot};

use lines::{Answer, Call, Connect, Event, Failure, Mode, Publish};

const OFFERS: &[&str] = &[
    "concurrent-calls",
    "confirm-outcomes",
    "return-outcomes",
    "return-events",
    "cancel-events",
    "close-events",
    "blocked-events",
];

#[tokio::main]
async fn main() {
    let adapter = Arc::new(Adapter::default());
    let client = concat!("amqp-client ", env!("CARGO_PKG_VERSION"));
    lines::serve(client, OFFERS, |call| adapter.clone().perform(call)).await
}

/// What an application would keep. Nothing is dropped, because a drop can send frames.
#[derive(Default)]
struct Adapter {
    connection: OnceLock<Connection>,
    channels: Kept<String, Arc<AnyChannel>>,
    /// By channel and queue.
    consumers: Kept<(String, String), mpsc::Sender<Cancel>>,
    /// By channel and tag.
    deliveries: Kept<(String, u64), Acker>,
}

/// Asks the task that owns a consumer to cancel it.
type Cancel = oneshot::Sender<Result<(), Error>>;

enum AnyChannel {
    Plain(Channel),
    Confirm(ConfirmChannel),
    /// The end of a transaction needs the channel for itself.
    Tx(RwLock<TxChannel>),
}

/// Makes a call that channels of every mode have.
macro_rules! in_any_mode {
    ($any:expr, $($call:tt)+) => {
        match &*$any {
            AnyChannel::Plain(channel) => channel.$($call)+,
            AnyChannel::Confirm(channel) => channel.$($call)+,
            AnyChannel::Tx(channel) => channel.read().await.$($call)+,
        }
    };
}

impl Adapter {
    async fn perform(self: Arc<Self>, call: Call) -> Result<Answer, Failure> {
        match call {
            Call::Connect(connect) => self.connect(connect).await?,
            Call::Open { channel, mode } => self.open(channel, mode).await?,
            Call::Declare { channel, queue } => {
                let any = self.channels.get(&channel).await?;
                let info = in_any_mode!(any, queue_declare(QueueDeclare::new(queue)).await);
                let messages = info.map_err(failure)?.message_count;
                return Ok(Answer::Declared { messages });
            }
            Call::Publish(publish) => return self.publish(publish).await,
            Call::Consume { channel, queue } => {
                let any = self.channels.get(&channel).await?;
                let consumer =
                    in_any_mode!(any, consume(Consume::new(&*queue)).await).map_err(failure)?;
                let (cancel, cancels) = mpsc::channel(1);
                self.consumers
                    .put((channel.clone(), queue.clone()), cancel)
                    .await;
                tokio::spawn(self.consume(channel, queue, consumer, cancels));
            }
            Call::Cancel { channel, queue } => {
                let (cancel, cancelled) = oneshot::channel();
                self.consumers
                    .get(&(channel, queue))
                    .await?
                    .send(cancel)
                    .await
                    .map_err(Failure::mistake)?;
                cancelled
                    .await
                    .map_err(Failure::mistake)?
                    .map_err(failure)?;
            }
            Call::Get { channel, queue } => {
                let any = self.channels.get(&channel).await?;
                let message = match in_any_mode!(any, get(queue).await).map_err(failure)? {
                    Some(got) => Some(self.receive(&channel, got.delivery).await),
                    None => None,
                };
                return Ok(Answer::Got { message });
            }
            Call::Ack {
                channel,
                tag,
                multiple,
            } => {
                let settle = if multiple {
                    Acker::ack_multiple
                } else {
                    Acker::ack
                };
                settle(&self.deliveries.get(&(channel, tag)).await?).map_err(failure)?;
            }
            Call::Reject {
                channel,
                tag,
                requeue,
            } => {
                let settle = if requeue {
                    Acker::requeue
                } else {
                    Acker::reject
                };
                settle(&self.deliveries.get(&(channel, tag)).await?).map_err(failure)?;
            }
            Call::Commit { channel } => {
                let any = self.channels.get(&channel).await?;
                let committed = any.tx()?.write().await.commit().await.map_err(failure)?;
                if !committed.returned.is_empty() {
                    return Ok(Answer::Returned);
                }
            }
            Call::Rollback { channel } => {
                let any = self.channels.get(&channel).await?;
                any.tx()?.write().await.rollback().await.map_err(failure)?;
            }
            Call::CloseChannel { channel } => {
                let any = self.channels.get(&channel).await?;
                in_any_mode!(any, close().await).map_err(failure)?;
            }
            Call::Close => self.connection()?.close().await.map_err(failure)?,
            Call::Unknown => return Err(Failure::Unsupported),
        }
        Ok(Answer::Ok)
    }

    fn connection(&self) -> Result<&Connection, Failure> {
        self.connection
            .get()
            .ok_or_else(|| Failure::mistake("there is no connection"))
    }

    async fn connect(&self, connect: Connect) -> Result<(), Failure> {
        let mut options = ConnectOptions::try_from(connect.url)?;
        if let Some(seconds) = connect.heartbeat {
            options = options.heartbeat(seconds);
        }
        let connection = Connection::open(options).await.map_err(failure)?;
        tokio::spawn(watch_connection(connection.events()));
        self.connection
            .set(connection)
            .map_err(|_| Failure::mistake("there is a connection already"))
    }

    async fn open(&self, name: String, mode: Mode) -> Result<(), Failure> {
        let channel = self.connection()?.open_channel().await.map_err(failure)?;
        let any = Arc::new(match mode {
            Mode::Plain => AnyChannel::Plain(channel),
            Mode::Confirm => AnyChannel::Confirm(channel.confirm_select().await.map_err(failure)?),
            Mode::Tx => AnyChannel::Tx(channel.tx_select().await.map_err(failure)?.into()),
        });
        tokio::spawn(watch_channel(name.clone(), in_any_mode!(any, returns())));
        self.channels.put(name, any).await;
        Ok(())
    }

    async fn publish(&self, publish: Publish) -> Result<Answer, Failure> {
        let mut message = Message::new(publish.body);
        if publish.mandatory {
            message = message.mandatory();
        }
        if let Some(id) = publish.message_id {
            message = message.message_id(id);
        }
        if let Some(headers) = publish.headers {
            message = message.headers(Table::from_serde(&headers)?);
        }
        let (exchange, key) = (publish.exchange, publish.routing_key);
        let sent = match &*self.channels.get(&publish.channel).await? {
            AnyChannel::Plain(channel) => channel.publish(exchange, key, message).await,
            AnyChannel::Tx(channel) => channel.read().await.publish(exchange, key, message).await,
            AnyChannel::Confirm(channel) => {
                let confirm = channel.publish(exchange, key, message).await;
                return match confirm.map_err(failure)?.await {
                    Outcome::Acked => Ok(Answer::Acked),
                    Outcome::Nacked(_) => Ok(Answer::Nacked),
                    Outcome::Returned(_) => Ok(Answer::Returned),
                    unknown @ Outcome::Unknown { .. } => Err(Failure::error(
                        &unknown,
                        unknown.closed().map(|closed| closed.code.0),
                    )),
                };
            }
        };
        sent.map(|()| Answer::Ok).map_err(failure)
    }

    async fn consume(
        self: Arc<Self>,
        channel: String,
        queue: String,
        mut consumer: Consumer,
        mut cancels: mpsc::Receiver<Cancel>,
    ) {
        let (channel, queue) = (channel.as_str(), queue.as_str());
        let mut ended = false;
        loop {
            tokio::select! {
                next = consumer.next(), if !ended => match next {
                    Some(Ok(delivery)) => {
                        let message = self.receive(channel, delivery).await;
                        Event::Delivery { channel, queue, message }.report();
                    }
                    Some(Err(_)) | None => {
                        ended = true;
                        if consumer.is_cancelled_by_server() {
                            Event::Cancelled { channel, queue }.report();
                        }
                    }
                },
                Some(cancel) = cancels.recv() => drop(cancel.send(consumer.cancel().await)),
                else => return,
            }
        }
    }

    async fn receive(&self, channel: &str, delivery: Delivery) -> lines::Message {
        let tag = delivery.tag().number();
        self.deliveries
            .put((channel.to_owned(), tag), delivery.acker())
            .await;
        lines::Message {
            tag,
            redelivered: delivery.redelivered(),
            routing_key: lines::text_or_bytes(delivery.routing_key().as_bytes()),
            body: delivery.body().to_vec(),
            message_id: delivery
                .message_id()
                .map(|id| lines::text_or_bytes(id.as_bytes())),
            headers: delivery.headers().ok().as_ref().map(table),
        }
    }
}

impl AnyChannel {
    fn tx(&self) -> Result<&RwLock<TxChannel>, Failure> {
        match self {
            Self::Tx(channel) => Ok(channel),
            Self::Plain(_) | Self::Confirm(_) => Err(Failure::Unsupported),
        }
    }
}

async fn watch_connection(mut events: Events) {
    while let Some(event) = events.next().await {
        match event {
            amqp_client::Event::Blocked(_) => Event::Blocked.report(),
            amqp_client::Event::Unblocked => Event::Unblocked.report(),
            amqp_client::Event::Closed(_) => Event::Closed { channel: None }.report(),
            _ => {}
        }
    }
}

async fn watch_channel(name: String, mut returns: Returns) {
    while let Some(returned) = returns.next().await {
        if let Ok(returned) = returned {
            let body = returned.publication.message.body();
            Event::Return {
                channel: &name,
                body,
            }
            .report();
        }
    }
    // The stream of returns ends with its channel.
    Event::Closed {
        channel: Some(&name),
    }
    .report();
}

fn failure(error: impl Into<Error>) -> Failure {
    let error = error.into();
    Failure::error(&error, error.closed().map(|closed| closed.code.0))
}

fn table(table: &Table<'_>) -> Map<String, Json> {
    let fields = table.iter();
    fields
        .map(|(name, field)| {
            (
                String::from_utf8_lossy(name.as_bytes()).into(),
                value(&field),
            )
        })
        .collect()
}

fn value(field: &Value<'_>) -> Json {
    match field {
        Value::Bool(flag) => json!(flag),
        Value::I8(_)
        | Value::U8(_)
        | Value::I16(_)
        | Value::U16(_)
        | Value::I32(_)
        | Value::U32(_)
        | Value::I64(_) => json!(field.as_i64()),
        Value::F32(_) | Value::F64(_) => json!(field.as_f64()),
        Value::Decimal(decimal) => {
            json!(f64::from(decimal.value) / 10_f64.powi(decimal.scale.into()))
        }
        Value::LongStr(string) => lines::text_or_bytes(string.as_bytes()),
        Value::Bytes(bytes) => lines::bytes(bytes.as_bytes()),
        Value::Timestamp(seconds) => json!(seconds),
        Value::Array(items) => items.iter().map(|item| value(&item)).collect(),
        Value::Table(fields) => table(fields).into(),
        Value::Void => Json::Null,
    }
}

/// Objects of the client, by the names that the suite has for them.
struct Kept<K, V>(Mutex<HashMap<K, V>>);

impl<K, V> Default for Kept<K, V> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Eq + Hash + std::fmt::Debug, V: Clone> Kept<K, V> {
    async fn put(&self, key: K, value: V) {
        self.0.lock().await.insert(key, value);
    }

    async fn get(&self, key: &K) -> Result<V, Failure> {
        let value = self.0.lock().await.get(key).cloned();
        value.ok_or_else(|| Failure::mistake(format!("{key:?} is not known")))
    }
}
