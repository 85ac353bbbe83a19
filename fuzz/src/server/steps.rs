//! What client and broker do, as the fuzzer makes it up. Numbers are small, so that they meet.

use amqp_codec::{Method, RawFrame};
use arbitrary::{Arbitrary, Result, Unstructured};

/// How a session begins.
#[derive(Debug, Arbitrary)]
pub(super) struct Setup {
    pub(super) start: Start,
    pub(super) channel_max: u8,
    pub(super) heartbeat: u8,
    pub(super) message_max: Option<u16>,
    pub(super) assembly_max: Option<u16>,
    pub(super) consumer_max: Option<u8>,
    pub(super) unconfirmed_max: Option<u8>,
    pub(super) output_max: Option<u16>,
}

/// Two choices from one byte.
#[derive(Debug)]
pub(super) struct Start {
    /// The handshake is done before the first step, and channels are open: 1 is plain, 2 has
    /// confirms, 3 a transaction.
    pub(super) open: bool,
    /// The settings are those of `Config::new`, with this size for its limits in bytes.
    pub(super) budget: Option<usize>,
}

impl<'a> Arbitrary<'a> for Start {
    fn arbitrary(u: &mut Unstructured<'a>) -> Result<Self> {
        let bits: u8 = u.arbitrary()?;
        Ok(Start {
            open: bits & 1 != 0,
            budget: (bits & 2 != 0).then_some(usize::from(bits >> 2).pow(3)),
        })
    }
}

#[derive(Debug, Arbitrary)]
pub(super) enum Step<'a> {
    /// The client sends something on a channel.
    Send(Number, Send<'a>),
    Act(Act),
    /// So many milliseconds go by.
    Pass(u16),
    /// From here on, the client reads or does not.
    Reads(bool),
    Disconnect,
}

/// One of a few: a channel, a tag, a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Number(pub(super) u8);

impl<'a> Arbitrary<'a> for Number {
    fn arbitrary(u: &mut Unstructured<'a>) -> Result<Self> {
        Ok(Number(u.arbitrary::<u8>()? % 5))
    }
}

#[derive(Debug, Arbitrary)]
pub(super) enum Send<'a> {
    Open,
    Close,
    CloseOk,
    SelectConfirms,
    SelectTx,
    Commit,
    Rollback,
    Publish {
        mandatory: bool,
        size: u16,
    },
    Declare {
        no_wait: bool,
    },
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
    Settle {
        tag: u8,
        multiple: bool,
        how: How,
    },
    Recover,
    Prefetch {
        count: u8,
        global: bool,
    },
    CloseConnection,
    Method(Method<'a>),
    Raw(RawFrame<'a>),
    /// No frame, most likely.
    Bytes(&'a [u8]),
}

#[derive(Debug, Clone, Copy, Arbitrary)]
pub(super) enum How {
    Ack,
    Requeue,
    Reject,
}

/// What the broker does of its own accord. `which` counts what there is or was.
#[derive(Debug, Arbitrary)]
pub(super) enum Act {
    /// Requests and consumers are answered later, or at once.
    AnswerLater(bool),
    Answer {
        which: u8,
    },
    Confirm {
        which: u8,
    },
    /// All publishes, or every second or third.
    ConfirmMany {
        every: u8,
    },
    Reject {
        which: u8,
    },
    Return {
        which: u8,
    },
    Deliver {
        which: u8,
        size: u16,
    },
    Cancel {
        which: u8,
    },
    FailChannel {
        which: u8,
        code: u16,
    },
    FailConnection {
        code: u16,
    },
    Block,
    Unblock,
    Accept {
        which: u8,
    },
    TakeCommit {
        which: u8,
    },
    FailPublish {
        which: u8,
    },
    AskForRoom {
        which: u8,
    },
    Reserve {
        which: u8,
        size: u16,
    },
    /// Without a size, the reservation is cancelled.
    UseReservation {
        which: u8,
        size: Option<u16>,
    },
}
