use std::fmt;
use std::io;
use std::time::Duration;

use amqp_codec::{DecodeError, Frame, Limits, Method, OwnedFrame, ProtocolHeader};

/// What was received.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A complete frame. Its payload can be invalid.
    Frame(OwnedFrame),
    /// A protocol header instead of a frame.
    Protocol(ProtocolHeader),
    /// Bytes that are not a frame. The bytes after them are not reported, but the end of the stream is.
    Malformed(DecodeError),
    /// The end of the stream: the other side has closed its half.
    Eof,
    /// The connection was reset, or failed in another way.
    Reset(io::ErrorKind),
    /// Nothing was received for this long.
    Silence(Duration),
}

impl Event {
    /// The method, if this is a frame with one.
    pub fn method(&self) -> Option<Method<'static>> {
        match self {
            Self::Frame(frame) => frame.method(),
            _ => None,
        }
    }

    /// Whether the connection has ended, in any way.
    pub fn is_end(&self) -> bool {
        matches!(self, Self::Eof | Self::Reset(_))
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Frame(frame) => write_frame(frame, f),
            Self::Protocol(header) => write!(
                f,
                "protocol header {} {} {} {}",
                header.id, header.major, header.minor, header.revision
            ),
            Self::Malformed(error) => write!(f, "no frame: {error}"),
            Self::Eof => f.write_str("end of the stream"),
            Self::Reset(kind) => write!(f, "failure of the connection: {kind}"),
            Self::Silence(patience) => write!(f, "nothing for {patience:?}"),
        }
    }
}

/// Writes a frame as transcripts show it.
///
/// # Errors
/// The formatter fails.
pub fn write_frame(frame: &OwnedFrame, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    let channel = frame.channel;
    match frame.decode(&Limits::UNLIMITED) {
        Ok(Frame::Method { method, .. }) => {
            let fields = fields(&format!("{method:?}"));
            write!(f, "[{channel}] {}{fields}", method.id())
        }
        Ok(Frame::Header { header, .. }) => {
            let fields = fields(&format!("{:?}", header.properties));
            let (class, size) = (header.class_id, header.body_size);
            write!(
                f,
                "[{channel}] content header of class {class}, body of {size} bytes,{fields}"
            )
        }
        Ok(Frame::Body { payload, .. }) => {
            let shown = &payload[..payload.len().min(32)];
            let len = payload.len();
            write!(
                f,
                "[{channel}] body of {len} bytes \"{}\"",
                shown.escape_ascii()
            )
        }
        Ok(Frame::Heartbeat) => f.write_str("heartbeat"),
        Err(error) => {
            let shown = &frame.payload[..frame.payload.len().min(64)];
            write!(
                f,
                "[{channel}] frame of type {} with {} bytes that do not decode ({error}) \"{}\"",
                frame.kind,
                frame.payload.len(),
                shown.escape_ascii()
            )
        }
    }
}

/// What is between the outermost braces of a struct's debug form, without what says nothing.
fn fields(debug: &str) -> String {
    const NOTHING: [&str; 5] = [
        "reserved_1: 0",
        "reserved_1: \"\"",
        "reserved_2: \"\"",
        "reserved_2: false",
        "undefined_bits: 0",
    ];
    let (Some(start), Some(end)) = (debug.find('{'), debug.rfind('}')) else {
        return String::new();
    };
    let said: Vec<&str> = debug[start + 1..end]
        .split(", ")
        .map(str::trim)
        .filter(|field| !NOTHING.contains(field) && !field.ends_with(": None"))
        .collect();
    match said.is_empty() {
        true => String::new(),
        false => format!(" {}", said.join(", ")),
    }
}
