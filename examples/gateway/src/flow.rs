//! One direction of a client's connection: from a socket, through its inbox, to the other socket.

use std::future::pending;

use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::tcp::{ReadHalf, WriteHalf};

use crate::inbox::Inbox;

/// ```text
///   Open -- the sender's stream ends --> Draining -- all is written --> Ended
///     |                                     |
///     +---------- a write fails ------------+--> Broken
/// ```
///
/// `Reset` is like `Open`, but the sender's socket has failed during a write. Its last bytes can
/// still be read.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Flow {
    Open,
    Reset,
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
            *self = tokio::select! {
                biased;
                written = receiver.write(inbox.outgoing()) => match written {
                    Ok(len) => {
                        inbox.sent(len);
                        return Step::Wrote;
                    }
                    Err(_) => Flow::Broken,
                },
                // A receiver that reads nothing would hide that the sender has gone.
                _ = sender.ready(Interest::ERROR), if *self == Flow::Open => Flow::Reset,
            };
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
