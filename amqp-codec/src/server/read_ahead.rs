//! Frames that are set aside while their channel waits for the broker, so that others can go on.

use std::collections::{BTreeMap, BTreeSet};
use std::vec::Vec;

use super::ledger::cost;
use crate::link::InputFrame;
use crate::{Method, MethodId};

#[derive(Debug, Default)]
pub(super) struct ReadAhead {
    /// By channel number and order of arrival. A queue for each channel would keep its capacity.
    frames: BTreeMap<(u16, u64), Kept>,
    arrived: u64,
    bytes: usize,
    /// The channels that have frames here, and whose request was answered.
    resumed: BTreeSet<u16>,
}

/// A frame that owns its bytes.
pub(super) enum Kept {
    Method(Method<'static>),
    Ack { tag: u64, multiple: bool },
    Header { payload: Vec<u8>, offset: u64 },
    Body(Vec<u8>),
}

impl ReadAhead {
    pub(super) fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn push(&mut self, frame: InputFrame<'_>) {
        let mut keep = |kept: Kept| {
            self.arrived = self.arrived.saturating_add(1);
            self.bytes = self.bytes.saturating_add(kept.cost());
            self.frames.insert((frame.channel(), self.arrived), kept);
        };
        match frame {
            InputFrame::Method { method, .. } => keep(Kept::Method(method.clone().into_owned())),
            InputFrame::Ack { tag, multiple, .. } => keep(Kept::Ack { tag, multiple }),
            InputFrame::Content {
                method, content, ..
            } => {
                keep(Kept::Method(method.clone().into_owned()));
                // The offset is for errors, and this header is known to be valid.
                keep(Kept::Header {
                    payload: content.to_header(),
                    offset: 0,
                });
                keep(Kept::Body(content.body().to_vec()));
            }
            InputFrame::Header {
                payload, offset, ..
            } => keep(Kept::Header {
                payload: payload.to_vec(),
                offset,
            }),
            InputFrame::Body { payload, .. } => keep(Kept::Body(payload.to_vec())),
            InputFrame::Heartbeat => {}
        }
    }

    /// The channel does not wait any more.
    pub(super) fn resume(&mut self, number: u16) {
        if self.first(number).is_some() {
            self.resumed.insert(number);
        }
    }

    /// The channel waits again.
    pub(super) fn suspend(&mut self, number: u16) {
        self.resumed.remove(&number);
    }

    /// A resumed channel, and the method of its next frame if that has one.
    pub(super) fn peek(&self) -> Option<(u16, Option<MethodId>)> {
        let number: u16 = *self.resumed.first()?;
        let method: Option<MethodId> = match self.first(number)?.1 {
            Kept::Method(method) => Some(method.id()),
            Kept::Ack { .. } => Some(MethodId::BASIC_ACK),
            Kept::Header { .. } | Kept::Body(_) => None,
        };
        Some((number, method))
    }

    pub(super) fn pop(&mut self, number: u16) -> Option<Kept> {
        let key: (u16, u64) = *self.first(number)?.0;
        let kept: Kept = self.frames.remove(&key)?;
        self.bytes = self.bytes.saturating_sub(kept.cost());
        if self.first(number).is_none() {
            self.resumed.remove(&number);
        }
        Some(kept)
    }

    fn first(&self, number: u16) -> Option<(&(u16, u64), &Kept)> {
        self.frames.range((number, 0)..=(number, u64::MAX)).next()
    }
}

impl Kept {
    pub(super) fn as_input(&self, channel: u16) -> InputFrame<'_> {
        match self {
            Kept::Method(method) => InputFrame::Method { channel, method },
            &Kept::Ack { tag, multiple } => InputFrame::Ack {
                channel,
                tag,
                multiple,
            },
            Kept::Header { payload, offset } => InputFrame::Header {
                channel,
                payload,
                offset: *offset,
            },
            Kept::Body(payload) => InputFrame::Body { channel, payload },
        }
    }

    fn cost(&self) -> usize {
        cost(match self {
            Kept::Method(method) => method.payload_len(),
            Kept::Ack { .. } => 0,
            Kept::Header { payload, .. } | Kept::Body(payload) => payload.len(),
        })
    }
}

/// Does not show the bytes, because they can contain messages.
impl std::fmt::Debug for Kept {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Kept").finish_non_exhaustive()
    }
}
