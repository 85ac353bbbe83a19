//! Finds the AMQP 0-9-1 frames in pcap and pcapng files. This crate is the inner part of `amqp-decode`, and can change
//! at any time. It is a crate of its own so that the fuzz target needs neither a runtime nor a command line.
//!
//! | module | turns | into |
//! |---|---|---|
//! | `file` | the bytes of a capture | packets |
//! | `segment`, with `tunnel` | a packet | a TCP segment |
//! | `table`, with `duplicates` | segments | the segments of each connection, within the limits on memory |
//! | `tcp` | the segments of a connection | its bytes in order, and the gaps in them |
//! | `proxy_detector`, with `proxy_header` | the first bytes of a client | those after its PROXY header |
//! | `connection`, with `framer`, `search` and `report` | bytes and gaps | events |

mod connection;
mod duplicates;
mod file;
mod framer;
mod proxy_detector;
mod proxy_header;
mod report;
mod search;
mod segment;
mod table;
mod tcp;
mod tunnel;

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use amqp_codec::{DecodeError, Limits, ProtocolHeader, RawFrame};
use thiserror::Error;

pub use file::{first_time, is_capture};
pub use proxy_header::ProxyHeader;
pub use search::is_tls;

/// How long a connection waits for a segment that is late, or for the bytes that show where a frame begins. The times
/// in the capture are the clock.
const WAIT: Duration = Duration::from_secs(1);
/// The bytes that a connection holds before it stops waiting. This is about the largest receive window of Linux.
const WAIT_BYTES: usize = 4 << 20;
/// What a held segment is taken to cost besides its bytes.
const SEGMENT_COST: usize = 256;

/// Reads a capture piece by piece.
pub struct Reader {
    file: file::File,
    table: table::Table,
}

/// Does not show the bytes, because they can contain messages and passwords.
impl fmt::Debug for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reader").finish_non_exhaustive()
    }
}

impl Reader {
    /// Frames above `limits` are reported as [`Kind::Invalid`].
    pub fn new(limits: Limits) -> Self {
        Self {
            file: file::File::default(),
            table: table::Table::new(limits),
        }
    }

    /// Takes the next bytes of the capture, which may be cut anywhere.
    ///
    /// # Errors
    /// The file cannot be read from here on. [`finish`](Self::finish) still reports what came before.
    pub fn read(&mut self, bytes: &[u8], sink: Sink<'_>) -> Result<(), Error> {
        self.file
            .read(bytes, |time, segment| self.table.add(time, segment, sink))
    }

    /// Says that no bytes have come for a second or more. The clock of a live capture stands still between packets, so
    /// the last frames would otherwise wait for the next packet.
    pub fn idle(&mut self, sink: Sink<'_>) {
        if self.file.is_between_records() {
            self.table.advance(WAIT, sink);
        }
    }

    /// Ends a file. The connections go on in the next one.
    ///
    /// # Errors
    /// The file ends within a record, or had packets of a link type that is not supported.
    pub fn end_file(&mut self) -> Result<(), Error> {
        std::mem::take(&mut self.file).finish()
    }

    /// The length to which packets of this file were cut, if any were.
    pub fn snapshot_length(&self) -> Option<usize> {
        self.file.snapshot_length
    }

    /// Reports everything that still waits.
    pub fn finish(self, sink: Sink<'_>) {
        self.table.finish(sink);
    }
}

/// The name of the version that this header begins, if its frames are not those of 0-9-1.
pub fn other_protocol(header: ProtocolHeader) -> Option<&'static str> {
    match (header.id, header.major, header.minor, header.revision) {
        (_, 1, 0, 10) => Some("AMQP 0-10"),
        // The header of 0-9, which brokers of 0-9-1 accept.
        (1, 1, 0, 9) => None,
        (_, 1, 0, _) => Some("AMQP 1.0"),
        _ => None,
    }
}

/// Where events go.
pub type Sink<'a> = &'a mut dyn FnMut(Event<'_>);

/// Something that one end of a connection did.
#[derive(Debug)]
pub struct Event<'a> {
    /// The time of the packet, since 1970. For a frame, it is the packet with its last byte.
    pub time: Duration,
    /// The connections that have events are numbered from 1.
    pub connection: u64,
    /// The end.
    pub from: Role,
    /// What it did.
    pub kind: Kind<'a>,
}

/// An end of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// The end that connected.
    Client,
    /// The end that listened.
    Broker,
}

/// The kinds of events.
#[derive(Debug)]
pub enum Kind<'a> {
    /// The first event of each connection. It comes once more if the roles were a guess that proves wrong.
    Addresses {
        /// The address of the client.
        client: SocketAddr,
        /// The address of the broker.
        broker: SocketAddr,
    },
    /// A protocol header.
    ProtocolHeader(ProtocolHeader),
    /// A frame, whose payload has not been checked.
    Frame(RawFrame<'a>),
    /// A frame whose end the capture lacks. Its bytes also count as [`Skipped`](Self::Skipped).
    Cut(RawFrame<'a>),
    /// Frames of this end may be missing here. Unlike [`Skipped`](Self::Skipped), which waits for
    /// the next frame, this comes before the other end's answers to them.
    Gap,
    /// Bytes that are no frame, where one had to begin. The offset counts from there.
    Invalid(DecodeError),
    /// A stretch of the stream without a whole frame.
    Skipped {
        /// Its length.
        bytes: u64,
        /// How many of these bytes the capture lacks.
        missing: u64,
    },
    /// The connection is encrypted.
    Tls,
    /// A FIN or a reset.
    Closed,
    /// The connection is closed, and the segments that were on their way have had time to arrive.
    Ended,
    /// Another connection begins between the same ports.
    Replaced,
    /// There are too many connections. If this one goes on, it gets a new number.
    Forgotten,
    /// The capture has the same segments between these other addresses, as on both sides of a NAT.
    Duplicate([SocketAddr; 2]),
}

/// Why a capture cannot be read to its end. Offsets count from the start of the file.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Error {
    /// The file ends too early.
    #[error(
        "the capture is cut off: it ends at offset {end} within the record that begins at offset {start}"
    )]
    CutOff {
        /// Where the last record begins.
        start: u64,
        /// The length of the file.
        end: u64,
    },
    /// A record is not valid.
    #[error("the capture is damaged: the record at offset {offset} {fault}")]
    Damaged {
        /// Where the record begins.
        offset: u64,
        /// What is wrong with it.
        fault: &'static str,
    },
    /// Packets have a link type that is not supported.
    #[error(
        "cannot read packets of link type {0}, only those of Ethernet, loopback, raw IP and Linux's \"any\""
    )]
    LinkType(i32),
}
