//! Prints the connections of a capture in the lines of `amqp-trace`, and goes on after gaps and violations.

use std::io::{self, BufWriter, Read, Write};
use std::path::PathBuf;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use amqp_capture::{Event, Kind, Reader, Role};
use amqp_codec::{DecodeError, Limits};
use amqp_trace::line::Line;
use amqp_trace::{Described, Format};

use crate::input::Part;
use crate::{Arguments, Failure, cut, reencodes};

/// A capture may begin after `frame_max` was negotiated.
const FRAME_MAX: u32 = 16 << 20;
/// After this time without input, a live capture is idle. tcpdump itself holds packets back for up to a second.
const IDLE: Duration = Duration::from_secs(2);

pub(crate) fn run(arguments: &Arguments, parts: Vec<Part>) -> Result<(), Failure> {
    let limits = Limits::default().frame_max(arguments.frame_max.unwrap_or(FRAME_MAX));
    let mut printer = Printer {
        arguments,
        limits,
        output: BufWriter::new(anstream::stdout().lock()),
        connections: 0,
        frames: 0,
        failure: None,
    };
    let mut reader = Reader::new(limits);
    let mut snapshot_length: Option<usize> = None;
    // A damaged file is only a gap for those after it, so its error waits for the end.
    let mut all_read: Result<(), Failure> = Ok(());
    for part in parts {
        let path: Option<PathBuf> = part.path();
        let chunks = read_in_background(part);
        let mut read: Result<(), Failure> = Ok(());
        while read.is_ok() {
            let mut print = |event: Event<'_>| printer.print(event);
            match chunks.recv_timeout(IDLE) {
                Ok(Ok(chunk)) => read = reader.read(&chunk, &mut print).map_err(Failure::from),
                Ok(Err(error)) => read = Err(error.into()),
                Err(RecvTimeoutError::Timeout) => reader.idle(&mut print),
                Err(RecvTimeoutError::Disconnected) => break,
            }
            printer.flush()?;
            if let (None, Some(length)) = (snapshot_length, reader.snapshot_length()) {
                eprintln!(
                    "packets were cut to a snapshot length of {length} bytes: `tcpdump -s 0` keeps all"
                );
                snapshot_length = Some(length);
            }
        }
        read = read.and(reader.end_file().map_err(Failure::from));
        all_read = all_read.and(read.map_err(|failure| failure.in_file(path.as_deref())));
    }
    reader.finish(&mut |event| printer.print(event));
    printer.flush()?;
    all_read?;
    printer.end()
}

/// Reads in a thread, so that the wait for input can time out.
fn read_in_background(part: Part) -> Receiver<io::Result<Vec<u8>>> {
    let (sender, receiver) = mpsc::sync_channel(1);
    thread::spawn(move || {
        let mut input = match part.open() {
            Ok(input) => input,
            Err(error) => return sender.send(Err(error)),
        };
        let mut buffer = vec![0; 64 << 10];
        loop {
            let chunk = match input.read(&mut buffer) {
                Ok(0) => return Ok(()),
                read => read.map(|length| buffer[..length].to_vec()),
            };
            sender.send(chunk)?;
        }
    });
    receiver
}

struct Printer<'a, W> {
    arguments: &'a Arguments,
    limits: Limits,
    output: W,
    connections: u64,
    frames: u64,
    /// The first failure. Nothing is printed after it.
    failure: Option<Failure>,
}

impl<W: Write> Printer<'_, W> {
    fn print(&mut self, event: Event<'_>) {
        if self.failure.is_none() {
            self.failure = self.try_print(event).err();
        }
    }

    fn try_print(&mut self, event: Event<'_>) -> Result<(), Failure> {
        let connection = event.connection;
        self.connections = self.connections.max(connection);
        let sender = match event.from {
            Role::Client => "client",
            Role::Broker => "broker",
        };
        let (mut channel, mut is_same) = (0, true);
        let frame = match event.kind {
            Kind::Frame(raw) => {
                channel = raw.channel;
                match raw.decode(&self.limits) {
                    Ok(frame) => {
                        self.frames += 1;
                        is_same = !self.arguments.reencode || reencodes(&frame, &raw);
                        Described::new(&frame)
                    }
                    Err(error) => invalid(error),
                }
            }
            Kind::Cut { start, .. } => {
                channel = start.channel;
                match cut::describe(&start) {
                    Some(method) => method,
                    None => return Ok(()),
                }
            }
            Kind::Gap => return Ok(()),
            Kind::Invalid(error) => invalid(error),
            Kind::ProtocolHeader(header) => Described::protocol_header(header),
            Kind::Addresses { client, broker } => {
                let [client, broker] = [client, broker].map(|address| address.to_string().into());
                Described::with_fields("addresses", [("client", client), ("broker", broker)])
            }
            Kind::Skipped { bytes, missing } => {
                let fields = [("bytes", bytes.into()), ("missing", missing.into())];
                Described::with_fields("skipped", fields)
            }
            Kind::Tls => Described::event("tls", "text", "the connection is encrypted with TLS"),
            Kind::Closed => Described::event("closed", "by", sender),
            Kind::Forgotten => Described::event("forgotten", "text", "too many open connections"),
        };
        let line = Line {
            time: event.time,
            connection,
            sender,
            channel,
            frame: &frame,
        };
        let format = match self.arguments.json {
            true => Format::Json,
            false => Format::Text,
        };
        writeln!(self.output, "{}", line.format(format))?;
        match is_same {
            true => Ok(()),
            false => Err(Failure::MismatchInCapture { connection }),
        }
    }

    fn flush(&mut self) -> Result<(), Failure> {
        self.output.flush()?;
        self.failure.take().map_or(Ok(()), Err)
    }

    fn end(mut self) -> Result<(), Failure> {
        if self.connections == 0 {
            eprintln!("the capture holds no AMQP frames, or only parts of them");
        } else if self.arguments.reencode && !self.arguments.json {
            let frames = self.frames;
            writeln!(self.output, "re-encoded {frames} frames: the same bytes")?;
        }
        self.flush()
    }
}

fn invalid(error: DecodeError) -> Described {
    let text = format!("{error} of the frame ({})", error.reply_code());
    Described::event("error", "text", &text)
}
