//! The baseline: the loads over a blocking socket, written by hand. It sends what the other clients send, but keeps no
//! message and takes no delivery apart. It shows the limits of the kernel and the broker.

use std::io::{self, IoSlice, Read, Write};
use std::net::TcpStream;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use super::{Failure, Meter, Options, Work};
use crate::wire::{self, Frame, kind, method};
use crate::workload::{self, CONFIRM_TIMEOUT, CONTENT_TYPE, Contents, Ids, Kind};

const CHANNEL: u16 = 1;
const CONSUMER_TAG: &[u8] = b"socket";
/// Bytes to collect before a write.
const BUFFER_LEN: usize = 64 << 10;
/// Bodies from this size on are written without a copy.
const LARGE: usize = 8 << 10;

/// Does the work of the options. It has no tasks: it keeps as many messages in flight as they would.
///
/// # Errors
/// When anything fails.
pub async fn run(options: &Options, meter: &Meter) -> Result<(), Failure> {
    if options.message != Kind::Standard {
        return options.not_done();
    }
    let stream = TcpStream::connect(options.address)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(CONFIRM_TIMEOUT))?;
    stream.set_write_timeout(Some(CONFIRM_TIMEOUT))?;
    let mut socket = Socket {
        stream: match &options.ca {
            Some(ca) => Box::new(StreamOwned::new(tls(ca)?, stream)),
            None => Box::new(stream),
        },
        output: Vec::with_capacity(2 * BUFFER_LEN),
        input: vec![0; 2 * wire::FRAME_MAX],
        filled: 0,
    };
    socket.open()?;
    match options.work {
        Work::Confirmed | Work::Tasks | Work::Fill => socket.confirmed(options, meter)?,
        Work::Consume | Work::Worker => socket.consume(options, meter)?,
    }
    socket.call(0, method::CONNECTION_CLOSE, &[0, 200, 0, 0, 0, 0, 0])
}

fn tls(ca: &Path) -> Result<ClientConnection, Failure> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(ca)?)?;
    let config = ClientConfig::builder_with_provider(crate::crypto_provider().into())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots);
    let config = Arc::new(config.with_no_client_auth());
    Ok(ClientConnection::new(config, "localhost".try_into()?)?)
}

/// What is published.
struct Messages {
    contents: Contents,
    properties: Vec<u8>,
    /// Where the id of each message goes into the properties.
    id: Option<Range<usize>>,
}

impl Messages {
    fn new(options: &Options) -> Messages {
        let mut contents = options.contents();
        if options.work == Work::Fill {
            let body = Bytes::from(vec![b'x'; options.size]);
            contents
                .turns
                .iter_mut()
                .for_each(|turn| turn.1 = body.clone());
            return Messages {
                contents,
                properties: workload::delivered_properties(),
                id: None,
            };
        }
        // Content type, delivery mode, message id.
        let mut properties = 0b1001_0000_1000_0000_u16.to_be_bytes().to_vec();
        wire::put_short(&mut properties, CONTENT_TYPE.as_bytes());
        properties.push(2);
        let id = Ids::of(0);
        wire::put_short(&mut properties, &id);
        Messages {
            contents,
            id: Some(properties.len() - id.len()..properties.len()),
            properties,
        }
    }
}

trait Stream: Read + Write {}

impl<S: Read + Write> Stream for S {}

/// A blocking connection with one channel.
struct Socket {
    stream: Box<dyn Stream>,
    output: Vec<u8>,
    input: Vec<u8>,
    filled: usize,
}

impl Socket {
    fn open(&mut self) -> Result<(), Failure> {
        self.output.extend(wire::PROTOCOL_HEADER);
        self.flush()?;
        self.await_method(method::CONNECTION_START)?;
        wire::put_method(&mut self.output, 0, method::CONNECTION_START_OK, |out| {
            out.extend([0; 4]);
            wire::put_short(out, b"PLAIN");
            wire::put_long(out, b"\0guest\0guest");
            wire::put_short(out, b"en_US");
        });
        self.flush()?;
        self.await_method(method::CONNECTION_TUNE)?;
        wire::put_method(&mut self.output, 0, method::CONNECTION_TUNE_OK, |out| {
            out.extend([0x07, 0xFF]);
            out.extend((wire::FRAME_MAX as u32).to_be_bytes());
            out.extend([0, 0]);
        });
        wire::put_method(&mut self.output, 0, method::CONNECTION_OPEN, |out| {
            out.extend([1, b'/', 0, 0]);
        });
        self.call(CHANNEL, method::CHANNEL_OPEN, &[0])
    }

    fn confirmed(&mut self, options: &Options, meter: &Meter) -> Result<(), Failure> {
        self.call(CHANNEL, method::CONFIRM_SELECT, &[0])?;
        let (mut messages, mut acked) = (Messages::new(options), Acked::default());
        for mut numbers in meter.phases() {
            while acked.count < numbers.end {
                let room = options.window - (numbers.start - acked.count) as usize;
                for number in numbers.by_ref().take(room) {
                    meter.begin(number);
                    self.publish(&mut messages, number)?;
                }
                self.flush()?;
                let before = acked.up_to;
                self.read(|frame, _| match frame.method() {
                    Some((method::BASIC_ACK, mut args)) => {
                        acked.settle(u64::from_be_bytes(args.take()?), args.take()? != [0]);
                        Ok(())
                    }
                    other => Err(format!("not an ack: {other:?}").into()),
                })?;
                (before..acked.up_to).for_each(|number| meter.end(number));
            }
        }
        Ok(())
    }

    fn publish(&mut self, messages: &mut Messages, number: u64) -> io::Result<()> {
        let (key, body) = messages.contents.get(number);
        let (properties, output) = (&mut messages.properties, &mut self.output);
        if let Some(id) = messages.id.clone() {
            properties[id].copy_from_slice(&Ids::of(number));
        }
        wire::put_publish_method(output, CHANNEL, b"", key.as_bytes(), wire::MANDATORY);
        if body.len() < LARGE {
            wire::put_content(output, CHANNEL, properties, &body);
            if output.len() < BUFFER_LEN {
                return Ok(());
            }
            return self.flush();
        }
        wire::put_content_header(output, CHANNEL, properties, body.len());
        let mut parts = vec![IoSlice::new(output)];
        let fronts: Vec<_> = wire::body_fronts(CHANNEL, &body).collect();
        for (front, chunk) in &fronts {
            parts.push(IoSlice::new(front));
            parts.push(IoSlice::new(chunk));
            parts.push(IoSlice::new(&[wire::FRAME_END]));
        }
        write_all_vectored(&mut self.stream, &mut parts)?;
        self.output.clear();
        Ok(())
    }

    /// Answers each read with one write of its acks.
    fn consume(&mut self, options: &Options, meter: &Meter) -> Result<(), Failure> {
        let [high, low] = options.prefetch()?.to_be_bytes();
        self.call(CHANNEL, method::BASIC_QOS, &[0, 0, 0, 0, high, low, 0])?;
        wire::put_method(&mut self.output, CHANNEL, method::BASIC_CONSUME, |out| {
            out.extend([0; 2]);
            wire::put_short(out, options.source().as_bytes());
            wire::put_short(out, CONSUMER_TAG);
            out.extend([0; 5]);
        });
        // The tags of a channel count from 1.
        let (mut tag, mut missing, mut is_done) = (0, 0, false);
        while !is_done {
            self.flush()?;
            self.read(|frame, output| {
                match frame.kind {
                    kind::HEADER => missing = options.size,
                    kind::BODY => {
                        missing = missing
                            .checked_sub(frame.payload.len())
                            .ok_or("a body is too long")?
                    }
                    _ if missing > 0 => return Err("a body is too short".into()),
                    _ => return Ok(()),
                }
                if missing == 0 {
                    tag += 1;
                    if options.acks(tag, options.total()) {
                        output.extend(wire::ack(CHANNEL, tag, options.ack_every > 1));
                    }
                    is_done |= meter.handled();
                }
                Ok(())
            })?;
        }
        let cancel = [&[CONSUMER_TAG.len() as u8], CONSUMER_TAG, &[0]].concat();
        self.call(CHANNEL, method::BASIC_CANCEL, &cancel)
    }

    /// Sends a method, and waits for its answer, which has the next number.
    fn call(&mut self, channel: u16, id: u32, args: &[u8]) -> Result<(), Failure> {
        wire::put_method(&mut self.output, channel, id, |out| out.extend(args));
        self.flush()?;
        self.await_method(id + 1)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.write_all(&self.output)?;
        self.output.clear();
        self.stream.flush()
    }

    fn await_method(&mut self, expected: u32) -> Result<(), Failure> {
        let mut found = false;
        while !found {
            self.read(|frame, _| {
                found |= frame.method().is_some_and(|(id, _)| id == expected);
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Reads once, and hands on each whole frame, with the output.
    fn read(
        &mut self,
        mut take: impl FnMut(Frame<'_>, &mut Vec<u8>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        match self.stream.read(&mut self.input[self.filled..])? {
            0 => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
            read => self.filled += read,
        }
        let mut taken = 0;
        while let Some(frame) = wire::first_frame(&self.input[taken..self.filled])? {
            taken += frame.len();
            if let (kind::METHOD, Some((method::CONNECTION_CLOSE | method::CHANNEL_CLOSE, args))) =
                (frame.kind, frame.method())
            {
                return Err(format!("closed: {}", String::from_utf8_lossy(args.0)).into());
            }
            take(frame, &mut self.output)?;
        }
        self.input.copy_within(taken..self.filled, 0);
        self.filled -= taken;
        Ok(())
    }
}

fn write_all_vectored(stream: &mut impl Write, mut parts: &mut [IoSlice<'_>]) -> io::Result<()> {
    while !parts.is_empty() {
        match stream.write_vectored(parts)? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            written => IoSlice::advance_slices(&mut parts, written),
        }
    }
    Ok(())
}

/// Counts acks. Their order does not matter here, as long as all arrive.
#[derive(Debug, Default)]
struct Acked {
    count: u64,
    /// All up to this tag are settled by an ack for many.
    up_to: u64,
    /// Acks of single tags above that.
    beyond: std::collections::BTreeSet<u64>,
}

impl Acked {
    fn settle(&mut self, tag: u64, multiple: bool) {
        if !multiple && tag != self.up_to + 1 {
            self.beyond.insert(tag);
        } else {
            self.up_to = self.up_to.max(tag);
            if !self.beyond.is_empty() {
                self.beyond = self.beyond.split_off(&(self.up_to + 1));
                while self.beyond.remove(&(self.up_to + 1)) {
                    self.up_to += 1;
                }
            }
        }
        self.count = self.up_to + self.beyond.len() as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::Acked;

    #[test]
    fn acks_count_once_in_whichever_order() {
        let mut acked = Acked::default();
        for (tag, multiple, count) in [
            (1, false, 1),
            (4, false, 2),
            (3, true, 4),
            (4, true, 4),
            (7, false, 5),
            (6, false, 6),
            (5, false, 7),
        ] {
            acked.settle(tag, multiple);
            assert_eq!(acked.count, count, "{tag}");
        }
    }
}
