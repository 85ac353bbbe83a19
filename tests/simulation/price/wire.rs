//! A network with a fixed latency, which measures what passes through it.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use amqp_codec::{Frame, Limits, MethodId, RawFrame};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf, duplex, split};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

/// For one direction. It is far shorter than the client's timers, so no round trip hides one.
const LATENCY: Duration = Duration::from_millis(1);

const BUFFER: usize = 1 << 22;
const PROTOCOL_HEADER_LEN: usize = 8;

#[derive(Default, Clone)]
pub(super) struct Price {
    /// The time in which bytes were on their way.
    busy: Duration,
    /// All other time. Work takes no virtual time, so the program has waited for a timer.
    pub(super) idle: Duration,
    /// A channel counts from its channel.open to its channel.close.
    pub(super) peak_channels: usize,
    pub(super) methods: BTreeMap<String, usize>,
}

impl Price {
    /// Rounds down: half a trip is left by a write that nothing answers, before a timer.
    pub(super) fn round_trips(&self) -> u128 {
        self.busy.as_millis() / (2 * LATENCY.as_millis())
    }
}

impl fmt::Display for Price {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (trips, idle, peak) = (self.round_trips(), self.idle, self.peak_channels);
        write!(f, "{trips} round trips, waits {idle:?}, {peak} channels")?;
        self.methods
            .iter()
            .filter(|(method, _)| !method.starts_with("connection."))
            .try_for_each(|(method, count)| write!(f, ", {count} {method}"))
    }
}

#[derive(Clone)]
pub(super) struct Wire(Arc<Mutex<Meter>>);

struct Meter {
    price: Price,
    began: Instant,
    last_arrival: Instant,
    channels: usize,
}

impl Wire {
    pub(super) fn new() -> Self {
        Wire(Arc::new(Mutex::new(Meter {
            price: Price::default(),
            began: Instant::now(),
            last_arrival: Instant::now(),
            channels: 0,
        })))
    }

    /// Returns the client's and the broker's end of a new connection.
    pub(super) fn connect(&self) -> (DuplexStream, DuplexStream) {
        let ((client, near), (far, broker)) = (duplex(BUFFER), duplex(BUFFER));
        let ((from_client, to_client), (from_broker, to_broker)) = (split(near), split(far));
        let (mut sent, mut position) = (Vec::new(), PROTOCOL_HEADER_LEN);
        self.carry(from_client, to_broker, move |meter, bytes| {
            sent.extend_from_slice(bytes);
            let limits = &Limits::UNLIMITED;
            while let Some((frame, len)) = RawFrame::parse(&sent[position..], limits).unwrap() {
                if let Frame::Method { method, .. } = frame.decode(limits).unwrap() {
                    meter.count(method.id());
                }
                position += len;
            }
        });
        self.carry(from_broker, to_client, |_, _| {});
        (client, broker)
    }

    pub(super) fn price(&self) -> Price {
        let meter = self.0.lock().unwrap();
        let idle = meter.price.idle + meter.last_arrival.elapsed();
        Price {
            busy: meter.began.elapsed() - idle,
            idle,
            ..meter.price.clone()
        }
    }

    fn carry(
        &self,
        mut from: ReadHalf<DuplexStream>,
        mut to: WriteHalf<DuplexStream>,
        mut inspect: impl FnMut(&mut Meter, &[u8]) + Send + 'static,
    ) {
        let (sender, mut on_the_way) = mpsc::unbounded_channel();
        let meter = self.0.clone();
        tokio::spawn(async move {
            let mut buffer = vec![0; BUFFER];
            while let Ok(len @ 1..) = from.read(&mut buffer).await {
                let meter = &mut *meter.lock().unwrap();
                inspect(meter, &buffer[..len]);
                meter.price.idle += meter.last_arrival.elapsed();
                meter.last_arrival = Instant::now() + LATENCY;
                let _ = sender.send((meter.last_arrival, buffer[..len].to_vec()));
            }
        });
        tokio::spawn(async move {
            while let Some((arrival, bytes)) = on_the_way.recv().await {
                sleep_until(arrival).await;
                to.write_all(&bytes).await?;
            }
            to.shutdown().await
        });
    }
}

impl Meter {
    fn count(&mut self, method: MethodId) {
        *self.price.methods.entry(method.to_string()).or_default() += 1;
        match method {
            MethodId::CHANNEL_OPEN => self.channels += 1,
            MethodId::CHANNEL_CLOSE | MethodId::CHANNEL_CLOSE_OK => self.channels -= 1,
            _ => {}
        }
        self.price.peak_channels = self.price.peak_channels.max(self.channels);
    }
}
