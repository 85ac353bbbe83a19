//! A broker in one file: queues on the default exchange, with confirms, returns, acks and prefetch.
//! It accepts any login. It chooses no optional feature, so it refuses transactions.
//!
//! ```text
//! cargo run -p amqp-broker --example small -- 127.0.0.1:5673
//! ```
//!
//! Each client has a task, which moves bytes between its socket and its `Connection`. The
//! connection turns the bytes into events, and the `Broker` that all tasks share answers them.
//!
//! To avoid deadlocks, a task that needs two locks takes the broker's first, and then that of one
//! connection.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;
use std::{env, future, io};

use amqp_codec::server::{
    Batch, ChannelId, Config, Connection, ConsumerId, Delivered, Event, Input, Message, Outcome,
    Publish, Redelivered,
};
use amqp_codec::{Method, ReplyCode, ShortStr, queue};
use bytes::Buf;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;

type QueueName = ShortStr<'static>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> io::Result<()> {
    let address: String = env::args().nth(1).unwrap_or("127.0.0.1:5673".into());
    listen(TcpListener::bind(address).await?).await
}

pub(crate) async fn listen(listener: TcpListener) -> io::Result<()> {
    let broker: Arc<Mutex<Broker>> = Arc::default();
    loop {
        let (socket, _) = listener.accept().await?;
        let _ = socket.set_nodelay(true);
        tokio::spawn(serve(socket, Arc::clone(&broker)));
    }
}

/// Reads, handles events and writes, until the client's connection has ended.
async fn serve(mut socket: TcpStream, broker: Arc<Mutex<Broker>>) -> io::Result<()> {
    let config = Arc::new(Config::new(&[]));
    let (connection, mut input) = Connection::accept(config, Instant::now());
    let client = Arc::new(Client {
        connection: Mutex::new(connection),
        wake: Notify::new(),
    });
    let (mut reader, mut writer) = socket.split();
    let mut output = Batch::new();

    loop {
        while let Some(event) = client.next_event(&mut input) {
            lock(&broker).handle(&client, event);
        }

        client.connection().take_output(&mut output, Instant::now());
        // A connection that has ended can still have a last frame to write.
        if client.connection().has_ended() && output.is_empty() {
            return writer.shutdown().await;
        }

        // While the connection wants no input, TCP slows the client down.
        let wants_input: bool = client.connection().wants_input();
        let deadline: Option<Instant> = client.connection().deadline();
        let transferred: io::Result<usize> = tokio::select! {
            read = reader.read_buf(input.buffer()), if wants_input => read,
            written = writer.write_buf(&mut output), if output.has_remaining() => written,
            () = client.wake.notified() => continue,
            () = sleep_until(deadline) => continue,
        };
        if let Ok(0) | Err(_) = transferred {
            // Do not return yet: the next events give back the messages that had no ack.
            client.connection().disconnected();
        }
    }
}

struct Client {
    connection: Mutex<Connection<Unacked>>,
    /// Wakes the client's task when another task has given its connection something to write.
    wake: Notify,
}

impl Client {
    fn connection(&self) -> MutexGuard<'_, Connection<Unacked>> {
        lock(&self.connection)
    }

    /// Unlocks the connection before it returns, so that the caller may lock the broker.
    fn next_event(&self, input: &mut Input) -> Option<Event<Unacked>> {
        self.connection().poll(input, Instant::now())
    }
}

/// What the broker needs to requeue a delivery. The connection keeps it until the client settles
/// the delivery, or the channel closes.
struct Unacked {
    queue: QueueName,
    message: Message,
}

#[derive(Default)]
struct Broker {
    queues: BTreeMap<QueueName, Queue>,
}

impl Broker {
    fn handle(&mut self, client: &Arc<Client>, event: Event<Unacked>) {
        match event {
            Event::Login(_) => client.connection().accept_login(),
            Event::Open { .. } => client.connection().accept_open(),
            Event::Request { channel, method } => self.answer(client, channel, method),
            Event::Consume { consumer, consume } => self.consume(client, consumer, &consume.queue),
            Event::Publish(publish) => self.publish(client, publish),
            Event::Settled {
                outcome: Outcome::Requeued,
                deliveries,
                ..
            } => self.requeue(deliveries),
            Event::ChannelClosed { unsettled, .. } => self.requeue(unsettled),
            // An acked message is dropped here. `Event::Room` says who gets its room.
            Event::Settled { .. } => return,
            Event::Room { consumer } => return self.serve_queue_of(consumer),
            // `Queue::deliver` notices cancelled consumers.
            _ => {}
        }

        // The event may have added a message or a consumer. A larger broker would visit only the
        // queues that the event concerns.
        for (name, queue) in &mut self.queues {
            queue.deliver(name);
        }
    }

    /// Consumers that share a prefetch take turns if they are served in the order of their events.
    fn serve_queue_of(&mut self, id: ConsumerId) {
        for (name, queue) in &mut self.queues {
            if queue.consumers.iter().any(|consumer| consumer.id == id) {
                queue.deliver(name);
            }
        }
    }

    fn answer(&mut self, client: &Client, channel: ChannelId, request: Method<'static>) {
        let mut connection = client.connection();
        match request {
            Method::QueueDeclare(declare) => connection.reply(channel, self.declare(declare.queue)),
            other => connection.fail(channel, ReplyCode::NOT_IMPLEMENTED, &other.id().to_string()),
        }
    }

    fn declare(&mut self, mut name: QueueName) -> queue::DeclareOk<'static> {
        if name.is_empty() {
            // The client asks for a name. No queue is ever deleted, so the count does not repeat.
            let generated: String = format!("amq.gen-{}", self.queues.len());
            name = ShortStr::cut(&generated).into_owned();
        }
        let queue: &Queue = self.queues.entry(name.clone()).or_default();
        queue::DeclareOk {
            queue: name,
            message_count: queue.messages.len() as u32,
            ..Default::default()
        }
    }

    fn consume(&mut self, client: &Arc<Client>, id: ConsumerId, name: &QueueName) {
        let mut connection = client.connection();
        let Some(queue) = self.queues.get_mut(name) else {
            connection.fail(id.channel(), ReplyCode::NOT_FOUND, "no such queue");
            return;
        };
        connection.accept_consumer(id);
        queue.consumers.push_back(Consumer {
            client: Arc::clone(client),
            id,
        });
    }

    fn publish(&mut self, client: &Client, publish: Publish) {
        let mut connection = client.connection();
        let message: Message = publish.message;
        // On the default exchange, the routing key is the name of the queue.
        if let Some(queue) = self.queues.get_mut(message.routing_key().as_bytes()) {
            queue.messages.push_back((message, Redelivered(false)));
        } else if publish.mandatory {
            connection.return_message(publish.id, ReplyCode::NO_ROUTE, &message);
        }
        // Every publish needs an answer, also after a return, and without confirm mode.
        connection.confirm(publish.id);
    }

    fn requeue(&mut self, deliveries: Vec<Unacked>) {
        // Each goes to the front of its queue, so starting with the last keeps their order.
        for Unacked { queue, message } in deliveries.into_iter().rev() {
            let queue: &mut Queue = self.queues.entry(queue).or_default();
            queue.messages.push_front((message, Redelivered(true)));
        }
    }
}

#[derive(Default)]
struct Queue {
    messages: VecDeque<(Message, Redelivered)>,
    /// The first one is offered the next message.
    consumers: VecDeque<Consumer>,
}

impl Queue {
    /// Gives messages to the consumers in turn, as long as one of them has room.
    fn deliver(&mut self, name: &QueueName) {
        let mut full_consumers: usize = 0;
        while let Some((message, redelivered)) = self.messages.front()
            && full_consumers < self.consumers.len()
            && let Some(consumer) = self.consumers.pop_front()
        {
            match consumer.offer(name, message, *redelivered) {
                Delivered::Unsettled | Delivered::Settled(_) => {
                    self.messages.pop_front();
                    full_consumers = 0;
                }
                Delivered::NoRoom(_) => full_consumers += 1,
                // The consumer has ended, so it gets no further turn.
                Delivered::Gone(_) => continue,
            }
            consumer.client.wake.notify_one();
            self.consumers.push_back(consumer);
        }
    }
}

struct Consumer {
    client: Arc<Client>,
    id: ConsumerId,
}

impl Consumer {
    /// Delivers the message if there is room. The connection keeps track of the prefetch.
    fn offer(
        &self,
        queue: &QueueName,
        message: &Message,
        redelivered: Redelivered,
    ) -> Delivered<Unacked> {
        let unacked = Unacked {
            queue: queue.clone(),
            message: message.clone(),
        };
        self.client
            .connection()
            .deliver(self.id, message, redelivered, unacked)
    }
}

/// Ignores poisoning, so that a panic in the task of one client does not end the others.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn sleep_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline.into()).await,
        None => future::pending().await,
    }
}
