//! The TCP segment in a packet.

use std::net::{IpAddr, SocketAddr};

use etherparse::{EtherType, LaxNetSlice, LaxSlicedPacket, LenSource, TransportSlice};
use pcap_parser::Linktype;

use crate::tunnel;

/// The header before the IP packet.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Link {
    length: usize,
    /// Where it has an EtherType, if it has one.
    ether_type: Option<usize>,
}

impl Link {
    pub(crate) fn of(link: Linktype) -> Option<Self> {
        let (length, ether_type) = match link {
            Linktype::ETHERNET => (14, Some(12)),
            Linktype::LINUX_SLL => (16, Some(14)),
            Linktype::LINUX_SLL2 => (20, Some(0)),
            // The loopback of macOS, the BSDs and Windows.
            Linktype::NULL | Linktype::LOOP => (4, None),
            Linktype::RAW | Linktype::IPV4 | Linktype::IPV6 => (0, None),
            _ => return None,
        };
        Some(Self { length, ether_type })
    }
}

#[derive(Debug)]
pub(crate) struct Segment<'a> {
    pub(crate) from: SocketAddr,
    pub(crate) to: SocketAddr,
    /// The sequence number of the first byte, which is one more than that of a SYN.
    pub(crate) sequence: u32,
    pub(crate) ack: Option<u32>,
    pub(crate) syn: bool,
    pub(crate) fin: bool,
    pub(crate) reset: bool,
    pub(crate) bytes: &'a [u8],
    /// The bytes after these that the snapshot length cut off.
    pub(crate) cut: u32,
}

impl<'a> Segment<'a> {
    /// `length` is that of the packet on the wire. Checksums are not checked, because the packets that a host sends are
    /// captured before its network card fills them in.
    pub(crate) fn parse(link: Link, packet: &'a [u8], length: u32) -> Option<Self> {
        let (header, payload) = packet.split_at_checked(link.length)?;
        let sliced = match link.ether_type {
            Some(at) => {
                let ether_type = EtherType(u16::from_be_bytes([header[at], header[at + 1]]));
                LaxSlicedPacket::from_ether_type(ether_type, payload)
            }
            None => LaxSlicedPacket::from_ip(payload).ok()?,
        };
        let sliced: LaxSlicedPacket<'a> = tunnel::innermost(sliced);
        let Some(TransportSlice::Tcp(tcp)) = &sliced.transport else {
            return None;
        };
        let (from, to): (IpAddr, IpAddr) = match sliced.net.as_ref()? {
            LaxNetSlice::Ipv4(ip) => (
                ip.header().source().into(),
                ip.header().destination().into(),
            ),
            LaxNetSlice::Ipv6(ip) => (
                ip.header().source().into(),
                ip.header().destination().into(),
            ),
            LaxNetSlice::Arp(_) => return None,
        };
        // If the IP header's length is within the packet, at most padding was cut off.
        let cut = match sliced.ip_payload()?.len_source {
            LenSource::Slice => length.saturating_sub(packet.len() as u32),
            _ => 0,
        };
        Some(Self {
            from: SocketAddr::new(from, tcp.source_port()),
            to: SocketAddr::new(to, tcp.destination_port()),
            sequence: tcp.sequence_number().wrapping_add(tcp.syn().into()),
            ack: tcp.ack().then(|| tcp.acknowledgment_number()),
            syn: tcp.syn(),
            fin: tcp.fin(),
            reset: tcp.rst(),
            // The bytes of a reset are no part of the stream.
            bytes: if tcp.rst() { &[] } else { tcp.payload() },
            cut,
        })
    }

    /// Whether it only acknowledges.
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.is_empty() && self.cut == 0 && !(self.syn || self.fin || self.reset)
    }
}
