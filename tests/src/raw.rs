//! A client in raw frames. It asks a broker directly, and can send it anything.

use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};

use amqp_codec::{
    Limits, MethodFields, OwnedMethod, ProtocolHeader, ShortStr, channel, confirm, connection,
};
use amqp_wire::plain_login;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::wire::{DEADLINE, Wire};

/// A raw client: a [`Wire`] with a client's part of common dialogues.
#[derive(Debug)]
pub struct RawClient<S = TcpStream> {
    wire: Wire<S>,
}

impl RawClient {
    /// Connects without sending anything.
    ///
    /// # Panics
    /// Nobody listens on this address.
    pub async fn connect(address: SocketAddr) -> Self {
        let stream = timeout(DEADLINE, TcpStream::connect(address))
            .await
            .expect("a connection within the deadline")
            .unwrap_or_else(|error| panic!("cannot connect to {address}: {error}"));
        stream.set_nodelay(true).expect("a socket takes the option");
        Self::new(stream)
    }

    /// Connects and logs in as guest.
    ///
    /// # Panics
    /// Nobody listens on this address, or the server refuses.
    pub async fn open(address: SocketAddr, vhost: &str) -> Self {
        let mut client = Self::connect(address).await;
        client.handshake(vhost).await;
        client
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> RawClient<S> {
    /// A client at this end of a connection.
    pub fn new(stream: S) -> Self {
        let mut wire = Wire::new(stream, false);
        // Brokers differ in the size of the frames that they send before tune.
        wire.set_frame_max(Limits::default().frame_max);
        Self { wire }
    }

    /// Logs in as guest, with all of RabbitMQ's capabilities for clients. Accepts the server's limits, which it
    /// returns, and turns heartbeats off.
    ///
    /// # Panics
    /// The server refuses, or sends something else.
    pub async fn handshake(&mut self, vhost: &str) -> connection::Tune {
        self.send_protocol(ProtocolHeader::AMQP_0_9_1).await;
        self.expect::<connection::Start>(0).await;
        let start_ok = plain_login("raw client", "guest", "guest");
        let tune: connection::Tune = self.call(0, start_ok).await;
        let tune_ok = connection::TuneOk {
            channel_max: tune.channel_max,
            frame_max: tune.frame_max,
            heartbeat: 0,
        };
        self.send(0, tune_ok).await;
        self.set_frame_max(tune.frame_max);
        let open = connection::Open {
            virtual_host: ShortStr::try_from(vhost).expect("a vhost of at most 255 bytes"),
            ..Default::default()
        };
        self.call::<connection::OpenOk>(0, open).await;
        tune
    }

    /// Sends a method and expects its answer: `call::<queue::DeclareOk>(1, queue::Declare { .. })`.
    #[track_caller]
    pub fn call<M: OwnedMethod>(
        &mut self,
        channel: u16,
        request: impl MethodFields,
    ) -> impl Future<Output = M> {
        let caller = std::panic::Location::caller();
        async move {
            self.send(channel, request).await;
            let event = self.next_on(channel).await;
            match event.method().and_then(|method| M::try_from(method).ok()) {
                Some(answer) => answer,
                None => self.fail(caller, &format!("{} on channel {channel}", M::ID), &event),
            }
        }
    }

    /// Opens a channel.
    ///
    /// # Panics
    /// The server refuses.
    pub async fn open_channel(&mut self, channel: u16) {
        self.call::<channel::OpenOk>(channel, channel::Open::default())
            .await;
    }

    /// Opens a channel and selects confirms.
    ///
    /// # Panics
    /// The server refuses.
    pub async fn open_confirm_channel(&mut self, channel: u16) {
        self.open_channel(channel).await;
        self.call::<confirm::SelectOk>(channel, confirm::Select::default())
            .await;
    }

    /// Closes the connection with connection.close.
    ///
    /// # Panics
    /// The server does not answer it.
    pub async fn close(mut self) {
        let close = connection::Close {
            reply_code: amqp_codec::ReplyCode::REPLY_SUCCESS,
            ..Default::default()
        };
        self.send(0, close).await;
        self.skip_to::<connection::CloseOk>(0).await;
        // The server usually waits until the client ends the stream. It may also have ended it already.
        let _ = self.half_close().await;
        self.expect_end().await;
    }
}

impl<S> Deref for RawClient<S> {
    type Target = Wire<S>;

    fn deref(&self) -> &Wire<S> {
        &self.wire
    }
}

impl<S> DerefMut for RawClient<S> {
    fn deref_mut(&mut self) -> &mut Wire<S> {
        &mut self.wire
    }
}
