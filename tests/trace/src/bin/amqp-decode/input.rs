//! Opens the input, tells what it is, and puts the files of a rotated capture in order.

use std::fs::File;
use std::io::{self, Cursor, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use amqp_capture::{ProxyHeader, is_tls};
use glob::{MatchOptions, glob_with};

use crate::Failure;

/// The name that stands for standard input.
const STDIN: &str = "-";

/// No frame is shorter, so a wait for so many bytes delays nothing.
const SHORTEST: u64 = 7;

/// The first packet of a file is looked for in so many bytes. tcpdump keeps at most 256 KiB of one.
const HEAD: u64 = 512 << 10;

const ENCRYPTED: &str = "the stream is encrypted with TLS";

pub(crate) type Source = Box<dyn Read + Send>;

pub(crate) enum Input {
    /// The files of a capture, the earliest first.
    Capture(Vec<Part>),
    /// The bytes that one side sent.
    Stream(Source),
}

/// One file of a capture.
pub(crate) enum Part {
    Only(Source),
    /// It stays closed until its turn, because there can be thousands.
    File(PathBuf),
    Pipe(PathBuf, Source),
}

impl Part {
    /// The path, if an error has to say which file it is about.
    pub(crate) fn path(&self) -> Option<PathBuf> {
        match self {
            Self::Only(_) => None,
            Self::File(path) | Self::Pipe(path, _) => Some(path.clone()),
        }
    }

    pub(crate) fn open(self) -> io::Result<Source> {
        match self {
            Self::Only(source) | Self::Pipe(_, source) => Ok(source),
            Self::File(path) => Ok(Box::new(File::open(path)?)),
        }
    }
}

pub(crate) fn open(paths: &[PathBuf]) -> Result<Input, Failure> {
    let paths: Vec<PathBuf> = paths.iter().flat_map(|path| expand(path)).collect();
    let path: &Path = match paths.as_slice() {
        [] => Path::new(STDIN),
        [path] => path,
        _ => return in_order(&paths).map(Input::Capture),
    };
    let (start, source) = peek(path, SHORTEST).map_err(|failure| match failure {
        Failure::Io(_) => failure.in_file(Some(path)),
        _ => failure,
    })?;
    Ok(match amqp_capture::is_capture(&start) {
        true => Input::Capture(vec![Part::Only(source)]),
        false => Input::Stream(source),
    })
}

/// Returns the length of a stream's PROXY header, or 0 if it has none, and the rest of the stream.
pub(crate) fn skip_proxy_header(mut source: Source) -> Result<(u64, Source), Failure> {
    let mut start = Vec::new();
    let mut chunk = [0; 4096];
    let length = loop {
        match ProxyHeader::parse(&start) {
            ProxyHeader::Complete(length) => break length,
            ProxyHeader::Absent => return Ok((0, put_back(start, source))),
            ProxyHeader::Incomplete => match source.read(&mut chunk)? {
                0 => return Ok((0, put_back(start, io::empty()))),
                read => start.extend_from_slice(&chunk[..read]),
            },
        }
    };

    let mut rest = start.split_off(length);
    let missing = SHORTEST.saturating_sub(rest.len() as u64);
    source.by_ref().take(missing).read_to_end(&mut rest)?;
    match is_tls(&rest) {
        true => Err(Failure::Unreadable(ENCRYPTED)),
        false => Ok((length as u64, put_back(rest, source))),
    }
}

fn put_back(start: Vec<u8>, rest: impl Read + Send + 'static) -> Source {
    Box::new(Cursor::new(start).chain(rest))
}

/// The files that a name with `*` or `?` stands for, because no shell expands it on Windows. A name
/// that matches nothing stays, and so gets the error of a missing file.
fn expand(path: &Path) -> Vec<PathBuf> {
    let options = MatchOptions {
        case_sensitive: !cfg!(windows),
        ..MatchOptions::new()
    };
    let matches: Vec<PathBuf> = path
        .to_str()
        .filter(|name| name.contains(['*', '?']) && !path.exists())
        // On Windows, a bracket is an ordinary character.
        .and_then(|name| glob_with(&name.replace('[', "[[]"), options).ok())
        .map(|found| found.flatten().collect())
        .unwrap_or_default();
    match matches.is_empty() {
        true => vec![path.into()],
        false => matches,
    }
}

/// The names do not tell the order: a shell puts 10 before 2, and `tcpdump -W` reuses names.
fn in_order(paths: &[PathBuf]) -> Result<Vec<Part>, Failure> {
    if paths.iter().filter(|path| is_stdin(path)).count() > 1 {
        return Err(Failure::Unreadable(
            "standard input (`-`) can be read only once",
        ));
    }
    let mut parts: Vec<(Option<Duration>, Part)> = Vec::new();
    for path in paths {
        parts.push(with_first_time(path).map_err(|failure| failure.in_file(Some(path)))?);
    }
    parts.sort_by_key(|(time, _)| *time);
    Ok(parts.into_iter().map(|(_, part)| part).collect())
}

fn with_first_time(path: &Path) -> Result<(Option<Duration>, Part), Failure> {
    let (start, source) = peek(path, HEAD)?;
    // The newest file is empty until tcpdump flushes it.
    if !start.is_empty() && !amqp_capture::is_capture(&start) {
        return Err(Failure::Unreadable(
            "this is no capture, and only captures can be read together: unpack a compressed one first",
        ));
    }
    let part: Part = match path.is_file() && !is_stdin(path) {
        true => Part::File(path.into()),
        false => Part::Pipe(path.into(), source),
    };
    Ok((amqp_capture::first_time(&start), part))
}

fn is_stdin(path: &Path) -> bool {
    path.as_os_str() == STDIN
}

/// Returns the first bytes, and a source that still has them.
fn peek(path: &Path, length: u64) -> Result<(Vec<u8>, Source), Failure> {
    let mut source: Source = match is_stdin(path) {
        true => Box::new(io::stdin()),
        false => Box::new(File::open(path)?),
    };
    let mut start: Vec<u8> = Vec::new();
    source.by_ref().take(length).read_to_end(&mut start)?;
    match unreadable(&start) {
        Some(reason) => Err(Failure::Unreadable(reason)),
        None => Ok((start.clone(), put_back(start, source))),
    }
}

/// Names the input that people mistake for a capture or a stream. No frame begins like these.
fn unreadable(start: &[u8]) -> Option<&'static str> {
    Some(match start {
        _ if is_tls(start) => ENCRYPTED,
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
