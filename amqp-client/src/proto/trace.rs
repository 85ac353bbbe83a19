//! Emits a trace event for each frame. The event has the frame's type, channel and size, but not its content.
//!
//! These functions run the program's `tracing` subscriber. Do not call them while holding a lock.

use amqp_codec::link::Batch;
use amqp_codec::{Limits, MethodId, ProtocolHeader, RawFrame, frame};
use tracing::{Level, trace};

use super::input::Input;

/// The `tracing` target of the events.
const FRAMES: &str = "amqp_client::frames";

/// Emits an event for each frame of a batch that is about to be sent.
#[inline]
pub fn trace_sent(batch: &Batch) {
    if tracing::enabled!(target: FRAMES, Level::TRACE) {
        let (frames, spliced) = batch.parts();
        trace_sent_frames(frames, spliced);
    }
}

/// Emits an event for each complete frame that was received and not handled yet.
#[inline]
pub fn trace_received(input: &Input) {
    if tracing::enabled!(target: FRAMES, Level::TRACE) {
        trace_received_frames(input.0.unhandled());
    }
}

fn trace_received_frames(mut bytes: &[u8]) {
    while let Ok(Some((frame, len))) = RawFrame::parse(bytes, &Limits::UNLIMITED) {
        trace_frame(
            "received",
            frame.channel,
            frame.kind,
            frame.payload.len(),
            frame.payload,
        );
        bytes = bytes.get(len..).unwrap_or_default();
    }
}

fn trace_frame(direction: &'static str, channel: u16, kind: u8, len: usize, payload: &[u8]) {
    match kind {
        frame::METHOD => {
            if let Some(&[c0, c1, m0, m1]) = payload.first_chunk() {
                let (class, method) = ([c0, c1], [m0, m1]);
                let (class, method) = (u16::from_be_bytes(class), u16::from_be_bytes(method));
                let method = MethodId { class, method };
                trace!(target: FRAMES, channel, %method, direction);
            }
        }
        frame::HEADER => trace!(target: FRAMES, channel, len, "{direction} header"),
        frame::BODY => trace!(target: FRAMES, channel, len, "{direction} body"),
        _ => trace!(target: FRAMES, "{direction} heartbeat"),
    }
}

#[expect(
    clippy::arithmetic_side_effects,
    clippy::indexing_slicing,
    reason = "the client encoded these frames itself, and they are complete"
)]
fn trace_sent_frames<'a>(frames: &[u8], spliced: impl Iterator<Item = (usize, &'a [u8])>) {
    let mut spliced = spliced.peekable();
    let mut offset = 0;
    if ProtocolHeader::parse(frames).is_some() {
        trace!(target: FRAMES, "sent protocol header");
        offset = 8;
    }
    while let Some(&[kind, c0, c1, s0, s1, s2, s3]) = frames[offset..].first_chunk() {
        let channel = u16::from_be_bytes([c0, c1]);
        let size = u32::from_be_bytes([s0, s1, s2, s3]) as usize;
        let payload = offset + 7;
        // The batch keeps large bodies in `spliced`, so they take no bytes in `frames`.
        let inline_len = match spliced.next_if(|(splice_offset, _)| *splice_offset == payload) {
            Some(_) => 0,
            None => size,
        };
        trace_frame("sent", channel, kind, size, &frames[payload..]);
        offset = payload + inline_len + 1;
    }
}
