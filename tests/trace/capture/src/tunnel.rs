//! The packet inside a tunnel, as container networks and traffic mirrors use them.
//!
//! The id of a tunnel is ignored. A capture of all interfaces has each packet twice, in the tunnel
//! and outside it, and both belong to one connection.

use etherparse::{EtherType, IpNumber, LaxSlicedPacket, TransportSlice};

/// The most tunnels around one packet.
const DEPTH_MAX: usize = 4;

const GENEVE_PORT: u16 = 6081;

const ETHERNET: EtherType = EtherType(0x6558);
const ERSPAN_1_OR_2: EtherType = EtherType(0x88be);
const ERSPAN_3: EtherType = EtherType(0x22eb);

/// What a tunnel carries.
type Payload<'a> = (EtherType, &'a [u8]);

/// Removes the tunnels around a packet, if it has any.
pub(crate) fn innermost(mut packet: LaxSlicedPacket<'_>) -> LaxSlicedPacket<'_> {
    for _ in 0..DEPTH_MAX {
        match inner(&packet) {
            Some(inner) => packet = inner,
            None => break,
        }
    }
    packet
}

fn inner<'a>(outer: &LaxSlicedPacket<'a>) -> Option<LaxSlicedPacket<'a>> {
    let ip = outer.ip_payload().filter(|ip| !ip.fragmented)?;
    let (kind, bytes): Payload<'a> = match (&outer.transport, ip.ip_number) {
        (Some(TransportSlice::Udp(udp)), _) => match udp.destination_port() {
            GENEVE_PORT => geneve(udp.payload())?,
            // VXLAN has no one port: 4789 is the standard, and 8472 is the default of Linux.
            _ => vxlan(udp.payload())?,
        },
        (_, IpNumber::GRE) => gre(ip.payload)?,
        (_, IpNumber::IPV4) => (EtherType::IPV4, ip.payload),
        (_, IpNumber::IPV6) => (EtherType::IPV6, ip.payload),
        _ => return None,
    };
    match kind {
        ETHERNET => LaxSlicedPacket::from_ethernet(bytes).ok(),
        _ => Some(LaxSlicedPacket::from_ether_type(kind, bytes)),
    }
}

/// RFC 7348, and the extension GPE, which names the next protocol.
fn vxlan(bytes: &[u8]) -> Option<Payload<'_>> {
    const HAS_ID: u8 = 0x08;
    const HAS_PROTOCOL: u8 = 0x04;
    let (&[flags, _, _, protocol, ..], rest) = bytes.split_first_chunk::<8>()?;
    let kind: EtherType = match (flags & HAS_PROTOCOL, protocol) {
        (0, _) | (_, 3) => ETHERNET,
        (_, 1) => EtherType::IPV4,
        (_, 2) => EtherType::IPV6,
        _ => return None,
    };
    (flags & HAS_ID != 0).then_some((kind, rest))
}

/// RFC 8926.
fn geneve(bytes: &[u8]) -> Option<Payload<'_>> {
    let (&[first, _, high, low, ..], rest) = bytes.split_first_chunk::<8>()?;
    let options: usize = 4 * usize::from(first & 0x3f);
    let kind = EtherType(u16::from_be_bytes([high, low]));
    Some((kind, rest.get(options..)?))
}

/// RFC 2784 and 2890, and the three types of ERSPAN.
fn gre(bytes: &[u8]) -> Option<Payload<'_>> {
    const CHECKSUM: u8 = 0x80;
    const KEY: u8 = 0x20;
    const SEQUENCE: u8 = 0x10;
    let (&[flags, _, high, low], rest) = bytes.split_first_chunk()?;
    let fields: u32 = (flags & (CHECKSUM | KEY | SEQUENCE)).count_ones();
    let rest: &[u8] = rest.get(4 * fields as usize..)?;
    let (kind, header): (EtherType, usize) = match EtherType(u16::from_be_bytes([high, low])) {
        ERSPAN_1_OR_2 if flags & SEQUENCE == 0 => (ETHERNET, 0),
        ERSPAN_1_OR_2 => (ETHERNET, 8),
        // The last bit of the header announces a second one.
        ERSPAN_3 if rest.get(11)? & 1 == 1 => (ETHERNET, 20),
        ERSPAN_3 => (ETHERNET, 12),
        kind => (kind, 0),
    };
    Some((kind, rest.get(header..)?))
}
