//! The sockets of one conversation.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};

use amqp_codec::conversation::Workload;
use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncRead as _, AsyncWrite as _, AsyncWriteExt as _, ReadBuf, copy, sink};
use tokio::net::TcpStream;

struct Socket {
    stream: TcpStream,
    output: BytesMut,
    /// It is dropped once its output is written.
    is_ending: bool,
}

#[derive(Default)]
pub(super) struct Sockets(BTreeMap<usize, Socket>);

impl Sockets {
    pub(super) fn add(&mut self, connection: usize, stream: TcpStream) {
        let socket = Socket {
            stream,
            output: BytesMut::new(),
            is_ending: false,
        };
        self.0.insert(connection, socket);
    }

    pub(super) fn send(&mut self, connection: usize, bytes: &[u8]) {
        if let Some(socket) = self.0.get_mut(&connection) {
            socket.output.extend_from_slice(bytes);
        }
    }

    /// Every second connection ends with a reset, which a broker sees as an error.
    pub(super) fn disconnect(&mut self, connection: usize) {
        if let Some(socket) = self.0.get_mut(&connection) {
            socket.is_ending = true;
            if connection.is_multiple_of(2) {
                let _ = socket.stream.set_zero_linger();
            }
        }
    }

    pub(super) fn has_output(&self) -> bool {
        self.0.values().any(|socket| !socket.output.is_empty())
    }

    /// Waits until a socket has written or read something.
    pub(super) async fn transfer(&mut self, workload: &mut Workload) {
        poll_fn(|context| {
            let mut progress: Poll<()> = Poll::Pending;
            self.0.retain(|connection, socket| {
                if socket.write(context) || socket.read(context, *connection, workload) {
                    progress = Poll::Ready(());
                }
                !socket.is_ending || !socket.output.is_empty()
            });
            progress
        })
        .await;
    }

    /// Ends each stream, and waits until the broker has done the same.
    pub(super) async fn shut_down(&mut self) {
        for socket in self.0.values_mut() {
            let _ = socket.stream.shutdown().await;
            let _ = copy(&mut socket.stream, &mut sink()).await;
        }
    }
}

/// Both calls return whether anything has happened.
impl Socket {
    fn write(&mut self, context: &mut Context<'_>) -> bool {
        if self.output.is_empty() {
            return false;
        }
        match Pin::new(&mut self.stream).poll_write(context, &self.output) {
            Poll::Pending => return false,
            Poll::Ready(Ok(len)) => self.output.advance(len),
            // After a fatal error the broker may stop reading. Its last frames still count.
            Poll::Ready(Err(_)) => self.output.clear(),
        }
        true
    }

    fn read(
        &mut self,
        context: &mut Context<'_>,
        connection: usize,
        workload: &mut Workload,
    ) -> bool {
        let mut bytes = [0; 16 << 10];
        let mut input = ReadBuf::new(&mut bytes);
        match Pin::new(&mut self.stream).poll_read(context, &mut input) {
            Poll::Pending => return false,
            Poll::Ready(Ok(())) if !input.filled().is_empty() => {
                workload.handle_input(connection, input.filled())
            }
            Poll::Ready(_) => {
                workload.handle_end_of_stream(connection);
                self.output.clear();
                self.is_ending = true;
            }
        }
        true
    }
}
