//! The broker's end of a connection, which passes each frame through its channel's races.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use amqp_client::codec::frame::OwnedFrame;
use amqp_client::codec::{Limits, MethodId, ShortStr, connection};
use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};

use super::Races;
use super::channel::{Channel, Shared, Violation};
use super::command::Command;
use crate::journal::Journal;
use crate::network::{End, Ending};
use crate::random::Random;

/// Without races, all bytes pass unchanged.
pub(crate) struct Socket(Arc<Mutex<(End, Option<Relay>)>>);

struct Relay {
    shared: Shared,
    channels: BTreeMap<u16, Channel>,
    from_client: BytesMut,
    from_broker: BytesMut,
    /// The connection is closing, so frames pass unchanged.
    is_closing: bool,
    write_error: Option<io::ErrorKind>,
    timer: Pin<Box<Sleep>>,
    writer: Waker,
    /// The broker, while it waits for the writer.
    broker: Option<Waker>,
}

impl Socket {
    /// With races, a task writes to `end`, because a blocked broker does not poll its socket.
    pub(crate) fn new(
        end: End,
        races: Option<Races>,
        journal: &Arc<Journal>,
        connection: usize,
    ) -> Self {
        let relay: Option<Relay> = races.map(|races| Relay::new(races, journal, connection));
        let socket = Socket(Arc::new(Mutex::new((end, relay))));
        if races.is_some() {
            let parts = Arc::downgrade(&socket.0);
            tokio::spawn(poll_fn(move |cx| {
                if let Some(parts) = parts.upgrade()
                    && let (end, Some(relay)) = &mut *parts.lock().unwrap()
                {
                    relay.write(end, cx);
                    return Poll::Pending;
                }
                Poll::Ready(())
            }));
        }
        socket
    }

    pub(crate) fn break_off(&self, how: Ending) {
        self.lock().0.break_off(how);
    }

    fn lock(&self) -> MutexGuard<'_, (End, Option<Relay>)> {
        self.0.lock().unwrap()
    }
}

impl Relay {
    fn new(races: Races, journal: &Arc<Journal>, connection: usize) -> Self {
        Relay {
            shared: Shared {
                races,
                journal: journal.clone(),
                connection,
                random: Random::of(journal.seed, "socket", connection as u64),
                to_client: BytesMut::new(),
                to_broker: BytesMut::new(),
            },
            channels: BTreeMap::new(),
            from_client: BytesMut::new(),
            from_broker: BytesMut::new(),
            is_closing: false,
            write_error: None,
            timer: Box::pin(tokio::time::sleep(Duration::ZERO)),
            writer: Waker::noop().clone(),
            broker: None,
        }
    }

    fn client_sends(&mut self, bytes: &[u8]) {
        self.from_client.extend_from_slice(bytes);
        // No frame begins like the protocol header.
        if self.from_client.starts_with(b"A") {
            match self.from_client.len() {
                ..8 => return,
                _ => self.shared.to_broker = self.from_client.split_to(8),
            }
        }
        while let Some(frame) = next_frame(&mut self.from_client) {
            let number: u16 = frame.channel;
            if number == 0 || self.is_closing {
                frame.as_raw().encode(&mut self.shared.to_broker).unwrap();
                continue;
            }
            let channel = self
                .channels
                .entry(number)
                .or_insert_with(|| Channel::new(number));
            if let Err(violation) = channel.client_sends(&frame, &mut self.shared) {
                self.refuse(number, violation);
            }
        }
        self.writer.wake_by_ref();
    }

    fn refuse(&mut self, number: u16, (reply_code, text): Violation) {
        let (connection, code) = (self.shared.connection, reply_code.0);
        self.shared
            .journal
            .fault(format_args!("{connection}.{number}: {code} for {text}"));
        self.close();
        let close = connection::Close {
            reply_code,
            reply_text: ShortStr::from_static(text),
            class_id: 0,
            method_id: 0,
        };
        Command::new(close).encode(0, &mut self.shared.to_client);
    }

    fn broker_sends(&mut self, bytes: &[u8]) {
        self.from_broker.extend_from_slice(bytes);
        while let Some(frame) = next_frame(&mut self.from_broker) {
            if let Some(MethodId::CONNECTION_CLOSE | MethodId::CONNECTION_CLOSE_OK) =
                frame.as_raw().method_id()
            {
                self.close();
            }
            match self.channels.get_mut(&frame.channel) {
                Some(channel) => channel.broker_sends(frame, &mut self.shared),
                None => frame.as_raw().encode(&mut self.shared.to_client).unwrap(),
            }
        }
        self.writer.wake_by_ref();
    }

    fn close(&mut self) {
        self.is_closing = true;
        while let Some((_, mut channel)) = self.channels.pop_first() {
            channel.release(&mut self.shared);
        }
    }

    /// Writes what is due, as far as the network takes it.
    fn write(&mut self, end: &mut End, cx: &mut Context<'_>) {
        self.writer.clone_from(cx.waker());
        while let Some(next) = self.channels.values().filter_map(Channel::deadline).min() {
            self.timer.as_mut().reset(next);
            if self.timer.as_mut().poll(cx).is_pending() {
                break;
            }
            for channel in self.channels.values_mut() {
                channel.time_passes(Instant::now(), &mut self.shared);
            }
        }
        let output: &mut BytesMut = &mut self.shared.to_client;
        while !output.is_empty() && self.write_error.is_none() {
            match Pin::new(&mut *end).poll_write(cx, output) {
                Poll::Ready(Ok(count)) => output.advance(count),
                Poll::Ready(Err(error)) => self.write_error = Some(error.kind()),
                Poll::Pending => return,
            }
        }
        self.broker.take().into_iter().for_each(Waker::wake);
    }

    fn poll_written(&mut self, cx: &Context<'_>) -> Poll<io::Result<()>> {
        match self.write_error {
            Some(error) => Poll::Ready(Err(error.into())),
            None if self.shared.to_client.is_empty() => Poll::Ready(Ok(())),
            None => {
                self.broker = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.writer.wake_by_ref();
    }
}

pub(super) fn next_frame(buffer: &mut BytesMut) -> Option<OwnedFrame> {
    OwnedFrame::split_from(buffer, &Limits::UNLIMITED).unwrap()
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let (end, relay) = &mut *self.lock();
        let Some(relay) = relay else {
            return Pin::new(end).poll_read(cx, buffer);
        };
        while relay.shared.to_broker.is_empty() {
            let mut bytes = [0; 4096];
            let mut read = ReadBuf::new(&mut bytes);
            ready!(Pin::new(&mut *end).poll_read(cx, &mut read))?;
            match read.filled() {
                [] => break,
                bytes => relay.client_sends(bytes),
            }
        }
        let count: usize = buffer.remaining().min(relay.shared.to_broker.len());
        buffer.put_slice(&relay.shared.to_broker.split_to(count));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let (end, relay) = &mut *self.lock();
        let Some(relay) = relay else {
            return Pin::new(end).poll_write(cx, bytes);
        };
        ready!(relay.poll_written(cx))?;
        relay.broker_sends(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.lock().1 {
            Some(relay) => relay.poll_written(cx),
            None => Poll::Ready(Ok(())),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.as_mut().poll_flush(cx))?;
        Pin::new(&mut self.lock().0).poll_shutdown(cx)
    }
}
