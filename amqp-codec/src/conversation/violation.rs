//! The ways to break the protocol, and the frames of those that both sides can commit.

use alloc::vec;

use super::wire::{Wire, encoded};
use crate::{
    ContentHeader, Frame, Method, MethodId, RawFrame, ReplyCode, channel, connection, frame, tx,
};

/// What an error closes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Scope {
    /// One channel, with channel.close.
    Channel,
    /// The whole connection, with connection.close.
    Connection,
}

macro_rules! violations {
    (
        both { $($(#[$both_doc:meta])* $both:ident = $both_code:ident,)* }
        clients { $($(#[$client_doc:meta])* $client:ident = $client_code:ident,)* }
        servers { $($(#[$server_doc:meta])* $server:ident = $server_code:ident,)* }
    ) => {
        /// One breach of the protocol's rules, for a [`Peer`](super::Peer) to commit.
        ///
        /// The reply codes are those of the specification. Where it names none or several, they are those of RabbitMQ
        /// or of this crate's decoder. To accept another answer, look at [`Failure::close`](super::Failure::close).
        /// RabbitMQ 4.3 itself answers five of them otherwise: `HeartbeatOnChannel` and `ContentOnChannelZero` with 505,
        /// `TruncatedMethod` with 501, `UnknownExchangeType` with 406, and `UnknownMethod` by ending the stream.
        ///
        /// No violation of a server is an order of frames that RabbitMQ shows. A client may accept
        /// deliveries after channel.close, before consume-ok or after cancel-ok, a second cancel-ok,
        /// and a direct reply that shares its tag with another delivery.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        #[non_exhaustive]
        pub enum Violation {
            $($(#[$both_doc])* $both,)*
            $($(#[$client_doc])* $client,)*
            $($(#[$server_doc])* $server,)*
        }

        impl Violation {
            /// The violations that a client can commit.
            pub const OF_CLIENTS: &'static [Self] = &[$(Self::$both,)* $(Self::$client,)*];
            /// The violations that a server can commit.
            pub const OF_SERVERS: &'static [Self] = &[$(Self::$both,)* $(Self::$server,)*];

            /// The reply code with which the other side must close.
            pub fn reply_code(self) -> ReplyCode {
                match self {
                    $(Self::$both => ReplyCode::$both_code,)*
                    $(Self::$client => ReplyCode::$client_code,)*
                    $(Self::$server => ReplyCode::$server_code,)*
                }
            }
        }
    };
}

violations! {
    both {
        /// A frame has an undefined type: 501. The other side may also end the stream without a close.
        UnknownFrameType = FRAME_ERROR,
        /// A frame ends with the wrong octet: 501. The other side may also end the stream without a close.
        BadFrameEnd = FRAME_ERROR,
        /// A body frame is larger than the negotiated `frame_max`: 501.
        FrameTooLarge = FRAME_ERROR,
        /// A heartbeat is not on channel 0: 501.
        HeartbeatOnChannel = FRAME_ERROR,
        /// A body is longer than its header announced: 501.
        BodyTooLong = FRAME_ERROR,
        /// A method lacks its last field: 502.
        TruncatedMethod = SYNTAX_ERROR,
        /// A method has an undefined number: 503.
        UnknownMethod = COMMAND_INVALID,
        /// A method of the class `connection` is not on channel 0: 503.
        ConnectionMethodOnChannel = COMMAND_INVALID,
        /// A method is one that only the other side may send: 503.
        WrongDirection = COMMAND_INVALID,
        /// A method is on a channel that is not open: 504. A server uses a number that never was.
        ChannelNotOpen = CHANNEL_ERROR,
        /// A content header is on channel 0: 504.
        ContentOnChannelZero = CHANNEL_ERROR,
        /// A content header has no method before it: 505.
        HeaderWithoutMethod = UNEXPECTED_FRAME,
        /// A body frame has no header before it: 505.
        BodyWithoutHeader = UNEXPECTED_FRAME,
        /// A method comes in place of a body: 505.
        MethodInsideContent = UNEXPECTED_FRAME,
        /// A content header has another class than its method: 505.
        WrongContentClass = UNEXPECTED_FRAME,
        /// basic.ack names a delivery or a publish that never happened: 406.
        UnknownDeliveryTag = PRECONDITION_FAILED,
    }
    clients {
        /// The client opens an open channel: 504.
        ChannelOpenedTwice = CHANNEL_ERROR,
        /// The client acks a delivery twice: 406.
        AckedTwice = PRECONDITION_FAILED,
        /// The client sends tx.commit without tx.select: 406.
        CommitWithoutTransaction = PRECONDITION_FAILED,
        /// The client selects both confirms and transactions on a channel: 406.
        ConfirmsAndTransaction = PRECONDITION_FAILED,
        /// The client gives two consumers of a channel the same tag: 530.
        ConsumerTagInUse = NOT_ALLOWED,
        /// The client gets a message from a queue that does not exist: 404.
        MissingQueue = NOT_FOUND,
        /// The client publishes to an exchange that does not exist: 404.
        MissingExchange = NOT_FOUND,
        /// The client declares a queue whose name begins with `amq.`: 403.
        ReservedName = ACCESS_REFUSED,
        /// The client declares an exchange of an unknown type: 503.
        UnknownExchangeType = COMMAND_INVALID,
    }
    servers {
        /// The server answers a request that the client did not send, with tx.commit-ok: 503.
        UnrequestedReply = COMMAND_INVALID,
        /// The server gives two deliveries that need an ack the same tag: 406.
        RepeatedDeliveryTag = PRECONDITION_FAILED,
    }
}

impl Violation {
    /// Whether the other side must close the channel or the connection.
    pub fn scope(self) -> Scope {
        match self.reply_code().is_soft() {
            true => Scope::Channel,
            false => Scope::Connection,
        }
    }

    /// Whether the violation is in the frames of a message.
    pub(super) fn needs_message(self) -> bool {
        matches!(
            self,
            Self::FrameTooLarge
                | Self::BodyTooLong
                | Self::BodyWithoutHeader
                | Self::MethodInsideContent
                | Self::WrongContentClass
        )
    }

    /// Writes a violation that both sides can commit. `message` is a valid method with content. The caller sends a
    /// request next, which also is the method inside a content.
    pub(super) fn write(self, channel: u16, message: Method<'static>, wire: &mut Wire) {
        let is_from_client = message.id() == MethodId::BASIC_PUBLISH;
        let header = |channel, class_id, len: usize| Frame::Header {
            channel,
            header: ContentHeader {
                class_id,
                body_size: len as u64,
                ..Default::default()
            },
        };
        let body = |payload| Frame::Body { channel, payload };
        let mut flow = encoded(&Frame::Method {
            channel,
            method: flow().into(),
        });
        if self.needs_message() {
            wire.method(channel, message);
        }
        match self {
            Self::UnknownFrameType => raw(9, channel, b"what", wire),
            Self::BadFrameEnd => {
                flow.pop();
                flow.push(0);
                wire.bytes(
                    &flow,
                    format_args!("channel {channel}: channel.flow that ends with 0"),
                );
            }
            Self::FrameTooLarge => {
                // RabbitMQ tolerates eight bytes too many.
                let payload = vec![0; wire.body_max() + 100];
                wire.frame(&header(channel, 60, payload.len()));
                wire.frame(&Frame::Body {
                    channel,
                    payload: &payload,
                });
            }
            Self::HeartbeatOnChannel => raw(frame::HEARTBEAT, channel, &[], wire),
            Self::BodyTooLong => {
                wire.frame(&header(channel, 60, 4));
                wire.frame(&body(b"too long"));
            }
            // The numbers of channel.flow, and of no method of its class.
            Self::TruncatedMethod => raw(frame::METHOD, channel, &[0, 20, 0, 20], wire),
            Self::UnknownMethod => raw(frame::METHOD, channel, &[0, 20, 0, 99], wire),
            Self::ConnectionMethodOnChannel => wire.method(channel, connection::Close::default()),
            Self::WrongDirection if is_from_client => wire.method(channel, tx::SelectOk {}),
            Self::WrongDirection => wire.method(channel, tx::Select {}),
            Self::ContentOnChannelZero => wire.frame(&header(0, 60, 0)),
            Self::HeaderWithoutMethod => wire.frame(&header(channel, 60, 0)),
            Self::BodyWithoutHeader => wire.frame(&body(b"body")),
            Self::MethodInsideContent => wire.frame(&header(channel, 60, 4)),
            Self::WrongContentClass => wire.frame(&header(channel, 50, 0)),
            // The others depend on the state of one side, which writes them itself.
            _ => {}
        }
    }
}

/// A request that both sides may send, and that changes nothing.
pub(super) fn flow() -> channel::Flow {
    channel::Flow {
        active: true,
        ..Default::default()
    }
}

fn raw(kind: u8, channel: u16, payload: &[u8], wire: &mut Wire) {
    let mut bytes = vec![];
    // This cannot fail: a vector has room, and the payload is small.
    let _ = RawFrame {
        kind,
        channel,
        payload,
    }
    .encode(&mut bytes);
    wire.bytes(
        &bytes,
        format_args!("channel {channel}: frame of type {kind} with {payload:?}"),
    );
}
