//! Puts a message together from its frames.

use amqp_codec::basic::Properties;
use amqp_codec::{Frame, Limits, OwnedFrame, frame};
use bytes::{Bytes, BytesMut};

/// A connection that is read channel by channel.
pub trait Channels {
    /// What it receives.
    type Event;

    /// The next event on this channel.
    fn next_event(&mut self, channel: u16) -> impl Future<Output = Self::Event>;

    /// The frame, if the event is one.
    fn frame(event: &Self::Event) -> Option<&OwnedFrame>;
}

/// Why a method has no valid content.
#[derive(Debug)]
pub enum BadContent<E> {
    /// This event came instead of the header.
    NoHeader(E),
    /// The body is incomplete.
    Short {
        /// How many bytes were still to come.
        missing: u64,
        /// What came instead.
        event: E,
    },
    /// The body is longer than its header says.
    Long {
        /// The size in the header, in bytes.
        announced: u64,
        /// The size of the body, in bytes.
        received: usize,
    },
}

/// Reads the properties and the body that follow a method. It is not cancel-safe.
///
/// # Errors
/// Something else comes, or the body does not have the announced size.
pub async fn read_content<C: Channels>(
    connection: &mut C,
    channel: u16,
) -> Result<(Properties<'static>, Bytes), BadContent<C::Event>> {
    let event: C::Event = connection.next_event(channel).await;
    let Some((announced, properties)) = C::frame(&event).and_then(header) else {
        return Err(BadContent::NoHeader(event));
    };
    let mut body = BytesMut::new();
    while (body.len() as u64) < announced {
        let event: C::Event = connection.next_event(channel).await;
        let Some(frame) = C::frame(&event).filter(|frame| frame.kind == frame::BODY) else {
            let missing: u64 = announced - body.len() as u64;
            return Err(BadContent::Short { missing, event });
        };
        // A body in a single frame is not copied.
        if body.is_empty() && frame.payload.len() as u64 == announced {
            return Ok((properties, frame.payload.clone()));
        }
        body.extend_from_slice(&frame.payload);
    }
    if body.len() as u64 > announced {
        return Err(BadContent::Long {
            announced,
            received: body.len(),
        });
    }
    Ok((properties, body.freeze()))
}

fn header(frame: &OwnedFrame) -> Option<(u64, Properties<'static>)> {
    match frame.decode(&Limits::UNLIMITED) {
        Ok(Frame::Header { header, .. }) => {
            Some((header.body_size, header.into_owned().properties))
        }
        _ => None,
    }
}
