//! Finds the publishes and settlements among frames that the broker has not got.

use amqp_codec::link::Batch;
use amqp_codec::{Frame, Limits, Method, RawFrame, frame};

use super::delivery::Settle;

/// Whether it matters if the batch is never written. The broker closes, cancels and requeues on
/// its own when the connection ends.
pub(crate) fn moves_messages(batch: &Batch) -> bool {
    let mut frames: &[u8] = batch.parts().0;
    while let Some(kind) = frames.first() {
        if [frame::HEADER, frame::BODY].contains(kind) {
            return true;
        }
        let Ok(Some((frame, len))) = RawFrame::parse(frames, &Limits::UNLIMITED) else {
            return false;
        };
        if settlement(&frame).is_some_and(|how| how != Settle::Nack { requeue: true }) {
            return true;
        }
        frames = frames.get(len..).unwrap_or_default();
    }
    false
}

/// The settlement with which the batch begins, if any.
pub(crate) fn first_settlement(batch: &Batch) -> Option<Settle> {
    let (frame, _) = RawFrame::parse(batch.parts().0, &Limits::UNLIMITED).ok()??;
    settlement(&frame)
}

fn settlement(frame: &RawFrame<'_>) -> Option<Settle> {
    let Frame::Method { method, .. } = frame.decode(&Limits::UNLIMITED).ok()? else {
        return None;
    };
    match method {
        Method::BasicAck(_) => Some(Settle::Ack),
        Method::BasicNack(nack) => Some(Settle::Nack {
            requeue: nack.requeue,
        }),
        Method::BasicReject(reject) => Some(Settle::Reject {
            requeue: reject.requeue,
        }),
        _ => None,
    }
}
