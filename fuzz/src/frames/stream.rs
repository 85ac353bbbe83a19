//! The input of `frames` and `framed`: a stream, its limits, and how it is read.

use amqp_codec::{Limits, ProtocolHeader};

/// The 16 bytes before the stream choose the rest.
pub(crate) struct Stream<'a> {
    pub(crate) bytes: &'a [u8],
    pub(crate) limits: Limits,
    /// Whether a server reads the stream.
    pub(crate) is_from_client: bool,
    /// The frames that one call may decode.
    pub(crate) max_frames: usize,
    /// The sizes of the reads in turn, less one. 255 stands for all that is left.
    reads: [u8; 4],
}

impl<'a> Stream<'a> {
    pub(crate) fn of(data: &'a [u8]) -> Option<Self> {
        let (choices, bytes) = data.split_first_chunk::<16>()?;
        let [r0, r1, r2, r3, side, max_frames, depth, entries, sizes @ ..] = *choices;
        let size = |place: usize| u16::from_be_bytes([sizes[2 * place], sizes[2 * place + 1]]);
        Some(Stream {
            bytes,
            limits: Limits::default()
                .table_depth(depth.into())
                .table_entries(entries.into())
                .frame_max(size(0).into())
                .method_frame_max(size(1).into())
                .body_frame_max(size(2).into())
                .body_max(size(3).into()),
            is_from_client: side & 1 == 1,
            max_frames: usize::from(max_frames) + 1,
            reads: [r0, r1, r2, r3],
        })
    }

    pub(crate) fn reads(&self) -> impl Iterator<Item = &'a [u8]> {
        let mut rest: &'a [u8] = self.bytes;
        self.reads.into_iter().cycle().map_while(move |size| {
            let len: usize = match size {
                u8::MAX => rest.len(),
                _ => rest.len().min(usize::from(size) + 1),
            };
            rest.split_off(..len).filter(|read| !read.is_empty())
        })
    }
}

/// How a stream begins.
pub(crate) enum Start {
    ProtocolHeader(ProtocolHeader),
    /// More bytes may still make it a protocol header.
    Undecided,
    Other,
}

impl Start {
    pub(crate) fn of(bytes: &[u8]) -> Self {
        match *bytes {
            [b'A', b'M', b'Q', b'P', id, major, minor, revision, ..] => {
                Start::ProtocolHeader(ProtocolHeader {
                    id,
                    major,
                    minor,
                    revision,
                })
            }
            _ if bytes.starts_with(b"AMQP") || b"AMQP".starts_with(bytes) => Start::Undecided,
            _ => Start::Other,
        }
    }
}
