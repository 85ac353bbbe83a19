//! The state of one channel, and the operations on that channel.
//! [`life`] has the diagram of its states.

use std::sync::Arc;
use std::time::Instant;

use amqp_codec::content::Assembler;
use amqp_codec::link::{Backlog, Outgoing};
use amqp_codec::{MethodFields, MethodId, ShortStr, basic, channel, confirm, frame, queue, tx};

use self::deliveries::Early;
use self::life::{Life, Past, Trigger};
use self::order::Deferred;
use super::acks::Acks;
use super::brokers::Behaviour;
use super::buffers::Buffers;
use super::consumers::Consumers;
use super::delivery::DeliveryHead;
use super::event::Events;
use super::held_back::HeldBack;
use super::ids::{ChannelId, PublishSeq, RequestId};
use super::publication;
use super::publishes::{ConfirmStatus, PublishData, Publishes, Report};
use super::queue_types::{KnownType, QueueTypes};
use super::rpc::{Abandoned, Deadline, Rpc, RpcQueue};
use super::sent::{Refusable, Sent};
use super::transaction::Transaction;
use super::unsettled::Unsettled;
use crate::config::{ConfirmOptions, Deadlines, Limits};
use crate::counts::Counts;
use crate::error::{Closed, Refiner, UsageError};
use crate::message::Unsent;

mod closing;
mod consuming;
mod content;
mod deadlines;
mod deliveries;
pub(super) mod life;
mod order;
mod recv;
mod round_trip;
mod too_large;

/// The parts of a connection that its channels use.
pub(super) struct Shared<P> {
    pub(super) outgoing: Outgoing,
    /// The memory of the messages that wait behind a request, on all channels.
    pub(super) deferred_bytes: usize,
    pub(super) events: Events<P>,
    pub(super) bounds: Bounds,
    pub(super) buffers: Buffers,
    pub(super) deadlines: Deadlines,
    /// The latest time that the owner has passed in.
    pub(super) now: Instant,
    /// The time of the last ack or nack on any channel, or else of the connection's start.
    pub(super) confirmed_at: Instant,
    /// The numbers of the channels that have publishes, requests or a close whose timeout has not started yet.
    /// 0 stands for the connection's own requests.
    pub(super) needs_deadlines: Vec<u16>,
    /// The numbers of the channels that may have acks, or a round trip to start, for the next write.
    pub(super) has_acks: Vec<u16>,
    pub(super) joins_acks: bool,
    pub(super) broker: Behaviour,
    pub(super) queue_types: QueueTypes,
    pub(super) refiner: Option<Refiner>,
    /// The first failure that may have cost frames which get no answer, until the owner takes it.
    pub(super) discard: Option<UsageError>,
}

impl<P> Shared<P> {
    /// Returns a `Report`, which turns the outcomes of the channel's publishes into connection events.
    #[inline]
    pub(super) fn report(&mut self, channel: ChannelId) -> Report<'_, P> {
        Report {
            channel,
            events: &mut self.events,
            spent: self.outgoing.bodies_to_drop(),
        }
    }
}

/// The limits on input, and the number of bytes that currently count against the `assembly_bytes` limit.
pub(super) struct Bounds {
    pub(super) limits: Limits,
    /// The limits for decoding.
    pub(super) decoding: amqp_codec::Limits,
    pub(super) has_lenient_body_frames: bool,
    /// The number of bytes buffered for partly received messages on all channels.
    pub(super) assembling: usize,
}

pub(super) struct Channel<P> {
    pub(super) id: ChannelId,
    pub(super) life: Life,
    pub(super) past: Past,
    /// The highest delivery tag of this channel. It is exact only with [`Past::MayDeliver`].
    highest_tag: u64,
    pub(super) mode: Mode<P>,
    /// Whether the server accepts publishes (channel.flow).
    pub(super) flow: bool,
    /// What the program has last asked for with its own channel.flow.
    pub(super) wants_deliveries: bool,
    /// The prefetch count that the server applies to new consumers, or `None` if the count is unknown.
    prefetch: Option<u16>,
    /// The prefetch count of the last basic.qos with `global` set. 0 means no limit.
    shared_prefetch: u16,
    rpcs: RpcQueue,
    deferred: Deferred,
    incoming: Assembler<DeliveryHead>,
    /// The number of body bytes that have yet to arrive for the message in `incoming`.
    missing_body_bytes: u64,
    /// The number of bytes that the message in `incoming` contributes to [`Bounds::assembling`].
    assembling: usize,
    consumers: Consumers,
    early: Option<Box<Early>>,
    pub(super) unsettled: Unsettled,
    pub(super) sent: Sent,
    pub(super) held_back: HeldBack,
    acks: Acks,
    /// The channel's outgoing frames that are queued behind a large message body, and the unsent part of that body.
    pub(super) backlog: Backlog,
    /// Why the channel has ended, or is about to.
    closed: Option<Arc<Closed>>,
    /// When the present step of the close stops waiting.
    close_by: Option<Instant>,
    /// The requests that wait for the channel to be closed.
    close_requests: Vec<(RequestId, Deadline)>,
    /// The deadline under which this channel is registered in the connection's `timers`, if any.
    pub(super) timer: Option<Instant>,
    /// Whether this channel is in [`Shared::needs_deadlines`].
    pub(super) needs_deadlines: bool,
}

// With an explicit discriminant, checking the mode takes about 8 fewer instructions per publish.
#[repr(u8)]
pub(super) enum Mode<P> {
    Plain,
    /// confirm.select or tx.select was sent. Nothing can be published until the reply arrives, because the client would
    /// not know which mode applies to the publish.
    Selecting(Select),
    Confirm(Box<Publishes<P>>),
    Tx(Transaction),
}

#[derive(Debug, Default)]
pub(super) enum Select {
    Confirm(ConfirmOptions),
    #[default]
    Tx,
}

impl<P: PublishData> Mode<P> {
    fn counts(&self) -> Counts {
        match self {
            Mode::Confirm(publishes) => publishes.counts(),
            Mode::Plain | Mode::Selecting(_) | Mode::Tx(_) => Counts::default(),
        }
    }
}

impl<P: PublishData> Channel<P> {
    /// Opens a channel.
    pub(super) fn open(
        id: ChannelId,
        past: Past,
        request: RequestId,
        shared: &mut Shared<P>,
    ) -> Self {
        let mut channel = Channel {
            id,
            life: Life::Opening,
            past,
            highest_tag: 0,
            mode: Mode::Plain,
            flow: true,
            wants_deliveries: true,
            prefetch: None,
            shared_prefetch: 0,
            rpcs: RpcQueue::default(),
            deferred: Deferred::default(),
            incoming: Assembler::new(),
            missing_body_bytes: 0,
            assembling: 0,
            consumers: Consumers::default(),
            early: None,
            unsettled: Unsettled::new(),
            sent: Sent::default(),
            held_back: HeldBack::default(),
            acks: Acks::default(),
            backlog: Backlog::default(),
            closed: None,
            close_by: None,
            close_requests: Vec::new(),
            timer: None,
            needs_deadlines: false,
        };
        channel.call(request, &channel::Open::default(), shared);
        channel
    }

    pub(super) fn is_open(&self) -> bool {
        self.life == Life::Open
    }

    /// Lets calls follow channel.open without waiting for its reply.
    pub(super) fn use_early(&mut self, shared: &mut Shared<P>) {
        self.advance(Trigger::UseEarly, shared);
        self.rpcs.waits_for_open_ok = !shared.broker.reads_ahead;
        // Holds the publishes back until open-ok.
        self.flow = shared.broker.reads_ahead;
    }

    /// Whether the channel is at rest, and all its settlements are in effect.
    pub(super) fn is_finished(&self, shared: &Shared<P>) -> bool {
        self.is_at_rest() && !self.sent.has_unread() && self.wait_before_close(shared).is_none()
    }

    /// Whether the channel is open, and waits for neither a reply nor a settlement.
    pub(super) fn is_at_rest(&self) -> bool {
        self.is_open() && !self.has_request() && self.unsettled.len() == 0
    }

    pub(super) fn is_receiving(&self) -> bool {
        !self.incoming.is_idle()
    }

    /// Returns the error for a call on a channel that is not open.
    #[cold]
    pub(super) fn not_open_error(&self) -> UsageError {
        match &self.closed {
            Some(closed) if self.life.has_ended() => UsageError::ChannelClosed(closed.clone()),
            Some(_) | None => UsageError::NoChannel,
        }
    }

    /// Whether the channel is outside confirm mode, and its mode allows a publish now.
    #[inline(never)]
    pub(super) fn can_publish_without_confirms(&self) -> bool {
        match &self.mode {
            Mode::Plain => true,
            Mode::Selecting(_) | Mode::Confirm(_) => false,
            Mode::Tx(transaction) => !transaction.is_ending(),
        }
    }

    /// Whether any publish has no outcome yet.
    pub(super) fn has_unsettled(&self) -> bool {
        matches!(&self.mode, Mode::Confirm(publishes) if publishes.unsettled() > 0)
    }

    /// Returns the number of publishes that the broker may not have handled yet. Outside confirm mode that number is
    /// unknown, so the result is 1 if the channel has ever published, and 0 otherwise.
    pub(super) fn publishes_in_flight(&self) -> usize {
        match &self.mode {
            Mode::Confirm(publishes) => publishes.in_flight(),
            Mode::Plain | Mode::Selecting(_) | Mode::Tx(_) => self.sent.has_plain_publish.into(),
        }
    }

    /// The most publishes that a queue may not have stored yet. A commit waits for its own.
    pub(super) fn max_unconfirmed(&self) -> u64 {
        match &self.mode {
            Mode::Plain | Mode::Selecting(_) => u64::MAX,
            Mode::Confirm(publishes) => publishes.in_flight() as u64,
            Mode::Tx(_) => 0,
        }
    }

    /// Whether the outcome of any acked publish is delayed because a late basic.return may still arrive.
    #[inline]
    pub(super) fn awaits_returns(&self) -> bool {
        matches!(&self.mode, Mode::Confirm(publishes) if publishes.awaits_returns())
    }

    /// Whether every publish up to and including `seq` has an outcome.
    pub(super) fn settled_through(&self, seq: PublishSeq) -> bool {
        match &self.mode {
            Mode::Confirm(publishes) => publishes.settled_through(seq),
            Mode::Plain | Mode::Selecting(_) | Mode::Tx(_) => true,
        }
    }

    /// Returns the status of the channel's publishes, or `None` if the channel is not in confirm mode.
    pub(super) fn confirm_status(&self) -> Option<ConfirmStatus> {
        let Mode::Confirm(publishes) = &self.mode else {
            return None;
        };
        Some(ConfirmStatus {
            in_flight: publishes.in_flight(),
            bytes_in_flight: publishes.bytes_in_flight(),
            last: publishes.next_seq().0.saturating_sub(1),
            counts: publishes.counts(),
            has_later_confirm: publishes.has_later_confirm(),
        })
    }

    // ----- methods -----

    /// Queues a synchronous method. Sends it at once unless an earlier method still awaits its reply.
    pub(super) fn call(
        &mut self,
        request: RequestId,
        method: &impl MethodFields,
        shared: &mut Shared<P>,
    ) {
        self.queue(self.rpc(Some(request), method), shared);
    }

    /// Like [`call`](Self::call), for a method whose answer can tell that `queue` is gone.
    pub(super) fn call_for_queue(
        &mut self,
        request: RequestId,
        method: &impl MethodFields,
        queue: &ShortStr<'_>,
        shared: &mut Shared<P>,
    ) {
        self.queue(self.rpc_for_queue(Some(request), method, queue), shared);
    }

    pub(super) fn declare_queue(
        &mut self,
        request: RequestId,
        declare: &queue::Declare<'_>,
        shared: &mut Shared<P>,
    ) {
        let queue_type: KnownType = KnownType::after(declare);
        let mut rpc: Rpc = self.rpc_for_queue(Some(request), declare, &declare.queue);
        rpc.declares = (queue_type == KnownType::Quorum || !declare.passive).then_some(queue_type);
        self.queue(rpc, shared);
    }

    fn queue(&mut self, rpc: Rpc, shared: &mut Shared<P>) {
        let is_reading = matches!(rpc.method, MethodId::BASIC_CONSUME | MethodId::BASIC_GET);
        if is_reading && !rpc.no_ack {
            self.sent.may_be_refused(Refusable::Responses);
        }
        self.rpcs.push(rpc);
        self.ask_for_deadlines(shared);
        self.send_next_rpc(shared);
    }

    /// Requeues all unsettled deliveries, and reports no reply.
    pub(super) fn recover(&mut self, recover: &basic::Recover, shared: &mut Shared<P>) {
        self.queue(self.rpc(None, recover), shared);
    }

    pub(super) fn select(&mut self, request: RequestId, select: Select, shared: &mut Shared<P>) {
        match &select {
            Select::Confirm(_) => self.call(request, &confirm::Select::default(), shared),
            Select::Tx => self.call(request, &tx::Select {}, shared),
        }
        self.mode = Mode::Selecting(select);
    }

    /// Enters confirm mode without waiting for select-ok.
    pub(super) fn select_confirms_ahead(
        &mut self,
        options: ConfirmOptions,
        shared: &mut Shared<P>,
    ) {
        self.queue(self.rpc(None, &confirm::Select::default()), shared);
        self.mode = Mode::Confirm(Box::new(Publishes::new(options, shared.broker)));
    }

    /// Commits or rolls back. The transaction ends here, even if the method has to wait for earlier ones.
    pub(super) fn commit_or_rollback(
        &mut self,
        request: RequestId,
        method: &impl MethodFields,
        shared: &mut Shared<P>,
    ) {
        self.send_acks(shared);
        self.call(request, method, shared);
        self.hold_for_next_commit_or_rollback();
    }

    /// Whether a frame that is added now would fall into a transaction that the program has already ended. Frames are
    /// held back for one commit or rollback only.
    #[inline]
    pub(super) fn is_two_transactions_ahead(&self) -> bool {
        matches!(self.mode, Mode::Tx(_)) && self.rpcs.commits_and_rollbacks() > 1
    }

    fn rpc<M: MethodFields>(&self, request: Option<RequestId>, method: &M) -> Rpc {
        let mut frame = Vec::new();
        encode(self.id.number, method, &mut frame);
        Rpc::new(request, M::ID, frame)
    }

    fn rpc_for_queue(
        &self,
        request: Option<RequestId>,
        method: &impl MethodFields,
        queue: &ShortStr<'_>,
    ) -> Rpc {
        Rpc {
            queue: queue.clone().into_owned(),
            ..self.rpc(request, method)
        }
    }

    /// Abandons a request whose caller no longer waits for the reply.
    pub(super) fn abandon(&mut self, request: RequestId, shared: &mut Shared<P>) {
        self.close_requests
            .retain(|(waiting, _)| *waiting != request);
        if let Some(abandoned) = self.rpcs.abandon(request) {
            self.undo(&abandoned, shared);
        }
    }

    fn undo(&mut self, abandoned: &Abandoned, shared: &mut Shared<P>) {
        match abandoned {
            Abandoned::Unsent(MethodId::CONFIRM_SELECT | MethodId::TX_SELECT) => {
                if let Mode::Selecting(_) = self.mode {
                    self.mode = Mode::Plain;
                }
            }
            // Closes the channel, because no caller would learn the channel's new mode or the transaction's result.
            Abandoned::Unsent(MethodId::TX_COMMIT | MethodId::TX_ROLLBACK)
            | Abandoned::Unanswered(
                MethodId::CONFIRM_SELECT
                | MethodId::TX_SELECT
                | MethodId::TX_COMMIT
                | MethodId::TX_ROLLBACK,
            ) => self.close_unwanted(shared),
            Abandoned::Unsent(_) | Abandoned::Unanswered(_) => {}
        }
        self.send_due(shared);
        self.close_if_settled(shared);
    }

    // ----- publishing -----

    /// Encodes a message into the outgoing buffer. The caller must have checked that the message can be sent. In
    /// confirm mode, returns the sequence number of the publish.
    #[inline]
    pub(super) fn publish(
        &mut self,
        unsent: &mut Unsent,
        data: P,
        shared: &mut Shared<P>,
    ) -> Option<PublishSeq> {
        self.send_acks(shared);
        let (mut seq, mut return_number) = (None, None);
        if let Mode::Confirm(publishes) = &mut self.mode {
            seq = Some(publishes.next_seq().0);
            return_number = publishes.choose_return_number(unsent);
        }
        let publication = unsent.publication();
        self.held_back.publish(publication);
        let number = self.id.number;
        let start: u64 = if let Some(request) = self.request_ahead() {
            self.defer_message(request, publication, return_number, seq, shared);
            u64::MAX
        } else {
            let (outgoing, backlog) = (&mut shared.outgoing, &mut self.backlog);
            publication::put(publication, return_number, number, seq, outgoing, backlog)
        };
        if let Mode::Confirm(publishes) = &mut self.mode {
            if !self.needs_deadlines {
                self.needs_deadlines = true;
                shared.needs_deadlines.push(number);
            }
            return Some(publishes.publish(unsent, return_number, start, data));
        }
        self.sent.plain_publish();
        if let Mode::Tx(transaction) = &mut self.mode {
            transaction.published(&publication.message);
        }
        shared
            .outgoing
            .bodies_to_drop()
            .push(unsent.take().message.into_body());
        None
    }
}

/// Appends a method frame to `buf`. Encoding cannot fail, because it fails only for frames over 4 GiB and every method
/// has already been checked against frame_max.
#[expect(clippy::expect_used, reason = "the peer cannot cause this panic")]
fn encode(channel: u16, method: &impl MethodFields, buf: &mut Vec<u8>) {
    frame::encode_method(channel, method, buf).expect("methods were checked to fit a frame");
}
