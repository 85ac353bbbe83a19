//! The steps of a session, which the fuzzer chooses. Numbers are small, so that they often match.

use amqp_client::Limits;
use amqp_codec::{Frame, Method, RawFrame};
use arbitrary::{Arbitrary, Result, Unstructured};

/// The start of a session.
#[derive(Debug, Arbitrary)]
pub(super) struct Setup {
    pub(super) begin: Begin,
    pub(super) channel_max: u8,
    pub(super) frame_max: FrameMax,
    /// In seconds.
    pub(super) heartbeat: u8,
    pub(super) message_bytes: Option<u16>,
    pub(super) assembly_bytes: Option<u16>,
    pub(super) outgoing_bytes: Option<u16>,
    pub(super) control_frame_bytes: Option<u16>,
    pub(super) held_reply_bytes: Option<u16>,
}

/// The actions before the first step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Arbitrary)]
pub(super) enum Begin {
    Nothing,
    Handshake,
    /// And a channel is opened in each mode: 1 is plain, 2 and 3 are in confirm mode, 4 has a transaction.
    Channels,
}

impl Setup {
    pub(super) fn limits(&self) -> Limits {
        let set = |limits, some: Option<u16>, setter: fn(Limits, usize) -> Limits| match some {
            Some(bytes) => setter(limits, bytes.into()),
            None => limits,
        };
        let mut limits = Limits::default();
        if let Some(bytes) = self.message_bytes {
            limits = limits.message_bytes(bytes.into());
        }
        limits = set(limits, self.assembly_bytes, Limits::assembly_bytes);
        limits = set(limits, self.outgoing_bytes, Limits::outgoing_bytes);
        limits = set(
            limits,
            self.control_frame_bytes,
            Limits::control_frame_bytes,
        );
        set(limits, self.held_reply_bytes, Limits::held_reply_bytes)
    }
}

#[derive(Debug, Clone, Copy, Arbitrary)]
pub(super) enum FrameMax {
    Unlimited,
    Smallest,
    Usual,
    Any(u32),
}

#[derive(Debug, Arbitrary)]
pub(super) enum Step<'a> {
    Ask(Number, Ask),
    AskAgain(Number, Ask),
    /// The server answers the oldest request correctly.
    Answer,
    /// The same for all requests.
    AnswerAll,
    Say(Number, Say<'a>),
    SayAgain(Number, Say<'a>),
    /// This many of the server's bytes are held back until it sends more.
    Cut(u8),
    /// The transport accepts all waiting bytes.
    Transmit,
    /// This many milliseconds pass.
    Pass(u16),
    EndOfStream {
        /// How many of the last bytes were not accepted.
        unsent: u8,
    },
}

impl Step<'_> {
    /// Whether the step may give the client a reason to close with an error, or keep it from closing.
    pub(super) fn disturbs(&self) -> bool {
        match self {
            Step::Ask(_, ask) | Step::AskAgain(_, ask) => match ask {
                // The server may already have given this tag to a consumer whose consume-ok is on its way.
                Ask::Consume { tag, .. } => *tag == Some(Number::SERVER_TAG),
                ask => matches!(ask, Ask::CloseForOverflow),
            },
            Step::Answer | Step::AnswerAll | Step::Transmit => false,
            Step::Say(..)
            | Step::SayAgain(..)
            | Step::Cut(_)
            | Step::Pass(_)
            | Step::EndOfStream { .. } => true,
        }
    }
}

/// One of a few channels, tags or names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Number(pub(super) u8);

impl Number {
    /// Stands for the first consumer tag that the server makes up.
    const SERVER_TAG: Self = Self(4);
}

impl<'a> Arbitrary<'a> for Number {
    fn arbitrary(u: &mut Unstructured<'a>) -> Result<Self> {
        Ok(Number(u.arbitrary::<u8>()? % 5))
    }
}

/// An action of the user on the channel with this number, or on the connection if there is none.
#[derive(Debug, Arbitrary)]
pub(super) enum Ask {
    OpenChannel,
    SelectConfirms {
        max_in_flight: u8,
        timeout: Option<u16>,
        /// Mandatory messages have their numbers in their headers.
        numbered: bool,
    },
    SelectTx,
    Publish {
        mandatory: bool,
        size: u16,
        /// The same body as that of other publishes of the size.
        alike: bool,
        headers: bool,
        /// An ack needs no event.
        quiet: bool,
    },
    DeclareQueue,
    DeclareQueueNoWait,
    Consume {
        tag: Option<Number>,
        no_ack: bool,
        no_wait: bool,
    },
    Cancel {
        tag: Number,
    },
    Get {
        no_ack: bool,
    },
    Recover,
    Commit,
    Rollback,
    Settle {
        which: u8,
        multiple: bool,
        how: How,
    },
    RequeueDropped {
        which: u8,
    },
    ForgetConsumer {
        which: u8,
    },
    Abandon {
        which: u8,
    },
    Close,
    CloseWhenSettled,
    CloseForOverflow,
    UpdateSecret,
    CloseConnection,
}

#[derive(Debug, Clone, Copy, Arbitrary)]
pub(super) enum How {
    Ack,
    Nack,
    Reject,
}

/// A valid or invalid frame that the server sends without a request, on the channel with this number.
#[derive(Debug, Arbitrary)]
pub(super) enum Say<'a> {
    Ack {
        tag: u8,
        multiple: bool,
    },
    Nack {
        tag: u8,
        multiple: bool,
    },
    /// Returns one of the publishes that were received on the channel.
    Return {
        which: u8,
    },
    Deliver {
        consumer: Number,
        tag: u8,
        size: u16,
    },
    Cancel {
        consumer: Number,
        no_wait: bool,
    },
    Flow {
        active: bool,
    },
    CloseChannel {
        code: u16,
    },
    ChannelCloseOk,
    CloseConnection {
        code: u16,
    },
    Blocked,
    Unblocked,
    Heartbeat,
    Method(Method<'a>),
    Header {
        size: u16,
    },
    Body {
        len: u16,
    },
    /// On whatever channel.
    Frame(Frame<'a>),
    Raw(RawFrame<'a>),
    /// Usually not a frame.
    Bytes(&'a [u8]),
}
