//! The frames between the client and the server side. All of them go into the trace, and some answers get lost. The
//! client must also keep to rules that a broker need not check.

use std::collections::{BTreeMap, BTreeSet};

use amqp_client::codec::{Frame, Limits, Method, MethodId, RawFrame};
use amqp_codec::server::{Batch, ChannelId};
use bytes::{Buf, BytesMut};
use tokio::time::Instant;

use super::Desk;
use super::channel::Channel;
use crate::plan::Lie;

#[derive(Default)]
pub(super) struct Wire {
    received: BytesMut,
    /// The client's protocol header has arrived.
    greeted: bool,
    /// The client has closed the connection, or answered its close.
    over: bool,
    lines: BTreeMap<u16, Line>,
    /// Channels whose next consume-ok gets lost.
    consumes_lost: BTreeSet<u16>,
}

/// A channel number.
#[derive(Default)]
struct Line {
    /// A synchronous method has arrived and is not answered.
    asked: Option<MethodId>,
    /// The broker has sent channel.close.
    closing: bool,
    /// The last method was lost, so that its content is lost too.
    lost: bool,
    transacted: bool,
}

impl Wire {
    /// The answer to the consume on this channel gets lost.
    pub(super) fn lose_consume_ok(&mut self, number: u16) {
        self.consumes_lost.insert(number);
    }

    /// Records the frames of the client.
    pub(super) fn receive(
        &mut self,
        bytes: &[u8],
        channels: &mut BTreeMap<ChannelId, Channel>,
        desk: &mut Desk,
    ) {
        let mut received = std::mem::take(&mut self.received);
        received.extend_from_slice(bytes);
        if !self.greeted && received.len() >= 8 {
            received.advance(8);
            self.greeted = true;
        }
        // The server side reports bytes that are not a frame.
        let limits = Limits::server(u32::MAX);
        while self.greeted
            && let Ok(Some((raw, len))) = RawFrame::parse(&received, &limits)
        {
            if let Ok(Frame::Method { channel, method }) = raw.decode(&limits) {
                self.came(channel, &method, channels, desk);
            }
            received.advance(len);
        }
        self.received = received;
    }

    fn came(
        &mut self,
        number: u16,
        method: &Method<'_>,
        channels: &mut BTreeMap<ChannelId, Channel>,
        desk: &mut Desk,
    ) {
        let id = method.id();
        let plan = &desk.world.plan;
        desk.world
            .note(format_args!("{}: {id} came on {number}", desk.number));
        // Both sides may close at the same time. Then both answer.
        if self.over && id != MethodId::CONNECTION_CLOSE_OK {
            desk.fault(format_args!("{id} behind the end of the connection"));
        }
        match method {
            Method::ConnectionTuneOk(ok)
                if (ok.channel_max, ok.frame_max) != (plan.channel_max, plan.frame_max) =>
            {
                desk.fault(format_args!("tune was answered by {ok:?}"));
            }
            Method::ConnectionClose(_) | Method::ConnectionCloseOk(_) => self.over = true,
            _ => {}
        }
        if number == 0 {
            return;
        }
        if number > plan.channel_max {
            desk.fault(format_args!("channel {number} is above channel_max"));
        }
        let line = self.lines.entry(number).or_default();
        match method {
            Method::ChannelOpen(_) => {
                *line = Line::default();
                desk.world.truth().connections[desk.number].open_came_at = Some(Instant::now());
            }
            Method::ChannelCloseOk(_) => line.closing = false,
            _ if line.closing => return,
            // A close waits for the answer to a commit, which cannot time out in a calm seed.
            Method::ChannelClose(_) if plan.calm && line.asked == Some(MethodId::TX_COMMIT) => {}
            Method::ChannelClose(_) => line.asked = None,
            Method::TxSelect(_) => line.transacted = true,
            _ => {}
        }
        if let Some(asked @ (MethodId::TX_COMMIT | MethodId::TX_ROLLBACK)) = line.asked {
            desk.fault(format_args!("{id} while {asked} is not answered"));
        }
        let settled = match method {
            Method::BasicAck(ack) => ack.delivery_tag,
            Method::BasicNack(nack) => nack.delivery_tag,
            Method::BasicReject(reject) => reject.delivery_tag,
            _ => 0,
        };
        // basic.qos is sent together with the consume that it belongs to.
        let is_asked = !id.replies().is_empty()
            && !method.no_wait()
            && !matches!(id, MethodId::BASIC_QOS | MethodId::CHANNEL_CLOSE);
        let channel = channels.iter_mut().rfind(|(id, _)| id.number() == number);
        if let Some((_, channel)) = channel {
            if line.transacted {
                channel.transacted(settled, desk);
            }
            if matches!(method, Method::BasicNack(nack) if nack.requeue) {
                channel.given_back(settled);
            }
            if is_asked {
                channel.check_no_get_kept(desk);
            }
        }
        if is_asked && let Some(before) = line.asked.replace(id) {
            desk.fault(format_args!("{id} while {before} is not answered"));
        }
    }

    /// Forwards a batch of the server side, without the lost frames.
    pub(super) fn send(&mut self, batch: &mut Batch, output: &mut BytesMut, desk: &mut Desk) {
        let mut bytes = batch.copy_to_bytes(batch.remaining());
        let limits = Limits::client(u32::MAX);
        while let Ok(Some((raw, len))) = RawFrame::parse(&bytes, &limits) {
            if self.passes(&raw, desk) {
                output.extend_from_slice(&bytes[..len]);
            }
            bytes.advance(len);
        }
        assert!(bytes.is_empty(), "the server side sends whole frames");
    }

    fn passes(&mut self, raw: &RawFrame<'_>, desk: &mut Desk) -> bool {
        let Some(line) = self.lines.get_mut(&raw.channel) else {
            return true;
        };
        let Some(id) = raw.method_id() else {
            return !line.lost;
        };
        let answers = line
            .asked
            .is_some_and(|asked| asked.replies().contains(&id));
        line.lost = match id {
            MethodId::CHANNEL_CLOSE => {
                (line.closing, line.asked) = (true, None);
                false
            }
            MethodId::CHANNEL_CLOSE_OK => desk.lies(Lie::CloseOk),
            MethodId::BASIC_CONSUME_OK => self.consumes_lost.remove(&raw.channel),
            id => {
                (answers || id == MethodId::BASIC_QOS_OK)
                    && desk.random.chance(desk.world.plan.broker.forget)
            }
        };
        if line.lost {
            desk.world.saw("request forgotten");
        } else if answers {
            line.asked = None;
        }
        let what = if line.lost { "loses" } else { "sends" };
        desk.world.note(format_args!(
            "{}: broker {what} {id} on {}",
            desk.number, raw.channel
        ));
        !line.lost
    }
}
