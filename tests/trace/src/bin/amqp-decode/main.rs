//! Prints the frames of a capture, or of a recorded stream of one direction.
//!
//! ```text
//! $ cargo run -p amqp-trace --bin amqp-decode -- recording.bin --reencode
//! offset 0  protocol header AMQP 0-9-1
//! offset 8  channel 0  connection.tune-ok channel_max=2047 frame_max=131072 heartbeat=60
//! ```

mod capture;
mod input;
mod stream;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::{env, io};

use amqp_codec::{ContentError, DecodeError, Frame, RawFrame};
use clap::Parser;
use thiserror::Error;

use input::Input;

/// Prints the AMQP 0-9-1 frames in a capture (pcap or pcapng) or in a recorded byte stream of one direction, a line a
/// frame. Passwords are hidden, but header values and the beginning of each body are shown.
#[derive(Parser)]
#[command(
    name = "amqp-decode",
    version,
    after_help = "To watch a broker: tcpdump -U -i any -w - tcp port 5672 | amqp-decode"
)]
struct Arguments {
    /// The capture or recording, or the files of a rotated capture in any order; standard input if
    /// there is none, or for `-`. A name may have the wildcards `*` and `?`.
    files: Vec<PathBuf>,
    /// Print a JSON object for each frame.
    #[arg(long)]
    json: bool,
    /// Instead of frames, print the messages that were not confirmed, nacked, returned, discarded or
    /// not settled, each close and each broken rule. The totals follow at the end, or on Ctrl-C.
    #[arg(long, conflicts_with = "reencode")]
    summary: bool,
    /// Check that encoding each frame anew gives the same bytes.
    #[arg(long)]
    reencode: bool,
    /// The negotiated frame_max in bytes: the bound of body frames [default: 131072, and 16 MiB in a capture]
    #[arg(long)]
    frame_max: Option<u32>,
}

fn main() -> ExitCode {
    let done = match Arguments::try_parse() {
        Ok(arguments) => run(&arguments),
        // clap quotes an argument that it does not expect.
        Err(_)
            if env::args_os()
                .skip(1)
                .any(|argument| is_uri(argument.as_ref())) =>
        {
            Err(Failure::Uri)
        }
        Err(error) => error.exit(),
    };
    match done {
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
    #[error("the stream is {0}, and only AMQP 0-9-1 can be decoded")]
    OtherProtocol(&'static str),
    #[error("{0}")]
    Unreadable(&'static str),
    #[error("{0} ({code}); if the input is compressed or a hex dump, convert it to plain bytes first", code = .0.reply_code())]
    FirstFrame(DecodeError),
    #[error("the input is a file, not a URI: amqp-trace watches a live broker")]
    Uri,
    #[error("{0:?}: {1}")]
    InFile(PathBuf, Box<Failure>),
    #[error(transparent)]
    Capture(#[from] amqp_capture::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl Failure {
    fn in_file(self, path: Option<&Path>) -> Self {
        match path {
            Some(path) if is_uri(path) => Self::Uri,
            Some(path) => Self::InFile(path.into(), Box::new(self)),
            None => self,
        }
    }
}

/// Whether an argument looks like a URI, whose password no error may show.
fn is_uri(argument: &Path) -> bool {
    let text = argument.to_string_lossy();
    let has_login = text
        .split_once(':')
        .is_some_and(|(_, rest)| rest.contains('@'));
    (text.contains("://") || has_login) && !argument.exists()
}

fn run(arguments: &Arguments) -> Result<(), Failure> {
    match input::open(&arguments.files)? {
        Input::Capture(parts) => capture::run(arguments, parts),
        Input::Stream(_) if arguments.summary => Err(Failure::Unreadable(
            "a summary needs both directions, so the input must be a pcap or pcapng file, without compression",
        )),
        Input::Stream(source) => stream::run(arguments, source, io::stdout().lock()),
    }
}

/// Whether a decoded frame encodes to the bytes that it came from.
fn reencodes(frame: &Frame<'_>, raw: &RawFrame<'_>) -> bool {
    let (mut again, mut original) = (Vec::new(), Vec::new());
    frame.encode(&mut again).is_ok() && raw.encode(&mut original).is_ok() && again == original
}
