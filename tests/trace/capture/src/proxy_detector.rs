//! Watches the first bytes of one side for a PROXY header. The detector holds no piece back, so a
//! stream that only begins like a header is read like any other.

use amqp_codec::ProtocolHeader;

use crate::ProxyHeader;
use crate::search::is_tls;
use crate::tcp::Part;

/// So many bytes show a protocol header or a TLS record.
const LOOKAHEAD: usize = ProtocolHeader::AMQP_0_9_1.to_bytes().len();

#[derive(Debug, Default)]
pub(crate) struct ProxyDetector {
    /// A copy of the bytes so far, while they may be the start of a header.
    bytes: Vec<u8>,
    has_syn: bool,
    is_stopped: bool,
}

impl ProxyDetector {
    pub(crate) fn memory(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn note_syn(&mut self) {
        self.has_syn = true;
    }

    pub(crate) fn stop(&mut self) {
        self.bytes = Vec::new();
        self.is_stopped = true;
    }

    /// Takes the next part. If that reveals a header, returns all the bytes after the header.
    pub(crate) fn add(&mut self, part: &Part) -> Option<Vec<u8>> {
        match part {
            Part::Bytes(bytes) if !self.is_stopped => self.bytes.extend_from_slice(bytes),
            Part::Bytes(_) | Part::Overtaken => return None,
            Part::Gap(_) | Part::Closed => self.stop(),
        }
        let rest = match self.header() {
            ProxyHeader::Incomplete => return None,
            ProxyHeader::Absent => None,
            ProxyHeader::Complete(length) => Some(self.bytes.split_off(length)),
        };
        self.stop();
        rest
    }

    /// Without the SYN, the first bytes may be a message's body. A header then counts only if the
    /// start of AMQP or TLS follows.
    fn header(&self) -> ProxyHeader {
        match ProxyHeader::parse(&self.bytes) {
            header @ ProxyHeader::Complete(length) if !self.has_syn => {
                match &self.bytes[length..] {
                    rest if ProtocolHeader::parse(rest).is_some() || is_tls(rest) => header,
                    rest if rest.len() < LOOKAHEAD => ProxyHeader::Incomplete,
                    _ => ProxyHeader::Absent,
                }
            }
            header => header,
        }
    }
}
