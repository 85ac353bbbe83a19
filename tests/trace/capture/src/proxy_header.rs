//! The header of the PROXY protocol, which a load balancer sends before the bytes of a client.
//! HAProxy's `proxy-protocol.txt` defines version 1 in section 2.1, and version 2 in section 2.2.

use ppp::{PartialResult as _, v1, v2};

const LINE_STARTS: [&[u8]; 3] = [b"PROXY TCP4 ", b"PROXY TCP6 ", b"PROXY UNKNOWN"];
/// The longest header of version 1, with its line end.
const LONGEST_LINE: usize = 107;
/// The bytes of version 2 before its addresses.
const FIXED_PART: usize = 16;
/// The 13th byte of a header of version 2 for the load balancer's own connection.
const LOCAL: u8 = 0x20;

/// Whether a stream begins with a header of the PROXY protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProxyHeader {
    /// The stream begins with something else, or with a malformed header.
    Absent,
    /// Only more bytes can tell. If none come, the stream has no header.
    Incomplete,
    /// The stream begins with a header of this length, which is at most 65,551 bytes.
    Complete(usize),
}

impl ProxyHeader {
    /// Looks for either version in the first bytes of a stream.
    pub fn parse(start: &[u8]) -> Self {
        match v2::Header::try_from(start) {
            Ok(header) => Self::Complete(header.len()),
            // Such a header may name a family of addresses, and have none.
            Err(v2::ParseError::InvalidAddresses(length, _)) if start.get(12) == Some(&LOCAL) => {
                let header = start.get(..FIXED_PART + length);
                header.map_or(Self::Incomplete, |header| Self::Complete(header.len()))
            }
            Err(error) if error.is_incomplete() => Self::Incomplete,
            Err(_) => Self::version_1(&start[..start.len().min(LONGEST_LINE)]),
        }
    }

    /// `ppp` takes some unfinished lines for malformed, and some malformed lines for unfinished.
    /// It also limits the words after `UNKNOWN`, which a receiver must ignore.
    fn version_1(start: &[u8]) -> Self {
        let may_begin_with =
            |prefix: &&[u8]| start.starts_with(prefix) || prefix.starts_with(start);
        if !LINE_STARTS.iter().any(may_begin_with) {
            return Self::Absent;
        }

        let is_valid =
            |line: &[u8]| line.starts_with(b"PROXY UNKNOWN ") || v1::Header::try_from(line).is_ok();
        match start.windows(2).position(|pair| pair == b"\r\n") {
            None if start.len() < LONGEST_LINE => Self::Incomplete,
            Some(end) if is_valid(&start[..end + 2]) => Self::Complete(end + 2),
            Some(_) | None => Self::Absent,
        }
    }
}
