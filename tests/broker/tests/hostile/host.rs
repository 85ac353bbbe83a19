//! The whole in-memory broker, flooded by a client over a socket.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use amqp_broker::Broker;
use amqp_codec::{
    Limits, Method, MethodId, RawFrame, ShortStr, Table, basic, channel, connection, content,
    exchange, queue, short, table, tx,
};

use crate::victim::{bounded, encoded, turn};

const MEMORY_MAX: usize = 4 << 20;

/// Sends `piece` with growing numbers until the broker answers with the method `end`. Until then, it must take no more than
/// so much memory.
fn flood(kib: usize, before: &[u8], piece: impl Fn(u64) -> Vec<u8> + Send, end: MethodId) {
    let _turn = turn();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime");
    let broker = Broker::builder().memory_max(MEMORY_MAX).start();
    let broker = runtime.block_on(broker).expect("a free port");
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    std::thread::scope(|scope| {
        // The thread drops the runtime, and so closes the broker's sockets. That ends a write that waits for a broker
        // which has stopped reading. On Windows, the client's own `shutdown` need not end it.
        scope.spawn(move || runtime.block_on(stopped));
        let mut client = Client::open(&broker);
        client.send(before);
        let mut writer = client.stream.try_clone().expect("a second handle");
        bounded(kib, || {
            scope.spawn(move || {
                // Fails when the client has got its answer.
                let mut numbers = 0..;
                while let Some(number) = numbers.next()
                    && writer.write_all(&piece(number)).is_ok()
                {}
            });
            client.expect(end);
        });
        drop(client);
        // The broker still serves others.
        Client::open(&broker);
        drop(stop);
    });
}

struct Client {
    stream: TcpStream,
    received: Vec<u8>,
}

/// Ends the flood: the next write fails.
impl Drop for Client {
    fn drop(&mut self) {
        let _ = self.stream.shutdown(std::net::Shutdown::Both);
    }
}

impl Client {
    /// Opens a connection and channel 1.
    fn open(broker: &Broker) -> Self {
        let stream = TcpStream::connect(broker.address()).expect("the broker listens");
        let patience = Some(Duration::from_secs(60));
        stream.set_read_timeout(patience).expect("not zero");
        stream.set_write_timeout(patience).expect("not zero");
        let mut client = Self {
            stream,
            received: Vec::new(),
        };
        client.send(b"AMQP\x00\x00\x09\x01");
        let capabilities = table! { "connection.blocked" => true };
        let start_ok = connection::StartOk {
            client_properties: table! { "capabilities" => capabilities },
            mechanism: short!("PLAIN"),
            response: "\0guest\0guest".into(),
            ..Default::default()
        };
        client.send(&encoded(0, &start_ok));
        let tune_ok = connection::TuneOk {
            channel_max: 2047,
            frame_max: 131_072,
            heartbeat: 0,
        };
        client.send(&encoded(0, &tune_ok));
        let open = connection::Open {
            virtual_host: short!("/"),
            ..Default::default()
        };
        client.send(&encoded(0, &open));
        client.send(&encoded(1, &channel::Open::default()));
        client.expect(MethodId::CHANNEL_OPEN_OK);
        client
    }

    fn send(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).expect("the broker reads");
    }

    /// Reads until this method comes.
    fn expect(&mut self, expected: MethodId) {
        let limits = Limits::server(131_072);
        let mut buffer = [0; 4096];
        loop {
            while let Some((raw, len)) =
                RawFrame::parse(&self.received, &limits).expect("the broker sends frames")
            {
                let method = Method::decode(raw.payload, &limits).map(|method| method.id());
                self.received.drain(..len);
                if method == Ok(expected) {
                    return;
                }
            }
            let read = self.stream.read(&mut buffer).expect("the broker answers");
            assert!(read > 0, "the connection has ended instead of {expected}");
            self.received.extend_from_slice(&buffer[..read]);
        }
    }
}

fn name(number: u64) -> ShortStr<'static> {
    ShortStr::cut(&format!("{number:0255}")).into_owned()
}

fn declare(queue: ShortStr<'static>, arguments: Table<'static>) -> Vec<u8> {
    let declare = queue::Declare {
        queue,
        arguments,
        no_wait: true,
        ..Default::default()
    };
    encoded(1, &declare)
}

/// A hundred messages without a body.
fn empty_messages(exchange: ShortStr<'static>) -> Vec<u8> {
    let publish = basic::Publish {
        exchange,
        routing_key: short!("q"),
        ..Default::default()
    };
    let (none, mut bytes) = (basic::Properties::EMPTY, Vec::new());
    content::encode(1, &publish, &none, b"", 4096, &mut bytes).expect("a vector has room");
    bytes.repeat(100)
}

#[test]
fn empty_messages_fill_a_queue() {
    let queue = declare(short!("q"), Table::EMPTY);
    let messages = empty_messages(short!(""));
    let piece = |_| messages.clone();
    flood(6 << 10, &queue, piece, MethodId::CONNECTION_BLOCKED);
}

#[test]
fn empty_messages_fill_many_queues() {
    let queues = (0..100).flat_map(|number| {
        let bind = queue::Bind {
            queue: name(number),
            exchange: short!("amq.fanout"),
            no_wait: true,
            ..Default::default()
        };
        [declare(name(number), Table::EMPTY), encoded(1, &bind)].concat()
    });
    let messages = empty_messages(short!("amq.fanout"));
    let piece = |_| messages.clone();
    let queues: Vec<u8> = queues.collect();
    flood(6 << 10, &queues, piece, MethodId::CONNECTION_BLOCKED);
}

#[test]
fn empty_messages_fill_a_transaction() {
    let select = encoded(1, &tx::Select {});
    let messages = empty_messages(short!(""));
    let piece = |_| messages.clone();
    flood(6 << 10, &select, piece, MethodId::CONNECTION_BLOCKED);
}

#[test]
fn queues_with_long_names() {
    let piece = |number| declare(name(number), table! { "x-max-priority" => 255 });
    flood(80 << 10, b"", piece, MethodId::CHANNEL_CLOSE);
}

#[test]
fn exchanges_with_long_names() {
    let piece = |number| {
        let declare = exchange::Declare {
            exchange: name(number),
            kind: short!("topic"),
            no_wait: true,
            ..Default::default()
        };
        encoded(1, &declare)
    };
    flood(80 << 10, b"", piece, MethodId::CHANNEL_CLOSE);
}

#[test]
fn bindings_with_long_keys_and_arguments() {
    let queue = declare(short!("q"), Table::EMPTY);
    let piece = |number: u64| {
        let bind = queue::Bind {
            queue: short!("q"),
            exchange: short!("amq.direct"),
            routing_key: name(number),
            no_wait: true,
            arguments: table! { "long" => "x".repeat(1000) },
            ..Default::default()
        };
        encoded(1, &bind)
    };
    flood(80 << 10, &queue, piece, MethodId::CHANNEL_CLOSE);
}
