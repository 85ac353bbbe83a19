//! What can come over a connection, and the short stable words for it.

use std::fmt;
use std::io;
use std::time::Duration;

use amqp_codec::basic::Properties;
use amqp_codec::{DecodeError, Frame, Limits, Method, OwnedFrame, OwnedMethod, ProtocolHeader};
use amqp_wire::write_frame;
use bytes::Bytes;

/// What is [found](Event::found) when nothing comes.
pub const SILENCE: &str = "silence";
/// What is [found](Event::found) when the stream ends, or is reset.
pub const END: &str = "end of stream";

/// What can come over a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A frame with a sound envelope; what is in it may be nonsense.
    Frame(OwnedFrame),
    /// A protocol header instead of a frame.
    Protocol(ProtocolHeader),
    /// No frame; how it begins. What comes after it is not told, but its end is.
    Malformed(DecodeError, Bytes),
    /// The end of the stream: the other side has closed its half.
    End,
    /// The connection was reset, or failed otherwise.
    Reset(io::ErrorKind),
    /// Nothing, for this long.
    Silence(Duration),
    /// Nothing on the channel that the check waits for, but this frame on another one.
    Elsewhere(OwnedFrame),
}

/// How [`Event::Elsewhere`] begins when it is told at length.
pub(crate) const ELSEWHERE: &str = "nothing on that channel, but ";

impl Event {
    /// The method, if this is a frame with one.
    pub fn method(&self) -> Option<Method<'static>> {
        match self {
            Self::Frame(frame) => frame.method(),
            _ => None,
        }
    }

    /// The method, if it is this one.
    pub fn typed<M: OwnedMethod>(&self) -> Option<M> {
        self.method().and_then(|method| M::try_from(method).ok())
    }

    /// Whether the connection is over, whichever way.
    pub fn is_end(&self) -> bool {
        matches!(self, Self::End | Self::Reset(_))
    }

    /// Whether this is a heartbeat.
    pub fn is_heartbeat(&self) -> bool {
        matches!(self, Self::Frame(frame) if frame.kind == amqp_codec::frame::HEARTBEAT)
    }

    /// The short, stable form that profiles compare: `connection.close 541`, `basic.ack 1 multiple`, `silence`.
    pub fn found(&self) -> String {
        match self {
            Self::Frame(frame) => found_frame(frame),
            Self::Protocol(it) => format!(
                "protocol header {} {} {} {}",
                it.id, it.major, it.minor, it.revision
            ),
            Self::Malformed(..) => "no frame".to_owned(),
            // Which of the two comes depends on what the broker had not read yet.
            Self::End | Self::Reset(_) => END.to_owned(),
            Self::Silence(_) => SILENCE.to_owned(),
            Self::Elsewhere(frame) => {
                format!("{} on channel {}", found_frame(frame), frame.channel)
            }
        }
    }
}

/// With all there is to know about it.
impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Frame(frame) => write_frame(frame, f),
            Self::Malformed(error, start) => {
                write!(f, "no frame ({error}): \"{}\"", start.escape_ascii())
            }
            Self::Reset(kind) => write!(f, "failure of the connection: {kind}"),
            Self::Silence(patience) => write!(f, "nothing for {patience:?}"),
            Self::Elsewhere(frame) => {
                f.write_str(ELSEWHERE)?;
                write_frame(frame, f)
            }
            Self::Protocol(_) | Self::End => f.write_str(&self.found()),
        }
    }
}

fn found_frame(frame: &OwnedFrame) -> String {
    match frame.decode(&Limits::UNLIMITED) {
        Ok(Frame::Method { method, .. }) => found_method(&method),
        Ok(Frame::Header { .. }) => "content header".to_owned(),
        Ok(Frame::Body { .. }) => "content body".to_owned(),
        Ok(Frame::Heartbeat) => "heartbeat".to_owned(),
        Err(_) => format!("frame of type {} that does not decode", frame.kind),
    }
}

/// A method's name, and what makes the difference between two of them.
fn found_method(method: &Method<'_>) -> String {
    let name = method.id();
    let tagged = |tag: u64, multiple: bool| {
        format!("{name} {tag}{}", if multiple { " multiple" } else { "" })
    };
    match method {
        Method::ConnectionClose(close) => format!("{name} {}", close.reply_code.0),
        Method::ChannelClose(close) => format!("{name} {}", close.reply_code.0),
        Method::BasicReturn(it) => format!("{name} {}", it.reply_code.0),
        Method::BasicAck(ack) => tagged(ack.delivery_tag, ack.multiple),
        Method::BasicNack(nack) => tagged(nack.delivery_tag, nack.multiple),
        Method::BasicDeliver(it) => format!("{name} {}", it.delivery_tag),
        Method::BasicGetOk(it) => format!("{name} {}", it.delivery_tag),
        _ => name.to_string(),
    }
}

/// A method with its content, as it came.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Content<M> {
    /// The channel.
    pub channel: u16,
    /// The method before the content.
    pub method: M,
    /// The properties.
    pub properties: Properties<'static>,
    /// The body, all frames of it.
    pub body: Bytes,
}
