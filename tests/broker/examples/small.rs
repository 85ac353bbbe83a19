//! A broker in 150 lines: queues on the default exchange, with confirms, returns, acks and
//! prefetch. It chooses no optional feature, so it refuses transactions. Any login works after
//! `cargo run -p amqp-broker --example small -- 127.0.0.1:5673`.

use std::collections::{BTreeMap, VecDeque};
use std::io::Result;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use amqp_codec::server::{Batch, Config, Connection, ConsumerId, Event, Message};
use amqp_codec::server::{Delivered, Outcome, Redelivered};
use amqp_codec::{Method, ReplyCode, ShortStr, queue};
use bytes::Buf;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;

type Name = ShortStr<'static>;
type Queues = BTreeMap<Name, Queue>;

/// A client: its connection, and what wakes the connection's task. A delivery keeps where to requeue its message.
struct Client(Mutex<Connection<(Name, Message)>>, Notify);

#[derive(Default)]
struct Queue {
    /// Messages, and whether they were delivered before.
    messages: VecDeque<(Message, bool)>,
    consumers: VecDeque<(Arc<Client>, ConsumerId)>,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let address = std::env::args().nth(1).unwrap_or("127.0.0.1:5673".into());
    listen(TcpListener::bind(address).await?).await
}

pub(crate) async fn listen(listener: TcpListener) -> Result<()> {
    let queues = Arc::default();
    loop {
        tokio::spawn(serve(listener.accept().await?.0, Arc::clone(&queues)));
    }
}

/// Locks for one step. The order is always queues, then one connection.
fn with<T, R>(mutex: &Mutex<T>, step: impl FnOnce(&mut T) -> R) -> R {
    step(&mut mutex.lock().unwrap_or_else(PoisonError::into_inner))
}

/// Reads, handles and writes until the connection has ended.
async fn serve(mut socket: TcpStream, queues: Arc<Mutex<Queues>>) -> Result<()> {
    let (connection, mut input) = Connection::accept(Arc::new(Config::new(&[])), Instant::now());
    let client = Arc::new(Client(Mutex::new(connection), Notify::new()));
    let (mut reader, mut writer) = socket.split();
    let mut batch = Batch::new();
    loop {
        while let Some(event) = with(&client.0, |it| it.poll(&mut input, Instant::now())) {
            with(&queues, |queues| handle(&client, queues, event));
        }
        let (reads, ended, deadline) = with(&client.0, |it| {
            it.take_output(&mut batch, Instant::now());
            (it.wants_input(), it.has_ended(), it.deadline())
        });
        if ended && batch.is_empty() {
            return writer.shutdown().await;
        }
        let deadline = deadline.unwrap_or_else(|| Instant::now() + Duration::from_secs(3600));
        let transport = tokio::select! {
            read = reader.read_buf(input.buffer()), if reads => read,
            written = writer.write_buf(&mut batch), if batch.has_remaining() => written,
            () = client.1.notified() => continue,
            () = tokio::time::sleep_until(deadline.into()) => continue,
        };
        if !matches!(transport, Ok(1..)) {
            with(&client.0, Connection::disconnected);
        }
    }
}

fn handle(client: &Arc<Client>, queues: &mut Queues, event: Event<(Name, Message)>) {
    let mut back = Vec::new();
    with(&client.0, |connection| match event {
        Event::Login(_) => connection.accept_login(),
        Event::Open { .. } => connection.accept_open(),
        Event::Request { channel, method } => match method {
            Method::QueueDeclare(mut declare) => {
                if declare.queue.is_empty() {
                    let name = format!("amq.gen-{}", queues.len());
                    declare.queue = ShortStr::cut(&name).into_owned();
                }
                let queue = queues.entry(declare.queue.clone()).or_default();
                let mut ok = queue::DeclareOk::default();
                (ok.queue, ok.message_count) = (declare.queue, queue.messages.len() as u32);
                connection.reply(channel, ok);
            }
            other => connection.fail(channel, ReplyCode::NOT_IMPLEMENTED, &other.id().to_string()),
        },
        Event::Consume { consumer, consume } => match queues.get_mut(&consume.queue) {
            Some(queue) => {
                connection.accept_consumer(consumer);
                queue.consumers.push_back((client.clone(), consumer));
            }
            None => connection.fail(consumer.channel(), ReplyCode::NOT_FOUND, "no such queue"),
        },
        Event::Publish(publish) => {
            let message = publish.message;
            match queues.get_mut(message.routing_key().as_bytes()) {
                Some(queue) => queue.messages.push_back((message, false)),
                None if !publish.mandatory => {}
                None => connection.return_message(publish.id, ReplyCode::NO_ROUTE, &message),
            }
            connection.confirm(publish.id);
        }
        Event::Settled {
            deliveries: messages,
            outcome: Outcome::Requeued,
            ..
        } => back = messages,
        Event::ChannelClosed { unsettled, .. } => back = unsettled,
        _ => {}
    });
    for (name, message) in back.into_iter().rev() {
        let queue = queues.entry(name).or_default();
        queue.messages.push_front((message, true));
    }
    queues.iter_mut().for_each(deliver);
}

/// Gives messages to consumers in turn, as long as one has room.
fn deliver((name, queue): (&Name, &mut Queue)) {
    let mut without_room = 0;
    while let Some((message, again)) = queue.messages.front()
        && without_room < queue.consumers.len()
        && let Some((client, consumer)) = queue.consumers.pop_front()
    {
        let kept = (name.clone(), message.clone());
        let delivered = with(&client.0, |it| {
            it.deliver(consumer, message, Redelivered(*again), kept)
        });
        match delivered {
            Delivered::Gone(_) => continue,
            Delivered::NoRoom(_) => without_room += 1,
            Delivered::Unsettled | Delivered::Settled(_) => {
                queue.messages.pop_front();
                without_room = 0;
            }
        }
        client.1.notify_one();
        queue.consumers.push_back((client, consumer));
    }
}
