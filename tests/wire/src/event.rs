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

fn write_frame(frame: &OwnedFrame, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    match frame.decode(&Limits::UNLIMITED) {
        Ok(Frame::Method { channel, method }) => {
            write!(f, "{} on channel {channel} {method:?}", method.id())
        }
        Ok(Frame::Header { channel, header }) => {
            write!(f, "header on channel {channel} {header:?}")
        }
        Ok(Frame::Body { channel, payload }) => {
            let shown = &payload[..payload.len().min(32)];
            write!(
                f,
                "body on channel {channel}, {} bytes \"{}\"",
                payload.len(),
                shown.escape_ascii()
            )
        }
        Ok(Frame::Heartbeat) => f.write_str("heartbeat"),
        Err(error) => write!(
            f,
            "frame of type {} on channel {} with {} bytes that do not decode: {error}",
            frame.kind,
            frame.channel,
            frame.payload.len()
        ),
    }
}
