//! Prints the connections of a capture in the lines of `amqp-trace`, and goes on after gaps and violations.

use std::collections::BTreeSet;
use std::io::{self, BufWriter, Read, Stdout, Write};
use std::path::PathBuf;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use amqp_capture::{Event, Kind, Reader};
use amqp_codec::Limits;
use amqp_trace::summary::Summary;
use amqp_trace::{Format, event, interrupt};
use anstream::AutoStream;

use crate::input::Part;
use crate::{Arguments, Failure, reencodes};

/// A capture may begin after `frame_max` was negotiated.
const FRAME_MAX: u32 = 16 << 20;
/// After this time without input, a live capture is idle. tcpdump itself holds packets back for up to a second.
const IDLE: Duration = Duration::from_secs(2);

pub(crate) fn run(arguments: &Arguments, parts: Vec<Part>) -> Result<(), Failure> {
    let limits = Limits::default().frame_max(arguments.frame_max.unwrap_or(FRAME_MAX));
    let mut printer = Printer::new(arguments, limits);
    let mut stop = arguments.summary.then(interrupt::watch).transpose()?;
    let mut reader = Reader::new(limits);
    let mut has_told_of_cuts: bool = false;
    // A damaged file is only a gap for those after it, so its error waits for the end.
    let mut all_read: Result<(), Failure> = Ok(());
    'parts: for part in parts {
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
            if !has_told_of_cuts && let Some(length) = reader.snapshot_length() {
                eprintln!(
                    "packets were cut to a snapshot length of {length} bytes: `tcpdump -s 0` keeps all"
                );
                has_told_of_cuts = true;
            }
            if stop.as_mut().is_some_and(|stop| stop.try_recv().is_ok()) {
                eprintln!("interrupted: the summary covers what was read so far");
                break 'parts;
            }
        }
        read = read.and(reader.end_file().map_err(Failure::from));
        all_read = all_read.and(read.map_err(|failure| failure.in_file(path.as_deref())));
    }
    reader.finish(&mut |event| printer.print(event));
    printer.flush()?;
    if let Some(summary) = &mut printer.summary {
        summary.finish(None)?;
    }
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

struct Printer<'a> {
    arguments: &'a Arguments,
    limits: Limits,
    format: Format,
    output: BufWriter<AutoStream<Stdout>>,
    /// It takes the place of the frames.
    summary: Option<Summary<AutoStream<Stdout>>>,
    connections: u64,
    frames: u64,
    /// The other versions of AMQP that have been named.
    other_protocols: BTreeSet<&'static str>,
    /// The first failure. Nothing is printed after it.
    failure: Option<Failure>,
}

impl<'a> Printer<'a> {
    fn new(arguments: &'a Arguments, limits: Limits) -> Self {
        let format: Format = match arguments.json {
            true => Format::Json,
            false => Format::Text,
        };
        Self {
            arguments,
            limits,
            format,
            output: BufWriter::new(anstream::stdout()),
            summary: arguments
                .summary
                .then(|| Summary::new(limits, format, anstream::stdout())),
            connections: 0,
            frames: 0,
            other_protocols: BTreeSet::new(),
            failure: None,
        }
    }

    fn print(&mut self, event: Event<'_>) {
        if self.failure.is_none() {
            self.failure = self.try_print(event).err();
        }
    }

    fn try_print(&mut self, event: Event<'_>) -> Result<(), Failure> {
        let connection = event.connection;
        self.connections = self.connections.max(connection);
        if let Kind::ProtocolHeader(header) = event.kind
            && let Some(name) = amqp_capture::other_protocol(header)
            && self.other_protocols.insert(name)
        {
            eprintln!(
                "connection {connection} has the header of {name}, and only AMQP 0-9-1 can be decoded"
            );
        }
        if let Some(summary) = &mut self.summary {
            return Ok(summary.add(&event)?);
        }
        if let Some(line) = event::line(&event, &self.limits, self.format) {
            writeln!(self.output, "{line}")?;
        }
        if self.arguments.reencode
            && let Kind::Frame(raw) = event.kind
            && let Ok(frame) = raw.decode(&self.limits)
        {
            self.frames += 1;
            if !reencodes(&frame, &raw) {
                return Err(Failure::MismatchInCapture { connection });
            }
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<(), Failure> {
        self.output.flush()?;
        self.failure.take().map_or(Ok(()), Err)
    }

    fn end(mut self) -> Result<(), Failure> {
        if self.connections == 0 {
            eprintln!("the capture holds no frames of AMQP 0-9-1, or only parts of them");
        } else if self.arguments.reencode && !self.arguments.json {
            let frames = self.frames;
            writeln!(self.output, "re-encoded {frames} frames: the same bytes")?;
        }
        self.flush()
    }
}
