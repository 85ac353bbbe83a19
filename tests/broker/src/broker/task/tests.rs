//! Connections in virtual time, over a pipe that holds 64 bytes: most batches are written in parts.

use std::time::Duration;

use amqp_codec::basic::Consume;
use amqp_codec::server::Config;
use amqp_codec::{
    Limits, Method, MethodFields, MethodId, ProtocolHeader, RawFrame, channel, connection, frame,
    short,
};
use tokio::io::DuplexStream;
use tokio::time::{sleep, timeout};

use super::super::Permissions;
use super::super::access::Users;
use super::super::faults::{Filter, OnConnect};
use super::super::host::Version;
use super::super::queue::Queue;
use super::*;

mod consumer_timeouts;
mod limits;

const PIPE: usize = 64;
const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3600);

fn broker(config: Config) -> Arc<Shared> {
    broker_like(Version::default(), config)
}

fn broker_like(version: Version, config: Config) -> Arc<Shared> {
    let mut users = Users::default();
    users.add("guest", "guest");
    users.permit("guest", "/", Permissions::all());
    Arc::new(Shared::new(
        config,
        users,
        &["/".to_owned()],
        1 << 20,
        version,
        &[],
    ))
}

struct Client {
    stream: DuplexStream,
    received: Vec<u8>,
}

impl Client {
    /// Connects, and sends the protocol header.
    async fn connect(broker: &Arc<Shared>) -> Self {
        Self::connect_with_pipe(broker, PIPE).await
    }

    async fn connect_with_pipe(broker: &Arc<Shared>, pipe: usize) -> Self {
        let (stream, end) = tokio::io::duplex(pipe);
        tokio::spawn(serve(Arc::clone(broker), end, ([127, 0, 0, 1], 1).into()));
        let received = Vec::new();
        let mut client = Self { stream, received };
        let header = ProtocolHeader::AMQP_0_9_1.to_bytes();
        client.stream.write_all(&header).await.unwrap();
        client
    }

    /// Connects and logs in.
    async fn log_in(broker: &Arc<Shared>) -> Self {
        Self::log_in_with_pipe(broker, PIPE).await
    }

    async fn log_in_with_pipe(broker: &Arc<Shared>, pipe: usize) -> Self {
        let mut client = Self::connect_with_pipe(broker, pipe).await;
        client.expect(MethodId::CONNECTION_START).await;
        let start_ok = connection::StartOk {
            mechanism: short!("PLAIN"),
            response: "\0guest\0guest".into(),
            client_properties: amqp_codec::table! {
                "capabilities" => amqp_codec::table! { "consumer_cancel_notify" => true },
            },
            ..Default::default()
        };
        client.send(0, start_ok).await;
        client
    }

    /// Connects and opens the connection and channel 1.
    async fn open(broker: &Arc<Shared>) -> Self {
        Self::open_with_pipe(broker, PIPE).await
    }

    async fn open_with_pipe(broker: &Arc<Shared>, pipe: usize) -> Self {
        let mut client = Self::log_in_with_pipe(broker, pipe).await;
        client.expect(MethodId::CONNECTION_TUNE).await;
        let tune_ok = connection::TuneOk {
            channel_max: 10,
            frame_max: 131_072,
            heartbeat: 60,
        };
        client.send(0, tune_ok).await;
        let virtual_host = short!("/");
        let open = connection::Open {
            virtual_host,
            ..Default::default()
        };
        client.send(0, open).await;
        client.expect(MethodId::CONNECTION_OPEN_OK).await;
        client.send(1, channel::Open::default()).await;
        client.expect(MethodId::CHANNEL_OPEN_OK).await;
        client
    }

    async fn send(&mut self, channel: u16, method: impl MethodFields) {
        let bytes = encoded(channel, method);
        self.stream.write_all(&bytes).await.unwrap();
    }

    /// Reads up to the end of the next method, which must be this one.
    async fn expect(&mut self, expected: MethodId) {
        let limits = Limits::server(131_072);
        loop {
            if let Some((raw, len)) = RawFrame::parse(&self.received, &limits).unwrap() {
                let method = Method::decode(raw.payload, &limits).unwrap().id();
                self.received.drain(..len);
                return assert_eq!(method, expected);
            }
            let read = self.stream.read_buf(&mut self.received).await.unwrap();
            assert!(read > 0, "the connection has ended instead of {expected}");
        }
    }

    /// Reads until the broker closes the connection.
    async fn rest(&mut self) -> Vec<u8> {
        self.stream.read_to_end(&mut self.received).await.unwrap();
        std::mem::take(&mut self.received)
    }
}

fn encoded(channel: u16, method: impl MethodFields) -> Vec<u8> {
    let mut bytes = Vec::new();
    frame::encode_method(channel, &method, &mut bytes).unwrap();
    bytes
}

#[tokio::test(start_paused = true)]
async fn a_slow_client_gets_all_output_and_the_answer_to_its_close() {
    let mut client = Client::connect(&broker(Config::default())).await;
    // A part of connection.start has been written.
    client.received.push(client.stream.read_u8().await.unwrap());
    client.send(0, connection::Close::default()).await;
    sleep(20 * SECOND).await;
    client.expect(MethodId::CONNECTION_START).await;
    assert_eq!(client.rest().await, encoded(0, connection::CloseOk {}));
}

#[tokio::test(start_paused = true)]
async fn the_handshake_ends_by_the_clock_of_tokio() {
    let config = Config::default().handshake_timeout(HOUR);
    let begin = now();
    let mut client = Client::connect(&broker(config)).await;
    client.rest().await;
    assert!(now() - begin >= HOUR);
}

#[tokio::test(start_paused = true)]
async fn silence_lasts_until_a_test_ends_it() {
    let broker = broker(Config::default());
    let on_connect = OnConnect {
        rules: &broker.faults.connect,
        filter: Filter::default(),
    };
    on_connect.silence().once();
    let mut client = Client::log_in(&broker).await;
    assert!(timeout(HOUR, client.rest()).await.is_err());
    assert!(client.received.is_empty());
    let link = broker.connections().remove(0);
    link.spoil(|wire| (wire.reads_nothing, wire.writes_nothing) = (false, false));
    client.expect(MethodId::CONNECTION_TUNE).await;
}

#[tokio::test(start_paused = true)]
async fn a_broker_that_does_not_read_goes_on_writing() {
    let broker = broker(Config::default());
    let mut client = Client::open(&broker).await;
    let link = broker.connections().remove(0);
    link.spoil(|wire| wire.reads_nothing = true);
    assert!(timeout(HOUR, client.rest()).await.is_err());
    // A heartbeat every 30 seconds.
    assert!(client.received.len() >= 119 * 8);
}

#[tokio::test(start_paused = true)]
async fn a_silent_connection_ends_with_the_broker_and_without_a_word() {
    let broker = broker(Config::default());
    let mut client = Client::open(&broker).await;
    let link = broker.connections().remove(0);
    link.spoil(|wire| (wire.reads_nothing, wire.writes_nothing) = (true, true));
    sleep(100 * SECOND).await;
    broker.shut_down();
    assert!(client.rest().await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn the_last_bytes_are_cut_too() {
    let broker = broker(Config::default());
    let mut client = Client::open(&broker).await;
    let link = broker.connections().remove(0);
    link.spoil(|wire| wire.cut_after = Some(5));
    client.send(0, connection::Close::default()).await;
    assert_eq!(client.rest().await.len(), 5);
}

/// A batch that is written in part does not start with a frame, but with anything that is in a message.
#[tokio::test(start_paused = true)]
async fn a_cut_at_a_method_finds_no_method_in_a_message() {
    let flow_ok = encoded(1, channel::FlowOk::default());
    for offset in 0..flow_ok.len() {
        let broker = broker(Config::default());
        let queue = Queue::new(Arc::clone(&broker), "/", "q");
        assert!(queue.declare());
        let mut client = Client::open(&broker).await;
        let consume = Consume {
            queue: short!("q"),
            no_ack: true,
            ..Default::default()
        };
        client.send(1, consume).await;
        client.expect(MethodId::BASIC_CONSUME_OK).await;
        let body = [&vec![0; offset], &*flow_ok.repeat(20)].concat();
        assert!(queue.put(body.clone()));
        client.stream.read_buf(&mut client.received).await.unwrap();
        let link = broker.connections().remove(0);
        link.spoil(|wire| wire.cut_at = Some(MethodId::CHANNEL_FLOW_OK));
        client.send(0, connection::Close::default()).await;
        let rest = client.rest().await;
        assert!(rest.ends_with(&encoded(0, connection::CloseOk {})));
    }
}

#[tokio::test(start_paused = true)]
async fn a_broker_that_has_ended_serves_nobody() {
    let broker = broker(Config::default());
    broker.shut_down();
    let mut client = Client::connect(&broker).await;
    assert!(client.rest().await.is_empty());
}

/// Connections, consumers and queues refer to each other.
#[test]
fn nothing_is_left_when_the_runtime_ends_before_the_connections() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .unwrap();
    let broker = broker(Config::default());
    let _client = runtime.block_on(async {
        assert!(Queue::new(Arc::clone(&broker), "/", "q").declare());
        let mut client = Client::open(&broker).await;
        let consume = Consume {
            queue: short!("q"),
            ..Default::default()
        };
        client.send(1, consume).await;
        client.expect(MethodId::BASIC_CONSUME_OK).await;
        client
    });
    let host = Arc::downgrade(&broker.hosts["/"]);
    let link = Arc::downgrade(&broker.connections()[0]);

    drop(runtime);
    drop(broker);
    assert_eq!((host.strong_count(), link.strong_count()), (0, 0));
}
