//! Moves bytes between a socket and a connection, and finds the places where a test cuts them.

use std::future::{Future as _, poll_fn};
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::task::Poll;

use amqp_codec::MethodId;
use amqp_codec::frame::FRAME_OVERHEAD;
use amqp_codec::server::{Batch, Input};
use bytes::Buf as _;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};

/// The minimum room for a read in bytes.
const READ_SIZE: usize = 16 * 1024;
/// The number of slices in one write.
const SLICES: usize = 64;

/// The faults of a test in the transport of a connection.
#[derive(Debug, Default)]
pub(crate) struct Wire {
    pub(crate) reads_nothing: bool,
    pub(crate) writes_nothing: bool,
    /// Cut the connection now.
    pub(crate) is_cut: bool,
    /// Cut the connection when all output has been written.
    pub(crate) cut_when_written: bool,
    /// A fault has struck that cuts the connection: input is ignored, and nothing more is delivered.
    pub(crate) is_ending: bool,
    /// How many more bytes the client gets before the connection is cut.
    pub(crate) cut_after: Option<u64>,
    /// The method at which the connection is cut.
    pub(crate) cut_at: Option<MethodId>,
}

/// The result of [`exchange`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Exchanged {
    pub(crate) written: usize,
    /// The client has closed its side.
    pub(crate) ended: bool,
}

/// Writes up to `most` bytes of the batch, and reads into the input, if there is one. Returns as soon as something was
/// written or read.
pub(crate) async fn exchange<T: AsyncRead + AsyncWrite + Unpin>(
    transport: &mut T,
    batch: &mut Batch,
    most: Option<u64>,
    mut input: Option<&mut Input>,
) -> io::Result<Exchanged> {
    poll_fn(|cx| {
        let mut written = 0;
        let most = most.map_or(usize::MAX, |most| {
            usize::try_from(most).unwrap_or(usize::MAX)
        });
        while batch.has_remaining() && written < most {
            let mut slices = [IoSlice::new(&[]); SLICES];
            let first = batch.chunk();
            let room = most - written;
            let used = if first.len() > room {
                slices[0] = IoSlice::new(&first[..room]);
                1
            } else if most < usize::MAX {
                slices[0] = IoSlice::new(first);
                1
            } else {
                batch.chunks_vectored(&mut slices)
            };
            match Pin::new(&mut *transport).poll_write_vectored(cx, &slices[..used]) {
                Poll::Ready(Ok(0)) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Poll::Ready(Ok(count)) => {
                    batch.advance(count);
                    written += count;
                }
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                Poll::Pending => break,
            }
        }
        // TLS can hold back bytes until it is flushed.
        if let Poll::Ready(Err(error)) = Pin::new(&mut *transport).poll_flush(cx) {
            return Poll::Ready(Err(error));
        }
        let mut read = None;
        if let Some(input) = &mut input {
            input.reserve(READ_SIZE);
            match pin!(transport.read_buf(input.buffer())).poll(cx) {
                Poll::Ready(Ok(count)) => read = Some(count),
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                Poll::Pending => {}
            }
        }
        if written == 0 && read.is_none() {
            return Poll::Pending;
        }
        let ended = read == Some(0);
        Poll::Ready(Ok(Exchanged { written, ended }))
    })
    .await
}

/// The offset of the first frame with this method, in a batch that starts with a frame.
pub(crate) fn find_in_batch(batch: &Batch, method: MethodId) -> Option<usize> {
    let mut slices = Vec::new();
    let mut used = 0;
    while used == slices.len() {
        slices.resize(2 * slices.len() + SLICES, IoSlice::new(&[]));
        used = batch.chunks_vectored(&mut slices);
    }
    // Only bodies have slices of their own, so the first bytes of each frame are in one slice.
    let mut frame = 0;
    let mut before = 0;
    for slice in &slices[..used] {
        while let Some(rest) = slice.get(frame - before..).filter(|rest| !rest.is_empty()) {
            match look(rest) {
                Some((found, _)) if found == Some(method) => return Some(frame),
                Some((_, len)) => frame += len,
                None => return None,
            }
        }
        before += slice.len();
    }
    None
}

/// The offset of the first frame with this method, in received bytes that start with a frame.
pub(crate) fn find_in_input(input: &mut Input, method: MethodId) -> Option<usize> {
    let received = input.buffer();
    let mut frame = 0;
    while let Some((found, len)) = received.get(frame..).and_then(look) {
        if found == Some(method) {
            return Some(frame);
        }
        frame += len;
    }
    None
}

/// The frame's method, if it has one, and its length. `None` if too few bytes have arrived.
fn look(frame: &[u8]) -> Option<(Option<MethodId>, usize)> {
    let [kind, _, _, s0, s1, s2, s3, rest @ ..] = frame else {
        return None;
    };
    let size = u32::from_be_bytes([*s0, *s1, *s2, *s3]) as usize;
    let method = match (*kind, rest) {
        (1, [c0, c1, m0, m1, ..]) => Some(MethodId {
            class: u16::from_be_bytes([*c0, *c1]),
            method: u16::from_be_bytes([*m0, *m1]),
        }),
        (1, _) => return None,
        _ => None,
    };
    Some((method, size.saturating_add(FRAME_OVERHEAD)))
}
