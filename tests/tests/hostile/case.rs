//! The parts of a case: the state of the client, the actions of the server, and the expected result.

use std::time::Duration;

use amqp_client::codec::{DecodeErrorKind, MethodId, ProtocolHeader, ReplyCode};
use amqp_client::error::{Operation, Step, Violation};
use amqp_client::{ConnectOptions, codec::DecodeError};
pub(crate) use amqp_tests::server::{Act, Told};

/// The channel that the server misbehaves on.
pub(crate) const ON: u16 = 1;
/// The other channel, in confirm mode, with a publish that waits for its confirm.
pub(crate) const WITNESS: u16 = 2;
/// A channel that was never opened.
pub(crate) const NEVER: u16 = 30;

/// How long an end takes if nothing has to be awaited.
const AT_ONCE: Duration = Duration::from_secs(1);
/// How much more memory than before a case may use by default.
const MEMORY: usize = 1 << 20;

/// One way to misbehave.
pub(crate) struct Case {
    /// `group/what_it_does`.
    pub(crate) name: &'static str,
    /// The state of the client at the start.
    pub(crate) scene: Scene,
    /// What the server does.
    pub(crate) acts: Vec<Act>,
    /// The expected result.
    pub(crate) end: End,
    /// What the server must receive because of it, besides the close that belongs to `end`.
    pub(crate) told: Vec<Told>,
    /// The same, after that close.
    pub(crate) told_after: Vec<Told>,
    /// Whether the server still receives anything.
    pub(crate) hears: bool,
    /// Whether the server answers a close.
    pub(crate) answers_close: bool,
    /// Whether the server's action is the answer that the client waits for.
    pub(crate) answered: bool,
    /// The longest time from the first action, in virtual time.
    pub(crate) within: Duration,
    /// The most additional bytes of memory in use at any time.
    pub(crate) memory: usize,
    /// The options of the connection.
    pub(crate) options: fn(ConnectOptions) -> ConnectOptions,
}

/// The state of the client: a step of the handshake, or a call on the channel [`ON`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scene {
    /// The handshake waits in this step.
    Handshake(Step),
    /// The channel is open, without a call.
    Idle,
    /// channel.open is not answered yet.
    Opening,
    /// Two publishes wait for their confirms.
    Confirming,
    /// confirm.select is not answered yet.
    Selecting,
    /// queue.declare is not answered yet.
    Declaring,
    /// basic.get is not answered yet.
    Getting,
    /// basic.consume, which names the tag `c`, is not answered yet.
    StartingConsumer,
    /// The consumer `c` waits for its next message, which it acks.
    Consuming,
    /// The consumer `c` is not read. Its budget is 64 KiB.
    Unread,
    /// basic.cancel for the consumer `c` is not answered yet.
    Cancelling,
    /// basic.recover is not answered yet.
    Recovering,
    /// tx.commit is not answered yet.
    Committing,
    /// channel.close is not answered yet.
    ClosingChannel,
    /// connection.close is not answered yet.
    ClosingConnection,
    /// connection.update-secret is not answered yet.
    UpdatingSecret,
    /// A message of 4 MiB is being sent, in confirm mode.
    Sending,
}

/// The expected result.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum End {
    /// Nothing fails. The client gets its answer when the server sends it.
    Nothing,
    /// The two publishes have these outcomes.
    Outcomes([&'static str; 2]),
    /// Only the call fails, because its answer does not come in time. If the channel cannot be used without the answer,
    /// it is closed too.
    Call(Operation),
    /// A violation that concerns one channel. The client closes it with this code, for this reason.
    Channel(ReplyCode, Reason),
    /// A violation that ends the connection, with this code and reason.
    Connection(ReplyCode, Reason),
    /// The client gets its answer. A later violation ends the connection.
    AnsweredThen(ReplyCode, Reason),
    /// The server has closed the channel with the first code. A later violation ends the connection, with the second
    /// code.
    ClosedThen(ReplyCode, ReplyCode, Reason),
    /// The server has closed the channel with this code.
    ChannelByServer(ReplyCode),
    /// Both sides have closed the channel, and the call reports that.
    Crossed,
    /// The server has closed the connection with this code.
    ConnectionByServer(ReplyCode),
    /// The connection is lost.
    Lost(Lost),
    /// The connection is not opened.
    NotOpened(Failure),
    /// The client has closed the connection, with success.
    ClosedByClient,
    /// The client has closed the connection, and the call reports that the server has not answered.
    NotClosed,
    /// It is unknown whether the transaction is committed, and its channel is closed.
    CommitUnknown,
}

/// Why the client closes a channel or connection.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Reason {
    /// This violation of the server. Its position is not compared.
    Violation(Violation),
    /// A consumer is not read.
    Overflow,
}

impl From<Violation> for Reason {
    fn from(violation: Violation) -> Self {
        Reason::Violation(violation)
    }
}

impl From<DecodeErrorKind> for Reason {
    fn from(kind: DecodeErrorKind) -> Self {
        Reason::Violation(DecodeError { kind, offset: 0 }.into())
    }
}

impl From<amqp_client::codec::ContentError> for Reason {
    fn from(error: amqp_client::codec::ContentError) -> Self {
        Reason::Violation(error.into())
    }
}

/// How a connection is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lost {
    EndOfStream,
    Heartbeat,
    CloseTimeout,
    HandshakeTimeout,
}

/// Why a connection is not opened.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Failure {
    Protocol(ProtocolHeader),
    Tls,
    NotAmqp,
    Version(u8, u8),
    Authentication,
    CredentialsRefused,
    CredentialsProbablyRefused,
    VirtualHostRefused,
    /// The server has proposed this frame_max, which is too small.
    Tune(u32),
    /// A violation in this step, with its code.
    Violation(Step, ReplyCode, Reason),
    /// The server closed the connection in this step.
    ByServer(Step, ReplyCode),
    Lost(Step, Lost),
}

/// A case without an effect, to be changed by the following methods.
pub(crate) fn case(name: &'static str, scene: Scene, acts: impl IntoIterator<Item = Act>) -> Case {
    Case {
        name,
        scene,
        acts: acts.into_iter().collect(),
        end: End::Nothing,
        told: Vec::new(),
        told_after: Vec::new(),
        hears: true,
        answers_close: true,
        answered: false,
        within: AT_ONCE,
        memory: MEMORY,
        options: |options| options,
    }
}

impl Case {
    pub(crate) fn end(mut self, end: End) -> Self {
        self.end = end;
        self
    }

    /// The channel is closed.
    pub(crate) fn channel(self, code: ReplyCode, reason: impl Into<Reason>) -> Self {
        self.end(End::Channel(code, reason.into()))
    }

    /// The connection is closed.
    pub(crate) fn connection(self, code: ReplyCode, reason: impl Into<Reason>) -> Self {
        self.end(End::Connection(code, reason.into()))
    }

    /// The connection is not opened.
    pub(crate) fn not_opened(self, failure: Failure) -> Self {
        self.end(End::NotOpened(failure))
    }

    pub(crate) fn told(mut self, channel: u16, method: MethodId, times: usize) -> Self {
        self.told.push(Told {
            channel,
            method,
            times,
        });
        self
    }

    /// What the server receives after the close.
    pub(crate) fn told_after(mut self, channel: u16, method: MethodId, times: usize) -> Self {
        self.told_after.push(Told {
            channel,
            method,
            times,
        });
        self
    }

    /// The server ends before it can receive anything.
    pub(crate) fn unheard(mut self) -> Self {
        self.hears = false;
        self
    }

    pub(crate) fn answered(mut self) -> Self {
        self.answered = true;
        self
    }

    pub(crate) fn never_answers_close(mut self) -> Self {
        self.answers_close = false;
        self
    }

    pub(crate) fn within(mut self, seconds: u64) -> Self {
        self.within = Duration::from_secs(seconds);
        self
    }

    pub(crate) fn memory(mut self, bytes: usize) -> Self {
        self.memory = bytes;
        self
    }

    pub(crate) fn options(mut self, options: fn(ConnectOptions) -> ConnectOptions) -> Self {
        self.options = options;
        self
    }
}
