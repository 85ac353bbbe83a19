//! What client and server do, from three bytes each. Numbers are small, so that they meet.

use amqp_codec::observer::{DeliveryState, Side};

use super::wire::Letter;
use crate::bit;
use crate::model::Mode;

#[derive(Debug, Clone, Copy)]
pub(super) enum Step {
    Publish {
        letter: Letter,
        mandatory: bool,
        immediate: bool,
    },
    Confirm {
        which: u8,
        multiple: bool,
        is_ack: bool,
    },
    /// Returns an open publish, after [`Letter::changed`].
    Return {
        which: u8,
        change: u8,
    },
    /// The flags are those of `Channel::deliver`.
    Deliver {
        which: u8,
        flags: u8,
    },
    Settle {
        which: u8,
        multiple: bool,
        outcome: DeliveryState,
    },
    Ask {
        request: Request,
        reply: Reply,
    },
    /// The server answers the oldest request, or one that was not sent.
    Answer(u8),
    CancelByServer(u8),
    /// Consumers begin and end, until so many have ended.
    Churn(u8),
    Close(Side),
    CloseOk,
    /// The client opens the channel again, although it has not seen it end.
    Reopen,
    CloseConnection(Side),
    Gap,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Request {
    Select(Mode),
    Commit,
    Rollback,
    Qos(u16),
    /// Without a tag, the server chooses one.
    Consume {
        tag: Option<u8>,
        queue: u8,
        no_ack: bool,
    },
    Cancel(u8),
    Get {
        no_ack: bool,
        is_empty: bool,
    },
    Recover,
    Declare,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reply {
    AtOnce,
    Later,
    /// With `no_wait`, if the method has it. Otherwise like `Later`.
    Unwanted,
}

pub(super) fn side(is_server: bool) -> Side {
    if is_server {
        Side::Server
    } else {
        Side::Client
    }
}

#[derive(Clone, Copy)]
pub(super) enum Kind {
    Publish,
    Confirm,
    Return,
    Deliver,
    Settle,
    Confirms,
    Transactions,
    Commit,
    Rollback,
    Qos,
    Consume,
    Cancel,
    Get,
    Recover,
    Declare,
    Answer,
    End,
}

/// The kinds of steps that a channel begins with, and those that the bytes then choose from. Among
/// all kinds at once, the steps that depend on each other would seldom meet.
pub(super) const THEMES: [(&[Kind], &[Kind]); 5] = {
    use Kind::*;
    [
        (
            &[Confirms],
            &[
                Publish, Publish, Publish, Publish, Confirm, Confirm, Return, Return, End,
            ],
        ),
        (
            &[Qos, Consume],
            &[
                Deliver, Deliver, Deliver, Deliver, Settle, Settle, Qos, Consume, Cancel, Get,
                Recover, Answer,
            ],
        ),
        (
            &[Transactions, Qos, Consume],
            &[
                Publish, Return, Deliver, Deliver, Deliver, Settle, Settle, Commit, Rollback,
                Recover, Answer, End,
            ],
        ),
        (
            &[Consume],
            &[Publish, Deliver, Settle, Declare, Declare, Answer, End],
        ),
        (
            &[],
            &[
                Publish,
                Confirm,
                Return,
                Deliver,
                Settle,
                Confirms,
                Transactions,
                Commit,
                Rollback,
                Qos,
                Consume,
                Cancel,
                Get,
                Recover,
                Declare,
                Answer,
                End,
            ],
        ),
    ]
};

impl Step {
    pub(super) fn new(kind: Kind, which: u8, flags: u8) -> Self {
        let multiple: bool = bit(flags, 0);
        let reply: Reply =
            [Reply::AtOnce, Reply::Later, Reply::Later, Reply::Unwanted][usize::from(flags % 4)];
        let ask = |request: Request| Step::Ask { request, reply };
        match kind {
            Kind::Publish => Step::Publish {
                letter: Letter(which),
                mandatory: bit(flags, 0),
                immediate: flags & 6 == 6,
            },
            Kind::Confirm => Step::Confirm {
                which,
                multiple,
                is_ack: bit(flags, 1),
            },
            Kind::Return => Step::Return {
                which,
                change: flags % 16,
            },
            Kind::Deliver => Step::Deliver { which, flags },
            Kind::Settle => Step::Settle {
                which,
                multiple,
                outcome: match flags >> 1 & 3 {
                    0 => DeliveryState::Requeued,
                    1 => DeliveryState::Discarded,
                    _ => DeliveryState::Acked,
                },
            },
            Kind::Confirms => ask(Request::Select(Mode::Confirms)),
            Kind::Transactions => ask(Request::Select(Mode::Transactions)),
            Kind::Commit => ask(Request::Commit),
            Kind::Rollback => ask(Request::Rollback),
            Kind::Qos => ask(Request::Qos((which % 4).into())),
            Kind::Consume => ask(Request::Consume {
                tag: Some(which % 8).filter(|tag| *tag < 6),
                queue: which >> 3 & 3,
                no_ack: which >= 192,
            }),
            Kind::Cancel if which >= 248 => Step::Churn(62 + flags % 4),
            Kind::Cancel if bit(flags, 2) => Step::CancelByServer(which),
            Kind::Cancel => ask(Request::Cancel(which)),
            Kind::Get => ask(Request::Get {
                no_ack: which % 4 == 3,
                is_empty: which >= 192,
            }),
            Kind::Recover if which < 96 => ask(Request::Recover),
            Kind::Recover | Kind::Declare => ask(Request::Declare),
            Kind::Answer => Step::Answer(which),
            Kind::End => match which {
                0..64 => Step::Close(side(bit(flags, 0))),
                64..224 => Step::CloseOk,
                224..240 => Step::Reopen,
                240..246 => Step::CloseConnection(side(bit(flags, 0))),
                246.. => Step::Gap,
            },
        }
    }
}
