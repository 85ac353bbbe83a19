//! The connection and its one channel. Deliveries are put aside while an answer is awaited.

use std::time::Duration;

use amqp_codec::{Frame, Method, MethodId, basic, connection::TuneOk};
use tokio::time::timeout;

use super::{Application, CHANNEL, MESSAGES_MAX, Seen};
use crate::broker::live::Broker;
use crate::upgrade::rules::QueueType;
use crate::wire::connection::Connection;
use crate::wire::connection::Login;
use crate::wire::event::Event;
use crate::wire::failure::{Failure, NO_CONNECTION};
use crate::wire::shorthand::method;

/// What an application sees of a method that the broker does not refuse.
pub(super) const ACCEPTED: &str = "accepted";

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Mode {
    #[default]
    Confirms,
    Transactions,
}

impl Application {
    pub(super) fn connection(&mut self) -> Result<&mut Connection, Failure> {
        let connection = self.connection.as_mut();
        connection.ok_or_else(|| Failure::new("a connection", NO_CONNECTION))
    }

    pub(super) async fn connect(&mut self, broker: &Broker<'_>, frame_max: Option<u32>) -> Seen {
        self.close().await;
        let mut login = Login::of(broker.target);
        login.tune_ok = frame_max.map(|frame_max| TuneOk {
            channel_max: CHANNEL,
            frame_max,
            heartbeat: 0,
        });

        self.last_sent = None;
        self.connection = Some(broker.open_as(&login).await?);
        self.open(Mode::Confirms).await
    }

    pub(super) fn channel_max(&mut self) -> Seen {
        let opened = self.connection()?.opened();
        let opened = opened.ok_or_else(|| Failure::new("a connection", NO_CONNECTION))?;
        let channels = match opened.tune.channel_max {
            0 => u16::MAX,
            limit => limit,
        };
        Ok(format!("up to {channels} channels"))
    }

    pub(super) async fn close(&mut self) {
        if let Some(connection) = self.connection.take() {
            // The connection ends either way.
            let _ = timeout(connection.patience(), connection.close()).await;
        }
    }

    async fn open(&mut self, mode: Mode) -> Seen {
        self.mode = mode;
        self.consumers = 0;
        self.call(method!(channel::Open {})).await?;
        // A stream refuses a consumer without a prefetch limit.
        if self.shape.is(QueueType::Stream) {
            self.prefetch(MESSAGES_MAX).await?;
        }

        match mode {
            Mode::Confirms => self.call(method!(confirm::Select {})).await,
            Mode::Transactions => self.call(method!(tx::Select {})).await,
        }
    }

    pub(super) async fn reopen(&mut self, mode: Mode) -> Seen {
        self.call(method!(channel::Close {})).await?;
        self.open(mode).await
    }

    pub(super) async fn prefetch(&mut self, prefetch_count: u16) -> Seen {
        self.call(method!(basic::Qos { prefetch_count })).await
    }

    pub(super) async fn global_prefetch(&mut self, prefetch_count: u16) -> Seen {
        self.call(method! { basic::Qos { prefetch_count, global: true } })
            .await
    }

    pub(super) async fn send(&mut self, method: Method<'_>) -> Seen {
        self.last_sent = Some(method.id());
        let mut bytes = Vec::new();
        Frame::Method {
            channel: CHANNEL,
            method,
        }
        .encode(&mut bytes)?;
        self.connection()?.send_bytes(&bytes).await?;
        Ok(ACCEPTED.to_owned())
    }

    pub(super) async fn call(&mut self, method: Method<'_>) -> Seen {
        self.request(method).await?;
        Ok(ACCEPTED.to_owned())
    }

    /// Sends the method, and returns its answer.
    pub(super) async fn request(&mut self, method: Method<'_>) -> Result<Method<'static>, Failure> {
        self.send(method).await?;
        self.answer().await
    }

    /// The next method that is no delivery. A close is a failure.
    pub(super) async fn answer(&mut self) -> Result<Method<'static>, Failure> {
        loop {
            let event = self.connection()?.next_on(CHANNEL).await;
            match self.sort(event).await? {
                Method::BasicDeliver(_) => {}
                method => return Ok(method),
            }
        }
    }

    /// Whether a delivery is in the inbox, or comes within this time.
    pub(super) async fn has_delivery_within(&mut self, time: Duration) -> Result<bool, Failure> {
        while self.inbox.is_empty() {
            match self.connection()?.next_within(time).await {
                Event::Silence(_) => return Ok(false),
                event => self.sort(event).await?,
            };
        }
        Ok(true)
    }

    /// Reads the content of a method, and puts a message into the inbox.
    async fn sort(&mut self, event: Event) -> Result<Method<'static>, Failure> {
        let is_close = |id| id == MethodId::CHANNEL_CLOSE || id == MethodId::CONNECTION_CLOSE;
        let method = event.method().filter(|method| !is_close(method.id()));
        let method = method.ok_or_else(|| Failure::unexpected("an answer", &event))?;

        let delivery = match method.clone() {
            Method::BasicDeliver(delivery) => delivery,
            Method::BasicGetOk(got) => basic::Deliver {
                delivery_tag: got.delivery_tag,
                redelivered: got.redelivered,
                exchange: got.exchange,
                routing_key: got.routing_key,
                ..Default::default()
            },
            Method::BasicReturn(_) => basic::Deliver::default(),
            _ => return Ok(method),
        };
        let message = self.connection()?.content_of(CHANNEL, delivery).await?;
        if method.id() != MethodId::BASIC_RETURN {
            self.inbox.push_back(message);
        }
        Ok(method)
    }
}
