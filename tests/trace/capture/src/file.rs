//! The records of pcap and pcapng files.

use std::time::Duration;

use pcap_parser::nom::{Err, IResult, Needed};
use pcap_parser::traits::PcapNGPacketBlock as _;
use pcap_parser::{Block, InterfaceDescriptionBlock, Linktype, PcapError, PcapHeader};

use crate::Error;
use crate::segment::{Link, Segment};

/// The largest record. tcpdump and Wireshark keep at most 256 KiB of a packet.
const RECORD_MAX: usize = 4 << 20;
/// The smallest block of a pcapng file: its type, and its length twice.
const BLOCK_MIN: u32 = 12;
/// The most interfaces in a section of a pcapng file.
const INTERFACES_MAX: usize = 65_536;

const PCAPNG_MAGIC: [u8; 4] = pcap_parser::SHB_MAGIC.to_le_bytes();

/// Whether a file that begins with these four or more bytes is a capture. No AMQP stream begins like one.
pub fn is_capture(start: &[u8]) -> bool {
    start.first_chunk().is_some_and(|magic| {
        *magic == PCAPNG_MAGIC
            || matches!(
                pcap_parser::parse_pcap_header(magic),
                Err(Err::Incomplete(_))
            )
    })
}

/// The time of the first packet of a file that begins with these bytes.
pub fn first_time(mut start: &[u8]) -> Option<Duration> {
    let mut format = Format::Unknown;
    loop {
        match format.record(start).ok()? {
            (_, Some(packet)) => return packet.time,
            (rest, None) => start = rest,
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct File {
    /// The start of the next record.
    buffer: Vec<u8>,
    /// Where that record begins in the file.
    offset: u64,
    format: Format,
    /// The time of the last packet.
    time: Duration,
    /// A link type whose packets were left out. Other interfaces of the file may be readable.
    unsupported: Option<Linktype>,
    /// What was kept of the last packet that was cut.
    pub(crate) snapshot_length: Option<usize>,
}

#[derive(Debug, Default)]
enum Format {
    #[default]
    Unknown,
    Pcap(PcapHeader),
    Pcapng {
        big_endian: bool,
        interfaces: Vec<Interface>,
    },
}

struct Packet<'a> {
    /// The simple packet blocks of pcapng have no time.
    time: Option<Duration>,
    link: Linktype,
    bytes: &'a [u8],
    /// The length on the wire.
    length: u32,
}

/// What follows a record, and the packet if the record is one.
type Record<'a> = (&'a [u8], Option<Packet<'a>>);

/// Why there is no record.
enum Stop {
    Incomplete,
    Damaged(&'static str),
}

impl File {
    /// Passes on the TCP segments of all whole records.
    pub(crate) fn read(
        &mut self,
        bytes: &[u8],
        mut take: impl FnMut(Duration, &Segment<'_>),
    ) -> Result<(), Error> {
        self.buffer.extend_from_slice(bytes);
        let mut rest = self.buffer.as_slice();
        loop {
            let (after, packet) = match self.format.record(rest) {
                Ok(record) => record,
                Err(Stop::Incomplete) => break,
                Err(Stop::Damaged(fault)) => {
                    let offset = self.offset;
                    return Err(Error::Damaged { offset, fault });
                }
            };
            self.offset += (rest.len() - after.len()) as u64;
            rest = after;
            let Some(packet) = packet else { continue };
            self.time = packet.time.unwrap_or(self.time);
            if packet.bytes.len() < packet.length as usize {
                self.snapshot_length = Some(packet.bytes.len());
            }
            match (Link::of(packet.link), &self.format) {
                (Some(link), _) => {
                    if let Some(segment) = Segment::parse(link, packet.bytes, packet.length) {
                        take(self.time, &segment);
                    }
                }
                (None, Format::Pcap(_)) => return Err(Error::LinkType(packet.link.0)),
                (None, _) => self.unsupported = Some(packet.link),
            }
        }
        self.buffer.drain(..self.buffer.len() - rest.len());
        Ok(())
    }

    pub(crate) fn is_between_records(&self) -> bool {
        self.buffer.is_empty()
    }

    pub(crate) fn finish(self) -> Result<(), Error> {
        let (start, end) = (self.offset, self.offset + self.buffer.len() as u64);
        match self.unsupported {
            _ if start < end => Err(Error::CutOff { start, end }),
            Some(link) => Err(Error::LinkType(link.0)),
            None => Ok(()),
        }
    }
}

impl Format {
    fn record<'a>(&mut self, input: &'a [u8]) -> Result<Record<'a>, Stop> {
        match self {
            Self::Unknown if input.starts_with(&PCAPNG_MAGIC) => {
                *self = Self::Pcapng {
                    big_endian: false,
                    interfaces: Vec::new(),
                };
                Ok((input, None))
            }
            Self::Unknown => {
                let (rest, header) = parse(pcap_parser::parse_pcap_header, input)?;
                *self = Self::Pcap(header);
                Ok((rest, None))
            }
            Self::Pcap(_) if is_pcap_header(input) => {
                *self = Self::Unknown;
                Ok((input, None))
            }
            Self::Pcap(header) => pcap_record(header, input),
            Self::Pcapng {
                big_endian,
                interfaces,
            } => pcapng_record(big_endian, interfaces, input),
        }
    }
}

/// Whether another file begins here, as after `cat`. A record could have the magic number as its
/// seconds, so the version has to match too.
fn is_pcap_header(input: &[u8]) -> bool {
    matches!(input.get(4..8), Some([2, 0, 4, 0] | [0, 2, 0, 4])) && is_capture(input)
}

fn pcap_record<'a>(header: &PcapHeader, input: &'a [u8]) -> Result<Record<'a>, Stop> {
    let parser = match (header.is_modified_format(), header.is_bigendian()) {
        (true, _) => pcap_parser::parse_pcap_frame_modified,
        (false, true) => pcap_parser::parse_pcap_frame_be,
        (false, false) => pcap_parser::parse_pcap_frame,
    };
    let (rest, record) = parse(parser, input)?;
    // The format has nothing else that shows damage.
    if record.origlen == 0 || record.caplen > record.origlen {
        return Err(Stop::Damaged("has an impossible length"));
    }
    let fraction = match header.is_nanosecond_precision() {
        true => Duration::from_nanos(record.ts_usec.into()),
        false => Duration::from_micros(record.ts_usec.into()),
    };
    let packet = Packet {
        time: Some(Duration::from_secs(record.ts_sec.into()) + fraction),
        // The upper bits say whether packets end with a checksum.
        link: Linktype(header.network.0 & 0xffff),
        bytes: record.data,
        length: record.origlen,
    };
    Ok((rest, Some(packet)))
}

fn pcapng_record<'a>(
    big_endian: &mut bool,
    interfaces: &mut Vec<Interface>,
    input: &'a [u8],
) -> Result<Record<'a>, Stop> {
    // For one kind of block, the library subtracts from the length before it has checked it.
    let length: Option<&[u8; 4]> = input.get(4..).and_then(<[u8]>::first_chunk);
    let length: Option<u32> = length.map(|bytes| match big_endian {
        true => u32::from_be_bytes(*bytes),
        false => u32::from_le_bytes(*bytes),
    });
    if length.is_some_and(|length| length < BLOCK_MIN) {
        return Err(Stop::Damaged("is malformed"));
    }
    let (rest, block) = match big_endian {
        true => parse(pcap_parser::parse_block_be, input)?,
        false => parse(pcap_parser::parse_block_le, input)?,
    };
    // The library compares the two lengths of only some kinds of block.
    if input[4..].first_chunk::<4>() != input[..input.len() - rest.len()].last_chunk() {
        return Err(Stop::Damaged("is malformed"));
    }
    let (interface, ticks, bytes, length) = match block {
        Block::EnhancedPacket(packet) => {
            let ticks = u64::from(packet.ts_high) << 32 | u64::from(packet.ts_low);
            let bytes = &packet.data[..packet.packet_data().len()];
            (packet.if_id, Some(ticks), bytes, packet.origlen)
        }
        Block::SimplePacket(packet) => {
            let bytes = &packet.data[..packet.packet_data().len()];
            (0, None, bytes, packet.origlen)
        }
        Block::SectionHeader(section) => {
            *big_endian = section.big_endian();
            interfaces.clear();
            return Ok((rest, None));
        }
        Block::InterfaceDescription(_) if interfaces.len() == INTERFACES_MAX => {
            return Err(Stop::Damaged("is beyond the limit of 65,536 interfaces"));
        }
        Block::InterfaceDescription(description) => {
            interfaces.push(Interface::new(&description, *big_endian));
            return Ok((rest, None));
        }
        _ => return Ok((rest, None)),
    };
    let interface = interfaces
        .get(interface as usize)
        .ok_or(Stop::Damaged("names an unknown interface"))?;
    let packet = Packet {
        time: ticks.map(|ticks| interface.time(ticks)),
        link: interface.link,
        bytes,
        length,
    };
    Ok((rest, Some(packet)))
}

/// Runs a parser of the library on no more than the largest record.
fn parse<'a, T>(
    parser: impl Fn(&'a [u8]) -> IResult<&'a [u8], T, PcapError<&'a [u8]>>,
    input: &'a [u8],
) -> Result<(&'a [u8], T), Stop> {
    let window = input.get(..RECORD_MAX).unwrap_or(input);
    match parser(window) {
        Ok((rest, record)) => Ok((&input[window.len() - rest.len()..], record)),
        Err(Err::Incomplete(Needed::Size(more))) if more.get() > RECORD_MAX - window.len() => {
            Err(Stop::Damaged("claims to be longer than 4 MiB"))
        }
        Err(Err::Incomplete(_)) if window.len() < RECORD_MAX => Err(Stop::Incomplete),
        Err(_) => Err(Stop::Damaged("is malformed")),
    }
}

#[derive(Debug)]
struct Interface {
    link: Linktype,
    ticks_per_second: u128,
    offset_seconds: i64,
}

/// The library's own arithmetic refuses binary resolutions, and overflows.
impl Interface {
    fn new(description: &InterfaceDescriptionBlock<'_>, big_endian: bool) -> Self {
        let resolution = description.if_tsresol;
        let base: u128 = if resolution & 0x80 == 0 { 10 } else { 2 };
        Self {
            link: description.linktype,
            ticks_per_second: base.saturating_pow((resolution & 0x7f).into()),
            // The library reads this option as little-endian in any file.
            offset_seconds: match big_endian {
                true => description.if_tsoffset.swap_bytes(),
                false => description.if_tsoffset,
            },
        }
    }

    fn time(&self, ticks: u64) -> Duration {
        const NANOS: i128 = 1_000_000_000;
        let nanos = (u128::from(ticks) * NANOS as u128 / self.ticks_per_second) as i128;
        let nanos = nanos + i128::from(self.offset_seconds) * NANOS;
        Duration::from_nanos(nanos.clamp(0, u64::MAX.into()) as u64)
    }
}
