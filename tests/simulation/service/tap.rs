//! A stream that shows each frame which passes to a watcher.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use amqp_client::codec::Limits;
use amqp_client::codec::frame::OwnedFrame;
use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

pub(super) trait Watcher: Unpin {
    type Stream: AsyncRead + AsyncWrite + Unpin;

    fn stream(&mut self) -> &mut Self::Stream;
    fn reads(&mut self, frame: &OwnedFrame);
    fn writes(&mut self, frame: &OwnedFrame);
}

pub(super) struct Tap<W> {
    watcher: W,
    /// The incomplete frame of each direction.
    read: BytesMut,
    written: BytesMut,
}

impl<W> Tap<W> {
    pub(super) fn new(watcher: W) -> Self {
        Tap {
            watcher,
            read: BytesMut::new(),
            written: BytesMut::new(),
        }
    }
}

fn next_frame(buffer: &mut BytesMut) -> Option<OwnedFrame> {
    // No frame begins like the protocol header.
    if buffer.starts_with(b"A") {
        match buffer.len() {
            ..8 => return None,
            _ => buffer.advance(8),
        }
    }
    OwnedFrame::split_from(buffer, &Limits::UNLIMITED).unwrap()
}

impl<W: Watcher> AsyncRead for Tap<W> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before: usize = buffer.filled().len();
        ready!(Pin::new(self.watcher.stream()).poll_read(cx, buffer))?;
        self.read.extend_from_slice(&buffer.filled()[before..]);
        while let Some(frame) = next_frame(&mut self.read) {
            self.watcher.reads(&frame);
        }
        Poll::Ready(Ok(()))
    }
}

impl<W: Watcher> AsyncWrite for Tap<W> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let count: usize = ready!(Pin::new(self.watcher.stream()).poll_write(cx, bytes))?;
        self.written.extend_from_slice(&bytes[..count]);
        while let Some(frame) = next_frame(&mut self.written) {
            self.watcher.writes(&frame);
        }
        Poll::Ready(Ok(count))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(self.watcher.stream()).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(self.watcher.stream()).poll_shutdown(cx)
    }
}
