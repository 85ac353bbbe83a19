//! The header of the PROXY protocol, which a load balancer sends before the bytes of a client.
//! HAProxy's `proxy-protocol.txt` defines version 1 in section 2.1, and version 2 in section 2.2.

use std::net::IpAddr;

const LINE_STARTS: [&[u8]; 3] = [b"PROXY TCP4 ", b"PROXY TCP6 ", b"PROXY UNKNOWN"];
const LINE_END: &[u8] = b"\r\n";
/// The longest header of version 1, with its line end.
const LONGEST_LINE: usize = 107;

const SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
/// The two commands of version 2, with the version in their upper four bits.
const LOCAL: u8 = 0x20;
const PROXY: u8 = 0x21;
/// The bytes that two addresses take in each family: unspecified, IPv4, IPv6 and Unix.
const ADDRESS_LENGTHS: [usize; 4] = [0, 12, 36, 216];
/// The transports are unspecified, stream and datagram.
const LAST_TRANSPORT: u8 = 2;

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
        if LINE_STARTS.iter().any(|line| may_begin_with(start, line)) {
            Self::version_1(start)
        } else if may_begin_with(start, SIGNATURE) {
            Self::version_2(start)
        } else {
            Self::Absent
        }
    }

    fn version_1(start: &[u8]) -> Self {
        let start = &start[..start.len().min(LONGEST_LINE)];
        let mut pairs = start.windows(LINE_END.len());
        match pairs.position(|pair| pair == LINE_END) {
            Some(end) if is_valid_line(&start[..end]) => Self::Complete(end + LINE_END.len()),
            None if start.len() < LONGEST_LINE => Self::Incomplete,
            Some(_) | None => Self::Absent,
        }
    }

    fn version_2(start: &[u8]) -> Self {
        let fields = start.get(SIGNATURE.len()..).unwrap_or_default();
        let Some((&[command, protocol, high, low], rest)) = fields.split_first_chunk() else {
            return Self::Incomplete;
        };
        let length = usize::from(u16::from_be_bytes([high, low]));

        let is_valid = match command {
            LOCAL => true,
            PROXY => {
                let family = protocol >> 4;
                let transport = protocol & 0x0f;
                let addresses = ADDRESS_LENGTHS.get(usize::from(family));
                transport <= LAST_TRANSPORT && addresses.is_some_and(|&least| length >= least)
            }
            _ => false,
        };
        match rest.get(length..) {
            _ if !is_valid => Self::Absent,
            Some(after) => Self::Complete(start.len() - after.len()),
            None => Self::Incomplete,
        }
    }
}

/// Compares as many bytes as have arrived.
fn may_begin_with(start: &[u8], prefix: &[u8]) -> bool {
    start.starts_with(prefix) || prefix.starts_with(start)
}

fn is_valid_line(line: &[u8]) -> bool {
    let is_address = |field: &str| field.parse::<IpAddr>().is_ok();
    let is_port = |field: &str| field.parse::<u16>().is_ok();
    let line = String::from_utf8_lossy(line);
    match line.split(' ').collect::<Vec<_>>()[..] {
        // A receiver must ignore the rest of this line.
        [_, "UNKNOWN", ..] => true,
        [_, "TCP4" | "TCP6", from, to, from_port, to_port] => {
            is_address(from) && is_address(to) && is_port(from_port) && is_port(to_port)
        }
        _ => false,
    }
}
