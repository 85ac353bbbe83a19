//! The sockets of one conversation.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};

use amqp_codec::conversation::Workload;
use amqp_codec::{Limits, Method, OwnedFrame};
use amqp_wire::frames;
use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncRead as _, AsyncWrite as _, AsyncWriteExt as _, ReadBuf, copy, sink};

use crate::wire::alarm::Alarm;
use crate::wire::forwarding::Overrides;
use crate::wire::stream::Stream;

struct Socket {
    stream: Stream,
    output: BytesMut,
    /// The frame that the broker has begun to send.
    input: BytesMut,
    alarm: Arc<Alarm>,
    overrides: Rc<Overrides>,
    /// TLS may still have some of what was written.
    needs_flush: bool,
    /// It is dropped once its output is written.
    is_ending: bool,
}

pub(super) struct Sockets {
    open: BTreeMap<usize, Socket>,
    /// It is shown the methods of all sockets.
    alarm: Arc<Alarm>,
    overrides: Rc<Overrides>,
}

impl Sockets {
    pub(super) fn new(alarm: Arc<Alarm>, overrides: Overrides) -> Self {
        Self {
            open: BTreeMap::new(),
            alarm,
            overrides: Rc::new(overrides),
        }
    }

    pub(super) fn add(&mut self, connection: usize, stream: Stream) {
        let socket = Socket {
            stream,
            output: BytesMut::new(),
            input: BytesMut::new(),
            alarm: Arc::clone(&self.alarm),
            overrides: Rc::clone(&self.overrides),
            needs_flush: false,
            is_ending: false,
        };
        self.open.insert(connection, socket);
    }

    pub(super) fn send(&mut self, connection: usize, bytes: &[u8]) {
        if let Some(socket) = self.open.get_mut(&connection) {
            socket
                .output
                .extend_from_slice(&self.overrides.apply(bytes));
            for method in frames(bytes).0.iter().filter_map(OwnedFrame::method) {
                self.alarm.sent(&method);
            }
        }
    }

    /// Without TLS, every second connection ends with a reset, which a broker sees as an error.
    pub(super) fn disconnect(&mut self, connection: usize) {
        if let Some(socket) = self.open.get_mut(&connection) {
            socket.is_ending = true;
            if connection.is_multiple_of(2) {
                socket.stream.reset_on_drop();
            }
        }
    }

    pub(super) fn has_output(&self) -> bool {
        self.open.values().any(Socket::has_output)
    }

    /// Waits until a socket has written or read something.
    pub(super) async fn transfer(&mut self, workload: &mut Workload) {
        poll_fn(|context| {
            let mut progress: Poll<()> = Poll::Pending;
            self.open.retain(|connection, socket| {
                if socket.write(context) || socket.read(context, *connection, workload) {
                    progress = Poll::Ready(());
                }
                !socket.is_ending || socket.has_output()
            });
            progress
        })
        .await;
    }

    /// Ends each stream, and waits until the broker has done the same.
    pub(super) async fn shut_down(&mut self) {
        for socket in self.open.values_mut() {
            let _ = socket.stream.shutdown().await;
            let _ = copy(&mut socket.stream, &mut sink()).await;
        }
    }
}

impl Socket {
    fn has_output(&self) -> bool {
        !self.output.is_empty() || self.needs_flush
    }

    /// Returns whether anything has happened.
    fn write(&mut self, context: &mut Context<'_>) -> bool {
        if self.output.is_empty() {
            return self.needs_flush && self.flush(context);
        }
        match Pin::new(&mut self.stream).poll_write(context, &self.output) {
            Poll::Pending => return false,
            Poll::Ready(Ok(len)) => self.output.advance(len),
            // After a fatal error the broker may stop reading. Its last frames still count.
            Poll::Ready(Err(_)) => self.output.clear(),
        }
        self.flush(context);
        true
    }

    fn overhear(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
        loop {
            match OwnedFrame::split_from(&mut self.input, &Limits::default()) {
                Ok(Some(frame)) => {
                    if let Some(method) = frame.method() {
                        self.alarm.received(&method);
                        if let Method::ConnectionStart(start) = &method {
                            self.overrides.greeted(start);
                        }
                    }
                }
                Ok(None) => return,
                // The conversation reports what is no frame.
                Err(_) => return self.input.clear(),
            }
        }
    }

    /// Returns whether it is done.
    fn flush(&mut self, context: &mut Context<'_>) -> bool {
        self.needs_flush = Pin::new(&mut self.stream).poll_flush(context).is_pending();
        !self.needs_flush
    }

    /// Returns whether anything has happened.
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
                self.overhear(input.filled());
                workload.handle_input(connection, input.filled())
            }
            Poll::Ready(_) => {
                workload.handle_end_of_stream(connection);
                self.output.clear();
                self.needs_flush = false;
                self.is_ending = true;
            }
        }
        true
    }
}
