//! Prints a recorded stream of one direction, a line a frame, and stops at the first violation.

use std::collections::HashMap;
use std::io::{self, Read, Write};

use amqp_codec::{Assembler, ContentError, Frame, Limits, ProtocolHeader, RawFrame};
use amqp_trace::Described;
use amqp_trace::line::json_line;
use serde_json::json;

use crate::input::{Source, skip_proxy_header};
use crate::{Arguments, Failure, reencodes};

pub(crate) fn run(arguments: &Arguments, input: Source, output: impl Write) -> Result<(), Failure> {
    let (start, mut input) = skip_proxy_header(input)?;
    let limits = Limits::default();
    let mut stream = Stream {
        limits: limits.frame_max(arguments.frame_max.unwrap_or(limits.frame_max)),
        arguments,
        start,
        offset: start,
        frames: 0,
        other_protocol: None,
        contents: HashMap::new(),
        output,
    };
    let (mut buffer, mut read) = (Vec::new(), vec![0; 64 << 10]);
    loop {
        let len = input.read(&mut read)?;
        if len == 0 {
            return stream.end(&buffer);
        }
        buffer.extend_from_slice(&read[..len]);
        let taken = stream.take(&buffer)?;
        buffer.drain(..taken);
    }
}

struct Stream<'a, W> {
    limits: Limits,
    arguments: &'a Arguments,
    /// The offset at which AMQP begins: 0, or the end of a PROXY header.
    start: u64,
    /// What has been taken so far, in bytes.
    offset: u64,
    frames: u64,
    /// The header alone is no error, because a broker also sends one to refuse a client.
    other_protocol: Option<&'static str>,
    contents: HashMap<u16, Assembler<()>>,
    output: W,
}

impl<W: Write> Stream<'_, W> {
    /// Prints what is complete of `input`; the bytes it took.
    fn take(&mut self, input: &[u8]) -> Result<usize, Failure> {
        let mut rest = input;
        loop {
            if let Some(name) = self.other_protocol.filter(|_| !rest.is_empty()) {
                return Err(Failure::OtherProtocol(name));
            }
            let len = match ProtocolHeader::parse(rest) {
                Some(header) if self.offset == self.start => self.protocol_header(header)?,
                _ => match RawFrame::parse(rest, &self.limits) {
                    Ok(Some((raw, len))) => {
                        self.frame(&raw)?;
                        len
                    }
                    Ok(None) => return Ok(input.len() - rest.len()),
                    // It may be the first bytes of a protocol header.
                    Err(_)
                        if self.offset == self.start
                            && rest.len() < 8
                            && ProtocolHeader::is_prefix(rest) =>
                    {
                        return Ok(0);
                    }
                    Err(error) if self.offset == 0 => return Err(Failure::FirstFrame(error)),
                    Err(error) => return Err(Failure::Decode(error.shifted(self.offset))),
                },
            };
            self.offset += len as u64;
            rest = &rest[len..];
        }
    }

    fn protocol_header(&mut self, header: ProtocolHeader) -> Result<usize, Failure> {
        let ProtocolHeader {
            id,
            major,
            minor,
            revision,
        } = header;
        let offset = self.offset;
        self.other_protocol = amqp_capture::other_protocol(header);
        match header {
            _ if self.arguments.json => self.json(0, &Described::protocol_header(header))?,
            ProtocolHeader::AMQP_0_9_1 => {
                writeln!(self.output, "offset {offset}  protocol header AMQP 0-9-1")?
            }
            _ => writeln!(
                self.output,
                "offset {offset}  protocol header AMQP {id} {major} {minor} {revision}"
            )?,
        }
        Ok(header.to_bytes().len())
    }

    fn frame(&mut self, raw: &RawFrame<'_>) -> Result<(), Failure> {
        let offset = self.offset;
        let frame = raw
            .decode(&self.limits)
            .map_err(|error| Failure::Decode(error.shifted(offset)))?;
        let (channel, described) = (raw.channel, Described::new(&frame));
        match self.arguments.json {
            true => self.json(channel, &described)?,
            false => writeln!(
                self.output,
                "offset {offset}  channel {channel}  {described}"
            )?,
        }
        self.frames += 1;
        if self.arguments.reencode && !reencodes(&frame, raw) {
            return Err(Failure::Mismatch { offset });
        }
        self.follow(&frame, raw.payload)
            .map_err(|error| Failure::Content {
                error,
                offset,
                channel,
            })
    }

    fn json(&mut self, channel: u16, frame: &Described) -> io::Result<()> {
        let line = json!({
            "offset": self.offset, "channel": channel, "frame": frame.name(), "fields": frame.json(),
        });
        writeln!(self.output, "{}", json_line(&line))
    }

    /// Checks that method, header and bodies come in their order.
    fn follow(&mut self, frame: &Frame<'_>, payload: &[u8]) -> Result<(), ContentError> {
        let content = self.contents.entry(frame.channel()).or_default();
        match frame {
            Frame::Method { method, .. } if method.id().carries_content() => content.start((), &[]),
            Frame::Method { .. } => content.expect_method(),
            Frame::Header { header, .. } => content.header(header, payload, &self.limits).map(drop),
            Frame::Body { payload, .. } => content.body(payload, None).map(drop),
            Frame::Heartbeat => Ok(()),
        }
    }

    fn end(&mut self, rest: &[u8]) -> Result<(), Failure> {
        let (start, end) = (self.offset, self.offset + rest.len() as u64);
        if !rest.is_empty() {
            return Err(Failure::EndInFrame { start, end });
        }
        let unfinished = self
            .contents
            .iter()
            .filter(|(_, content)| !content.is_idle());
        if let Some(channel) = unfinished.map(|(channel, _)| *channel).min() {
            return Err(Failure::EndInContent { channel, end });
        }
        if self.arguments.reencode && !self.arguments.json {
            let frames = self.frames;
            writeln!(
                self.output,
                "re-encoded {frames} frames: the same {end} bytes"
            )?;
        }
        Ok(())
    }
}
