//! One direction of a client's connection: from a socket, through its inbox, to the other socket.

use std::future::pending;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};

use crate::inbox::Inbox;

/// ```text
///   Open -- the sender's stream ends --> Draining -- all is written --> Ended
///     |                                     |
///     +---------- a write fails ------------+--> Broken
/// ```
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Flow {
    Open,
    Draining,
    Ended,
    Broken,
}

pub(crate) enum Step {
    Read,
    Wrote,
    Changed,
}

impl Flow {
    pub(crate) fn is_over(self) -> bool {
        matches!(self, Flow::Ended | Flow::Broken)
    }

    /// Reads or writes once, or passes on the end of the stream. Loses nothing if it is cancelled.
    pub(crate) async fn step(
        &mut self,
        mut sender: ReadHalf<'_>,
        inbox: &mut Inbox,
        mut receiver: WriteHalf<'_>,
    ) -> Step {
        if self.is_over() {
            return pending().await;
        }
        if !inbox.outgoing().is_empty() {
            if let Ok(len) = receiver.write(inbox.outgoing()).await {
                inbox.sent(len);
                return Step::Wrote;
            }
            *self = Flow::Broken;
        } else if *self == Flow::Draining {
            // A receiver that has gone needs no end of the stream.
            let _ = receiver.shutdown().await;
            *self = Flow::Ended;
        } else if let Ok(1..) = sender.read_buf(inbox.buffer()).await {
            inbox.received();
            return Step::Read;
        } else {
            *self = Flow::Draining;
        }
        Step::Changed
    }
}
