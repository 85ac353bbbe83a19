//! The connection state machine. It handles the handshake, channel 0, and the state that all channels share.
//!
//! ```text
//!   Handshake --open-ok--> Open --close (client)--> Draining --settled--> Closing --close-ok--> Closed
//!       |                   |                                                                     ^
//!       +-------------------+---- close (server), violation, end of stream, heartbeat timeout ----+
//! ```

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use amqp_codec::connection::TuneOk;
use amqp_codec::link::handshake::ClientHandshake;
use amqp_codec::link::{Heartbeat, Outgoing};
use amqp_codec::{LongStr, MethodFields, ProtocolHeader, ShortStr, connection, frame};

use super::after;
use super::brokers::Behaviour;
use super::buffers::Buffers;
use super::channel::life::Past;
use super::channel::{Bounds, Channel, Mode, Shared};
use super::event::Events;
use super::handshake::{self, Handshake, ServerInfo};
use super::ids::{ChannelId, RequestId};
use super::publishes::{AwaitedPublish, ConfirmStatus, PublishData, Publishes};
use super::queue_types::QueueTypes;
use super::rpc::{Rpc, RpcQueue};
use super::view::{ChannelView, Refusal, check_fits};
use crate::config::{BrokerKind, ConnectOptions, Limits};
use crate::error::{Closed, HandshakeError, UsageError};

mod closing;
mod offline;
mod opening;
mod output;
mod recv;
mod time;
mod tuning;

/// Freed channel numbers are reused only when this many are free, or when all numbers up to `channel_max` have been
/// used. The late frames of a closed channel then seldom meet a new channel with the same number.
const MIN_FREE_NUMBERS: usize = 64;

/// One connection as a state machine without a clock, a socket or a lock.
///
/// The [module's page](super) shows how to drive it. The owner attaches a value of type `P` to each publish in confirm
/// mode, and gets the value back with the outcome.
pub struct Connection<P = ()> {
    id: u64,
    state: State,
    writing: output::Writing,
    server: ServerInfo,
    /// The broker that the user has named.
    named_broker: Option<BrokerKind>,
    negotiated: Option<TuneOk>,
    shared: Shared<P>,
    /// The channels, ordered by channel number. Channel 1 has index 0.
    channels: Vec<Option<Box<Channel<P>>>>,
    /// The numbers of closed channels, in the order in which the numbers will be reused.
    free: VecDeque<(u16, Past)>,
    /// The number of channels opened so far. It supplies [`ChannelId::incarnation`], which distinguishes channels that
    /// have the same channel number.
    incarnations: u64,
    requests: u64,
    /// The pending synchronous methods on channel 0. The handshake does not use this queue.
    rpcs: RpcQueue,
    blocked: Option<ShortStr<'static>>,
    heartbeat: Heartbeat,
    /// The number of bytes that had been received at the last input.
    received: u64,
    /// The next deadline of each channel, paired with the channel number.
    timers: BTreeSet<(Instant, u16)>,
    /// The publishes of closed channels, kept until the owner has taken their outcomes. The key is
    /// [`ChannelId::incarnation`].
    ended: BTreeMap<u64, Publishes<P>>,
    /// Whether the owner has asked for spent bodies. It is atomic because a call with `&self` sets it.
    owner_drops_bodies: AtomicBool,
}

impl<P> fmt::Debug for Connection<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection")
            .field("id", &self.id)
            .field("is_open", &matches!(self.state, State::Open))
            .finish_non_exhaustive()
    }
}

#[derive(Debug)]
enum State {
    Handshake {
        machine: Box<ClientHandshake>,
        step: Handshake,
        deadline: Instant,
    },
    Open,
    /// `close` has been called. The client waits for the outcomes of its publishes before it sends connection.close.
    Draining {
        closed: Arc<Closed>,
        drain_deadline: Instant,
        deadline: Instant,
    },
    /// If `sent` is true, connection.close has been sent. Otherwise it will be sent once the transport has accepted all
    /// earlier frames.
    Closing {
        closed: Arc<Closed>,
        sent: bool,
        deadline: Instant,
    },
    Closed(Arc<Closed>),
}

impl<P: PublishData> Connection<P> {
    /// Creates a connection that starts its handshake at `now`. Give each connection of a process another `id`: by
    /// that number, a connection recognises the channels and delivery tags of others.
    ///
    /// If the options are [invalid](ConnectOptions::validate), nothing is sent, and the first event is
    /// [`Event::HandshakeFailed`](super::Event::HandshakeFailed). A warning is logged for each option that is
    /// [left to the owner](super#options).
    pub fn new(id: u64, options: ConnectOptions, now: Instant) -> Self {
        for option in options.for_the_driver() {
            tracing::warn!(option, "proto::Connection leaves this option to its owner");
        }
        let validity = options.validate();
        let mut connection = Connection::with_valid_options(id, options, now);
        if let Err(error) = validity {
            connection.shared.outgoing.discard();
            connection.fail_handshake(HandshakeError::Config(error));
        }
        connection
    }

    pub(crate) fn with_valid_options(id: u64, options: ConnectOptions, now: Instant) -> Self {
        let mut outgoing = Outgoing::new(
            options.limits.outgoing_bytes,
            options.limits.control_frame_bytes,
        );
        outgoing.write(|buf| ProtocolHeader::AMQP_0_9_1.encode(buf));
        let deadline = after(now, options.deadlines.handshake);
        Connection {
            id,
            state: State::Handshake {
                machine: Box::new(handshake::machine(&options)),
                step: Handshake::Start,
                deadline,
            },
            server: ServerInfo::default(),
            named_broker: options.broker,
            negotiated: None,
            shared: Shared {
                outgoing,
                deferred_bytes: 0,
                events: Events::new(),
                bounds: Bounds {
                    limits: options.limits,
                    decoding: options.limits.before_tune(),
                    has_lenient_body_frames: options.has_lenient_body_frames,
                    assembling: 0,
                },
                buffers: Buffers::new(),
                deadlines: options.deadlines,
                now,
                confirmed_at: now,
                needs_deadlines: Vec::new(),
                has_acks: Vec::new(),
                joins_acks: options.joins_acks,
                broker: Behaviour::default(),
                refiner: options.refiner.clone(),
                queue_types: QueueTypes::default(),
                discard: None,
            },
            channels: Vec::new(),
            free: VecDeque::new(),
            incarnations: 0,
            requests: 0,
            rpcs: RpcQueue::default(),
            blocked: None,
            heartbeat: Heartbeat::off(now),
            received: 0,
            timers: BTreeSet::new(),
            ended: BTreeMap::new(),
            writing: output::Writing::Idle,
            owner_drops_bodies: AtomicBool::new(false),
        }
    }

    // ----- queries -----

    /// Returns the information that the server sent in connection.start. It is empty until that method arrives.
    pub fn server(&self) -> &ServerInfo {
        &self.server
    }

    #[cfg(feature = "tokio")]
    pub(crate) fn broker(&self) -> Behaviour {
        self.shared.broker
    }

    /// Returns what the connection has recorded about the type of a queue.
    #[cfg(feature = "tokio")]
    pub(crate) fn queue_type(&self, queue: &ShortStr<'_>) -> Option<super::KnownType> {
        self.shared.queue_types.get(queue)
    }

    /// Returns the negotiated limits, or `None` if connection.tune has not arrived yet.
    pub fn negotiated(&self) -> Option<TuneOk> {
        self.negotiated
    }

    /// Returns the limits on how much data the connection accepts from the server and buffers.
    pub fn limits(&self) -> &Limits {
        &self.shared.bounds.limits
    }

    /// Returns the broker's reason for blocking the connection, or `None` if the connection is not blocked.
    pub fn blocked(&self) -> Option<&ShortStr<'static>> {
        self.blocked.as_ref()
    }

    /// Returns how the connection ended, or `None` if it has not ended.
    pub fn closed(&self) -> Option<&Arc<Closed>> {
        match &self.state {
            State::Closed(closed) => Some(closed),
            State::Handshake { .. }
            | State::Open
            | State::Draining { .. }
            | State::Closing { .. } => None,
        }
    }

    /// Whether the connection accepts requests.
    pub fn is_open(&self) -> bool {
        matches!(self.state, State::Open)
    }

    /// Returns the number of channels in use. A channel is in use until both sides have closed it.
    pub fn open_channels(&self) -> usize {
        self.channels.iter().flatten().count()
    }

    /// The open channels, each with whether a new request would wait behind another one.
    pub(crate) fn channels_to_ask(&self) -> impl Iterator<Item = (ChannelId, bool)> {
        let open = self
            .channels
            .iter()
            .flatten()
            .filter(|channel| channel.is_open());
        open.map(|channel| (channel.id, channel.has_request()))
    }

    /// Returns the status of a channel's publishes, or `None` if the channel is not in confirm mode or has ended. Also
    /// works while the connection is closing.
    pub fn confirm_status(&self, id: ChannelId) -> Option<ConfirmStatus> {
        self.any_channel(id)?.confirm_status()
    }

    /// The time of the last ack or nack, or else of the connection's start.
    pub(crate) fn confirmed_at(&self) -> Instant {
        self.shared.confirmed_at
    }

    pub(crate) fn awaited_publishes(&self) -> impl Iterator<Item = AwaitedPublish<'_>> {
        let channels = self.channels.iter().flatten();
        let confirming = channels.filter_map(|channel| match &channel.mode {
            Mode::Confirm(publishes) => Some(publishes),
            Mode::Plain | Mode::Selecting(_) | Mode::Tx(_) => None,
        });
        confirming.flat_map(|publishes| publishes.awaited())
    }

    /// Returns the channel with this id, even if the channel is not open.
    fn any_channel(&self, id: ChannelId) -> Option<&Channel<P>> {
        let slot = self.channels.get(index(id.number))?;
        slot.as_deref().filter(|channel| channel.id == id)
    }

    /// Stores the publish outcomes of a closed channel, so that the owner can still take them.
    fn keep_outcomes(&mut self, channel: Channel<P>) {
        if let Mode::Confirm(publishes) = channel.mode
            && !publishes.is_empty()
        {
            self.ended.insert(channel.id.incarnation, *publishes);
        }
    }

    /// Whether the unsent control frames (replies to the server, acks and calls) exceed
    /// [`Limits::control_frame_bytes`]. While this is true, the owner must not read from the peer.
    pub fn has_too_many_replies(&self) -> bool {
        self.shared.outgoing.has_too_many_replies()
    }

    /// Returns the id for a new request.
    pub fn next_request(&mut self) -> RequestId {
        self.requests = self.requests.wrapping_add(1);
        RequestId(self.requests)
    }

    fn check_open(&self) -> Result<(), UsageError> {
        match &self.state {
            State::Open => Ok(()),
            State::Draining { closed, .. }
            | State::Closing { closed, .. }
            | State::Closed(closed) => Err(UsageError::ConnectionClosed(closed.clone())),
            State::Handshake { .. } => Err(UsageError::NotConnected),
        }
    }

    /// Opens a channel. The channel can be used once channel.open-ok arrives. Before that, the returned id can only be
    /// used to [`abandon`](ChannelView::abandon) the request.
    ///
    /// # Errors
    /// The connection is not open, or all channels are in use.
    pub fn open_channel(&mut self, request: RequestId) -> Result<ChannelId, UsageError> {
        self.check_open()?;
        let max = self
            .negotiated
            .map_or(0, |negotiated| negotiated.channel_max);
        if self.free.len() < MIN_FREE_NUMBERS && self.channels.len() < usize::from(max) {
            self.channels.push(None);
            #[expect(clippy::cast_possible_truncation, reason = "at most channel_max")]
            self.free
                .push_front((self.channels.len() as u16, Past::Unused));
        }
        let free: Option<(u16, Past)> = self.free.pop_front();
        let (number, past) = free.ok_or(UsageError::TooManyChannels { max })?;
        self.incarnations = self.incarnations.wrapping_add(1);
        let id = ChannelId {
            connection: self.id,
            incarnation: self.incarnations,
            number,
        };
        let channel = Channel::open(id, past, request, &mut self.shared);
        if let Some(slot) = self.channels.get_mut(index(number)) {
            *slot = Some(Box::new(channel));
        }
        Ok(id)
    }

    /// Returns a view through which the caller can operate on the channel.
    ///
    /// # Errors
    /// The channel, or the connection, is not open any more.
    #[inline]
    pub fn channel(&mut self, id: ChannelId) -> Result<ChannelView<'_, P>, UsageError> {
        let refusal = if let State::Open = self.state {
            match self.blocked {
                None => Refusal::None,
                Some(_) => Refusal::Blocked,
            }
        } else {
            Self::access_while_not_open(&self.state)?
        };
        match find_channel(&mut self.channels, &id) {
            Some(channel) => Ok(ChannelView {
                channel,
                shared: &mut self.shared,
                negotiated: &self.negotiated,
                refusal,
            }),
            None => Err(UsageError::NoChannel),
        }
    }

    /// Decides whether channels can be accessed although the connection is not open. In the `Draining` state, access is
    /// allowed but new publishes are refused. In every other state, returns an error.
    #[cold]
    fn access_while_not_open(state: &State) -> Result<Refusal<'_>, UsageError> {
        match state {
            State::Draining { closed, .. } => Ok(Refusal::Closing(closed)),
            State::Handshake { .. } | State::Open => Err(UsageError::NotConnected),
            State::Closing { closed, .. } | State::Closed(closed) => {
                Err(UsageError::ConnectionClosed(closed.clone()))
            }
        }
    }

    /// Replaces the secret of the connection, such as an OAuth token (RabbitMQ: connection.update-secret).
    ///
    /// # Errors
    /// The connection is not open, or the secret does not fit a frame.
    pub fn update_secret(
        &mut self,
        request: RequestId,
        secret: &[u8],
        reason: ShortStr<'_>,
    ) -> Result<(), UsageError> {
        self.check_open()?;
        let update = connection::UpdateSecret {
            new_secret: LongStr::from(secret),
            reason,
        };
        check_fits(frame::method_frame_len(&update), &self.negotiated)?;
        let mut bytes = Vec::new();
        frame::encode_method(0, &update, &mut bytes)?;
        self.rpcs
            .push(Rpc::new(Some(request), connection::UpdateSecret::ID, bytes));
        self.shared.needs_deadlines.push(0);
        self.send_next_rpc();
        Ok(())
    }

    #[expect(clippy::expect_used, reason = "the methods are this library's own")]
    fn send<M: MethodFields>(&mut self, method: &M) {
        self.shared.outgoing.write_even_if_sealed(|buf| {
            frame::encode_method(0, method, buf).expect("methods of channel 0 are short");
        });
    }

    fn send_next_rpc(&mut self) {
        if let Some(next) = self.rpcs.next() {
            self.shared
                .outgoing
                .write(|buf| buf.extend_from_slice(&next.frame));
        }
    }

    /// Returns the sizes of the connection's collections. Tests use the sizes to detect leaks.
    #[cfg(test)]
    pub(super) fn footprint(&self) -> Footprint {
        Footprint {
            numbers: self.channels.len(),
            channels: self.open_channels(),
            timers: self.timers.len(),
            needs_deadlines: self.shared.needs_deadlines.len(),
            waiting: self.shared.outgoing.waiting() + self.shared.deferred_bytes,
            events: self.shared.events.len(),
        }
    }
}

/// Returns the channel with this id, even if the channel is not open.
#[inline]
fn find_channel<'a, P>(
    channels: &'a mut [Option<Box<Channel<P>>>],
    id: &ChannelId,
) -> Option<&'a mut Channel<P>> {
    let channel = channels.get_mut(index(id.number))?.as_deref_mut()?;
    let is_same =
        channel.id.incarnation == id.incarnation && channel.id.connection == id.connection;
    is_same.then_some(channel)
}

/// Returns the index of a channel in [`Connection::channels`]. For channel 0, the index is out of bounds.
fn index(number: u16) -> usize {
    usize::from(number).wrapping_sub(1)
}

/// The sizes of a connection's collections.
#[cfg(test)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Footprint {
    pub(super) numbers: usize,
    pub(super) channels: usize,
    pub(super) timers: usize,
    pub(super) needs_deadlines: usize,
    pub(super) waiting: usize,
    pub(super) events: usize,
}
