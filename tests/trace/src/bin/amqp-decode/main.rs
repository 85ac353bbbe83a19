//! Prints the frames of a capture, or of a recorded stream of one direction.
//!
//! ```text
//! $ cargo run -p amqp-trace --bin amqp-decode -- recording.bin --reencode
//! offset 0  protocol header AMQP 0-9-1
//! offset 8  channel 0  connection.tune-ok channel_max=2047 frame_max=131072 heartbeat=60
//! ```

mod capture;
mod stream;

use std::fs::File;
use std::io::{self, Cursor, Read};
use std::path::PathBuf;
use std::process::ExitCode;

use amqp_codec::{ContentError, DecodeError, Frame, RawFrame};
use clap::Parser;
use thiserror::Error;

/// Prints the AMQP 0-9-1 frames in a capture (pcap or pcapng) or in a recorded byte stream of one direction, a line a
/// frame. Passwords are hidden, but header values and the beginning of each body are shown.
#[derive(Parser)]
#[command(
    name = "amqp-decode",
    version,
    after_help = "To watch a broker: tcpdump -U -i any -w - tcp port 5672 | amqp-decode"
)]
struct Arguments {
    /// The capture or recording; standard input if there is none.
    file: Option<PathBuf>,
    /// Print a JSON object for each frame.
    #[arg(long)]
    json: bool,
    /// Check that encoding each frame anew gives the same bytes.
    #[arg(long)]
    reencode: bool,
    /// The negotiated frame_max in bytes: the bound of body frames [default: 131072, and 16 MiB in a capture]
    #[arg(long)]
    frame_max: Option<u32>,
}

fn main() -> ExitCode {
    match run(&Arguments::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(Failure::Io(error)) if error.kind() == io::ErrorKind::BrokenPipe => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("error: {failure}");
            ExitCode::FAILURE
        }
    }
}

/// Why it ended early. Offsets count from the start of the stream.
#[derive(Debug, Error)]
enum Failure {
    #[error("{0} ({code})", code = .0.reply_code())]
    Decode(DecodeError),
    #[error("{error} at offset {offset} on channel {channel} ({code})", code = .error.reply_code())]
    Content {
        error: ContentError,
        offset: u64,
        channel: u16,
    },
    #[error("the stream ends at offset {end} within the frame that begins at offset {start}")]
    EndInFrame { start: u64, end: u64 },
    #[error("the stream ends at offset {end} within a content on channel {channel}")]
    EndInContent { channel: u16, end: u64 },
    #[error("the frame at offset {offset} encodes to other bytes")]
    Mismatch { offset: u64 },
    #[error("a frame of connection {connection} encodes to other bytes")]
    MismatchInCapture { connection: u64 },
    #[error("{0}")]
    Unreadable(&'static str),
    #[error(transparent)]
    Capture(#[from] amqp_capture::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
}

fn run(arguments: &Arguments) -> Result<(), Failure> {
    let mut input: Box<dyn Read + Send> = match &arguments.file {
        Some(path) => Box::new(File::open(path)?),
        None => Box::new(io::stdin()),
    };
    // No frame is shorter, so this wait delays nothing.
    let mut start = Vec::new();
    input.by_ref().take(7).read_to_end(&mut start)?;
    if let Some(reason) = unreadable(&start) {
        return Err(Failure::Unreadable(reason));
    }
    let is_capture = amqp_capture::is_capture(&start);
    let input = Cursor::new(start).chain(input);
    match is_capture {
        true => capture::run(arguments, input),
        false => stream::run(arguments, input, io::stdout().lock()),
    }
}

/// Names the input that people mistake for a capture or a stream. No frame begins like any of these.
fn unreadable(start: &[u8]) -> Option<&'static str> {
    Some(match start {
        [20..=23, 3, 0..=4, ..] => "the stream is encrypted with TLS",
        [0x1f, 0x8b, ..] => {
            "the input is compressed with gzip: unpack it first, as in `zcat FILE | amqp-decode`"
        }
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x04, 0x22, 0x4d, 0x18, ..] | [b'P', b'K', 3, 4, ..] => {
            "the input is compressed: unpack it first"
        }
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0xef, 0xbb, 0xbf, ..] => {
            "the input was saved as text, as PowerShell's `>` does: write the capture with `-w FILE` instead"
        }
        // The first bytes of pcapng are \n\r\r\n.
        [b'\r', b'\n', b'\r', b'\r', ..] | [b'\n', b'\r', b'\n', ..] => {
            "the capture is damaged: its line ends were converted, so copy it again as a binary file"
        }
        _ => return None,
    })
}

/// Whether a decoded frame encodes to the bytes that it came from.
fn reencodes(frame: &Frame<'_>, raw: &RawFrame<'_>) -> bool {
    let (mut again, mut original) = (Vec::new(), Vec::new());
    frame.encode(&mut again).is_ok() && raw.encode(&mut original).is_ok() && again == original
}
