//! The life of a channel number.
//!
//! ```text
//!          open            open-ok          graceful close
//!   Free -------> Opening ---------> Open -----------------> Draining
//!                    |                 |                      ^    |
//!     graceful close v       open-ok   |                      |    | all is settled
//!             OpeningToClose ----------|----------------------+    |
//!                                      | close                     v         close-ok
//!                                      +-----------------------> Closing -------------> Free
//!                close during a commit |                           ^  |
//!                                      v          commit-ok        |  | the server's close
//!                               AwaitingCommit --------------------+  |
//!                                 close-ok                            |
//!   Free <-------------------------------------------- Crossed <------+
//!          the close again              close-ok                      |
//!   Free <----------------- Reserved <---------- CrossedInDoubt <-----+
//! ```
//!
//! `OpeningInUse` is an `Opening` that already takes calls.
//! Before `Closing`, a close from the server is answered, and the number is `Free`.
//!
//! | state | a frame that is not in the diagram |
//! |---|---|
//! | `Free`, `Opening`, `OpeningToClose` | is discarded if the number has been used before |
//! | `Open`, `Draining` | is handled, unless its tags show that it belongs to the [`Past`] |
//! | all others | is discarded: for the program, the channel has ended |

use amqp_codec::link::InputFrame;
use amqp_codec::{Direction, MethodId};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::proto) enum Life {
    /// channel.open was sent.
    Opening,
    /// The program does not wait for open-ok.
    OpeningInUse,
    /// The program has closed the channel before open-ok.
    OpeningToClose,
    Open,
    /// A graceful close waits for confirms and replies, and for acks to take effect.
    Draining,
    /// channel.close waits for the reply to a commit, because a commit that fails behind it would
    /// lead to `CrossedInDoubt`.
    AwaitingCommit,
    /// channel.close was sent.
    Closing,
    /// Both sides have sent channel.close. The client's close-ok waits for that of the server.
    Crossed,
    /// Both sides have sent channel.close, and the server may have forgotten the channel.
    CrossedInDoubt,
    /// If the server has forgotten the channel, a close-ok would cost the connection. If it has
    /// not, a channel.open would. Only a repeated close tells which it is.
    Reserved,
    Free,
}

/// What the earlier channels with a number may still send.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::proto) enum Past {
    Unused,
    Used,
    /// The broker has closed one of them, and may go on delivering on it after the next open-ok.
    MayDeliver,
}

/// What moves a number from one state to the next.
#[derive(Debug, Clone, Copy)]
pub(super) enum Trigger {
    UseEarly,
    OpenOk,
    GracefulClose,
    Close,
    CloseDuringCommit,
    CommitOk,
    ServerClose(Answer),
    CloseOk,
    /// The state has waited as long as it may.
    Timeout,
}

/// When to answer the server's channel.close, if it has crossed the client's.
#[derive(Debug, Clone, Copy)]
pub(super) enum Answer {
    AtOnce,
    AfterCloseOk,
    IfRepeated,
}

/// The method that goes with a change of state.
#[derive(Debug, Clone, Copy)]
pub(super) enum Sends {
    Nothing,
    Close,
    CloseOk,
}

impl Life {
    pub(super) fn next(self, trigger: Trigger) -> (Life, Sends) {
        use Life::*;
        use Trigger::*;
        match (self, trigger) {
            (Opening, UseEarly) => (OpeningInUse, Sends::Nothing),
            (Opening | OpeningInUse, OpenOk) => (Open, Sends::Nothing),
            (Opening | OpeningInUse, GracefulClose) => (OpeningToClose, Sends::Nothing),
            (OpeningToClose, OpenOk) | (Open, GracefulClose) => (Draining, Sends::Nothing),
            (Open | Draining, CloseDuringCommit) => (AwaitingCommit, Sends::Nothing),
            (Opening | OpeningInUse | OpeningToClose | Open | Draining, Close)
            | (Draining, Timeout)
            | (AwaitingCommit, CommitOk | Timeout) => (Closing, Sends::Close),

            (Closing, CloseOk) => (Free, Sends::Nothing),
            (Closing, ServerClose(Answer::AfterCloseOk)) => (Crossed, Sends::Nothing),
            (Closing, ServerClose(Answer::IfRepeated)) => (CrossedInDoubt, Sends::Nothing),
            (CrossedInDoubt, CloseOk) => (Reserved, Sends::Nothing),
            (Opening | OpeningInUse | OpeningToClose | Open | Draining, ServerClose(_))
            | (AwaitingCommit | Reserved, ServerClose(_))
            | (Closing, ServerClose(Answer::AtOnce))
            | (Crossed, CloseOk | Timeout) => (Free, Sends::CloseOk),

            // RabbitMQ may repeat its close, but takes a second close-ok for an error.
            (Crossed | CrossedInDoubt | Free, ServerClose(_))
            | (_, UseEarly | OpenOk | GracefulClose | Close | CloseDuringCommit)
            | (_, CommitOk | CloseOk | Timeout) => (self, Sends::Nothing),
        }
    }

    /// Whether frames belong to the channel, and are handled.
    #[inline]
    pub(super) fn is_running(self) -> bool {
        matches!(self, Life::Open | Life::Draining)
    }

    pub(super) fn is_opening(self) -> bool {
        matches!(
            self,
            Life::Opening | Life::OpeningInUse | Life::OpeningToClose
        )
    }

    /// Whether a close has begun that can free the number.
    pub(super) fn is_closing(self) -> bool {
        use Life::*;
        match self {
            OpeningToClose | Draining | AwaitingCommit | Closing | Crossed | CrossedInDoubt => true,
            Opening | OpeningInUse | Open | Reserved | Free => false,
        }
    }

    /// Whether the channel has ended for the program.
    pub(super) fn has_ended(self) -> bool {
        !self.is_running() && !self.is_opening()
    }
}

/// Whether a server can have sent this frame for a channel that has ended since.
pub(in crate::proto) fn may_be_late(frame: InputFrame<'_>) -> bool {
    let InputFrame::Method { method, .. } = frame else {
        return true;
    };
    let id: MethodId = method.id();
    id != MethodId::CHANNEL_OPEN_OK
        && id.class != MethodId::CONNECTION_CLOSE.class
        && id.direction() != Some(Direction::ToServer)
}
