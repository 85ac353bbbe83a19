//! The connection and its one channel. Deliveries are put aside while an answer is awaited.

use amqp_codec::{Frame, connection::TuneOk};

use super::*;
use crate::event::Event;
use crate::failure::NO_CONNECTION;

impl Application {
    pub(super) fn connection(&mut self) -> Result<&mut Connection> {
        let connection = self.connection.as_mut();
        connection.ok_or_else(|| Failure::new("a connection", NO_CONNECTION))
    }

    pub(super) async fn connect(&mut self, broker: &Broker<'_>, frame_max: Option<u32>) -> Result {
        self.close().await;
        let mut login = broker.target.login();
        login.tune_ok = frame_max.map(|frame_max| TuneOk {
            channel_max: CHANNEL,
            frame_max,
            heartbeat: 0,
        });

        self.last_sent = None;
        self.connection = Some(broker.open_as(&login).await?);
        self.open(method!(confirm::Select {})).await
    }

    pub(super) async fn close(&mut self) {
        if let Some(connection) = self.connection.take() {
            // The connection ends either way.
            let _ = timeout(connection.patience(), connection.close()).await;
        }
    }

    /// The method selects confirms or transactions. A stream needs a prefetch limit.
    async fn open(&mut self, select: Method<'_>) -> Result {
        (self.is_transactional, self.consumers) = (select.id() == MethodId::TX_SELECT, 0);
        self.call(method!(channel::Open {})).await?;
        if self.shape.has("stream") {
            let prefetch_count = MESSAGES_MAX;
            self.call(method!(basic::Qos { prefetch_count })).await?;
        }
        self.call(select).await
    }

    pub(super) async fn reopen(&mut self, select: Method<'_>) -> Result {
        self.call(method!(channel::Close {})).await?;
        self.open(select).await
    }

    pub(super) async fn send(&mut self, method: Method<'_>) -> Result {
        self.last_sent = Some(method.id());
        let (channel, mut bytes) = (CHANNEL, Vec::new());
        Frame::Method { channel, method }.encode(&mut bytes)?;
        self.connection()?.send_bytes(&bytes).await?;
        Ok("accepted".to_owned())
    }

    pub(super) async fn call(&mut self, method: Method<'_>) -> Result {
        let accepted = self.send(method).await?;
        match self.answer().await? {
            Method::QueuePurgeOk(ok) => return Ok(format!("{} are purged", ok.message_count)),
            Method::QueueDeclareOk(ok) if self.queue.is_empty() => self.queue = ok.queue,
            _ => {}
        }
        Ok(accepted)
    }

    /// The next method that is no delivery. A close is a failure.
    pub(super) async fn answer(&mut self) -> Result<Method<'static>> {
        loop {
            let event = self.connection()?.next_on(CHANNEL).await;
            match self.sort(event).await? {
                Method::BasicDeliver(_) => {}
                method => return Ok(method),
            }
        }
    }

    /// Whether a delivery is in the inbox, or comes within this time.
    pub(super) async fn has_delivery_within(&mut self, time: Duration) -> Result<bool> {
        while self.inbox.is_empty() {
            match self.connection()?.next_within(time).await {
                Event::Silence(_) => return Ok(false),
                event => self.sort(event).await?,
            };
        }
        Ok(true)
    }

    /// Reads the content of a method, and puts a message into the inbox.
    async fn sort(&mut self, event: Event) -> Result<Method<'static>> {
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
