//! Headers of the PROXY protocol, and bytes that only begin like one.

pub(crate) const LINE: &[u8] = b"PROXY TCP4 192.0.2.1 192.0.2.2 40000 5672\r\n";
pub(crate) const TLS_HELLO: &[u8] = b"\x16\x03\x01\x00\x04\x01\x00\x00\x00";

const IPV4_ADDRESSES: &[u8] = b"\xc0\0\x02\x01\xc0\0\x02\x02\x9c\x40\x16\x28";

fn version_2(command: u8, protocol: u8, rest: &[u8]) -> Vec<u8> {
    let length = u16::try_from(rest.len()).unwrap().to_be_bytes();
    [
        &b"\r\n\r\n\0\r\nQUIT\n"[..],
        &[command, protocol],
        &length,
        rest,
    ]
    .concat()
}

/// A header whose only TLV is padding with this content.
pub(crate) fn padded(padding: &[u8]) -> Vec<u8> {
    let length = u16::try_from(padding.len()).unwrap().to_be_bytes();
    version_2(
        0x21,
        0x11,
        &[IPV4_ADDRESSES, &[4], &length, padding].concat(),
    )
}

fn unknown_line(length: usize) -> Vec<u8> {
    format!("{:f<1$}\r\n", "PROXY UNKNOWN ", length - 2).into_bytes()
}

/// Valid headers that are short enough to be split at each byte.
pub(crate) fn short() -> Vec<Vec<u8>> {
    vec![
        LINE.to_vec(),
        b"PROXY TCP6 2001:db8::1 ::ffff:192.0.2.2 65535 5672\r\n".to_vec(),
        b"PROXY UNKNOWN\r\n".to_vec(),
        b"PROXY UNKNOWN the rest of this line is ignored\r\n".to_vec(),
        unknown_line(107),
        version_2(0x20, 0, b""),
        version_2(0x20, 0x11, b""),
        version_2(0x20, 0x11, b"abc"),
        version_2(0x21, 0x11, IPV4_ADDRESSES),
        version_2(0x21, 0x21, &[1; 36]),
        // A protocol header and a heartbeat, which must not be printed.
        padded(b"AMQP\0\0\x09\x01\x08\0\0\0\0\0\0\xce"),
    ]
}

/// Also the longest header of version 2.
pub(crate) fn all() -> Vec<Vec<u8>> {
    [short(), vec![padded(&vec![0; 65_535 - 12 - 3])]].concat()
}

/// Each has at least the seven bytes after which a frame can be refused.
pub(crate) fn malformed() -> Vec<Vec<u8>> {
    vec![
        b"PROPFIND / HTTP/1.1\r\n".to_vec(),
        b"PROXY me\r\n".to_vec(),
        b"PROXY UNKNOWNS\r\n".to_vec(),
        b"PROXY UNKNOWN\n".to_vec(),
        b"PROXY TCP4 192.0.2.1 192.0.2.2 40000\r\n".to_vec(),
        b"PROXY TCP4 192.0.2.1 broker 40000 5672\r\n".to_vec(),
        b"PROXY TCP4 192.0.2.1 192.0.2.2 65536 5672\r\n".to_vec(),
        unknown_line(108),
        b"\r\n".repeat(8),
        version_2(0x11, 0x11, IPV4_ADDRESSES),
        version_2(0x22, 0x11, IPV4_ADDRESSES),
        version_2(0x21, 0x41, IPV4_ADDRESSES),
        version_2(0x21, 0x13, IPV4_ADDRESSES),
        version_2(0x21, 0x11, &IPV4_ADDRESSES[1..]),
        // These end too early.
        LINE[..LINE.len() - 1].to_vec(),
        padded(&[0; 1000])[..40].to_vec(),
    ]
}
