//! Moves bytes between the sockets and their state machines, without waiting.

use std::{io, pin::pin, task::Context, task::Poll, time::Instant};

use amqp_client::proto::{Authenticator, Batch, Connection, Input};
use amqp_client::{ConnectOptions, error::CloseCause};
use bytes::{Buf, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Writes and reads once, and has the task polled again if that did anything. Returns false if the
/// stream has ended.
pub(crate) fn transfer(
    cx: &mut Context,
    stream: &mut TcpStream,
    output: &mut Batch,
    input: Option<&mut BytesMut>,
) -> bool {
    let mut results = [Poll::Pending, Poll::Pending];
    if output.has_remaining() {
        results[0] = pin!(stream.write_buf(output)).poll(cx);
    }
    if let Some(input) = input {
        input.reserve(256 << 10);
        results[1] = pin!(stream.read_buf(input)).poll(cx);
    }
    if results.iter().any(Poll::is_ready) {
        cx.waker().wake_by_ref();
    }
    !results
        .iter()
        .any(|it| matches!(it, Poll::Ready(Ok(0) | Err(_))))
}

pub(crate) type Upstream = Connection<Option<amqp_codec::server::PublishId>>;

/// One connection to the broker.
pub(crate) struct Broker {
    pub(crate) connection: Upstream,
    authenticator: Authenticator,
    stream: Option<TcpStream>,
    input: Input,
    output: Batch,
}

impl Broker {
    pub(crate) fn new(options: &ConnectOptions) -> Self {
        let connection = Connection::new(fastrand::u64(..), options.clone(), Instant::now());
        Broker {
            authenticator: Authenticator::new(options),
            stream: None,
            input: Input::new(connection.limits()),
            output: Batch::new(),
            connection,
        }
    }

    pub(crate) fn attach(&mut self, stream: io::Result<TcpStream>) {
        match stream.and_then(|stream| stream.set_nodelay(true).map(|()| stream)) {
            Ok(stream) => self.stream = Some(stream),
            Err(error) => self
                .connection
                .handle_transport_end(0, CloseCause::Io(error.into())),
        }
    }

    /// Is ready when the connection has ended, and has neither events nor output.
    pub(crate) fn poll(&mut self, cx: &mut Context, now: Instant) -> Poll<()> {
        let connection = &mut self.connection;
        let has_output = connection.poll_transmit(now, &mut self.output);
        let input = (!connection.has_too_many_replies()).then(|| self.input.buffer());
        let stream = self.stream.as_mut();
        let is_open = stream.is_none_or(|stream| transfer(cx, stream, &mut self.output, input));
        connection.handle_input(now, &mut self.input, &mut self.authenticator);
        connection.handle_timeout(now);
        if !is_open {
            let written = connection.bytes_written(&self.output);
            connection.handle_transport_end(written, CloseCause::EndOfStream);
        }
        if connection.has_events() {
            cx.waker().wake_by_ref();
        } else if connection.closed().is_some() && !has_output {
            return Poll::Ready(());
        }
        Poll::Pending
    }
}
