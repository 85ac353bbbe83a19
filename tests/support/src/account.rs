//! Imitates the limits of a RabbitMQ user in front of the broker in memory, for virtual time.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use amqp_broker::Broker;
use amqp_client::codec::{MethodId, ReplyCode, connection, frame};
use amqp_client::error::Error;
use amqp_client::{ClientOptions, ConnectOptions, Connection};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream};

/// RabbitMQ goes on counting a channel for a moment after its close-ok.
const LAG: Duration = Duration::from_millis(2);

/// A user with limits.
#[derive(Clone)]
pub struct Account {
    /// The broker behind the limits.
    pub broker: Arc<Broker>,
    counts: Arc<Mutex<Counts>>,
}

/// The limits of an account, and how much of them is used.
#[derive(Default)]
pub struct Counts {
    /// The limit for all connections together.
    pub max_channels: usize,
    /// `None` for no limit.
    pub max_connections: Option<usize>,
    /// The channels that count against the limit.
    pub channels: usize,
    /// How many connections the limit on channels has closed.
    pub refusals: usize,
    connections: usize,
}

impl Account {
    /// Its broker has the queues `work` and `empty`.
    pub async fn with_channels(max_channels: usize) -> Self {
        let broker = Arc::new(Broker::start().await.unwrap());
        assert!(broker.queue("work").declare() && broker.queue("empty").declare());
        Account::at(broker, max_channels)
    }

    /// An account at a broker that runs already.
    pub fn at(broker: Arc<Broker>, max_channels: usize) -> Self {
        let counts = Arc::new(Mutex::new(Counts {
            max_channels,
            ..Counts::default()
        }));
        Account { broker, counts }
    }

    /// For reading and changing.
    pub fn counts(&self) -> MutexGuard<'_, Counts> {
        self.counts.lock().unwrap()
    }

    /// Options for a client that connects with this account.
    pub fn options(&self) -> ClientOptions {
        let account = self.clone();
        ClientOptions::new(ConnectOptions::new()).open_with(move |options| {
            let stream = account.accept();
            async move { Connection::open_over(stream?, options).await }
        })
    }

    /// Returns the client's end of a new connection, unless the account has too many.
    pub fn accept(&self) -> Result<DuplexStream, Error> {
        let mut counts = self.counts();
        if counts.max_connections == Some(counts.connections) {
            return Err(Error::other("too many connections"));
        }
        counts.connections += 1;
        let (near, far) = tokio::io::duplex(1 << 20);
        tokio::spawn(self.clone().relay(far));
        Ok(near)
    }

    async fn relay(self, client: DuplexStream) {
        let (near, far) = tokio::io::duplex(1 << 20);
        self.broker.serve(far);
        let (mut from_client, mut to_client) = tokio::io::split(client);
        let (mut from_broker, to_broker) = tokio::io::split(near);
        let mut channels = 0;
        let close = tokio::select! {
            biased;
            _ = tokio::io::copy(&mut from_broker, &mut to_client) => None,
            close = self.forward(&mut from_client, to_broker, &mut channels) => close.ok(),
        };
        let _ = to_client.write_all(&close.unwrap_or_default()).await;
        self.counts().connections -= 1;
        self.release(channels).await;
    }

    /// Returns the frame that refuses a channel.
    async fn forward(
        &self,
        mut client: impl AsyncRead + Unpin,
        mut broker: impl AsyncWrite + Unpin,
        channels: &mut usize,
    ) -> io::Result<Vec<u8>> {
        broker.write_u64(client.read_u64().await?).await?;
        loop {
            let mut start = [0; 3];
            client.read_exact(&mut start).await?;
            let size = client.read_u32().await?;
            let mut rest = vec![0; size as usize + 1];
            client.read_exact(&mut rest).await?;
            let is = |id: MethodId| {
                let id = [id.class, id.method].map(u16::to_be_bytes).concat();
                start[0] == frame::METHOD && rest.starts_with(&id)
            };
            if is(MethodId::CHANNEL_OPEN) {
                let mut counts = self.counts();
                if counts.channels >= counts.max_channels {
                    counts.refusals += 1;
                    return Ok(refusal(counts.max_channels));
                }
                counts.channels += 1;
                *channels += 1;
            } else if is(MethodId::CHANNEL_CLOSE) || is(MethodId::CHANNEL_CLOSE_OK) {
                *channels -= 1;
                tokio::spawn(self.clone().release(1));
            }
            let whole = [&start[..], &size.to_be_bytes(), &rest].concat();
            broker.write_all(&whole).await?;
        }
    }

    async fn release(self, channels: usize) {
        tokio::time::sleep(LAG).await;
        self.counts().channels -= channels;
    }
}

fn refusal(limit: usize) -> Vec<u8> {
    let text = format!(
        "NOT_ALLOWED - number of channels opened for user 'guest' has reached the maximum allowed \
         user limit of {limit}"
    );
    let close = connection::Close {
        reply_code: ReplyCode::NOT_ALLOWED,
        reply_text: text.try_into().unwrap(),
        ..Default::default()
    };
    let mut bytes = Vec::new();
    frame::encode_method(0, &close, &mut bytes).unwrap();
    bytes
}
