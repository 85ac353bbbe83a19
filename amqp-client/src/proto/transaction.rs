//! The open transaction of a channel.

use crate::message::Message;
use crate::outcome::Returned;

/// The maximum number of requeues that the client remembers in a transaction. A rollback undoes requeues, so the client
/// sends them again. Requeues beyond this limit are not sent again: after a rollback, their deliveries stay unacked
/// until the channel closes.
const MAX_REQUEUED: usize = 1 << 16;

/// The open transaction of a channel, and a commit or rollback that is not answered.
#[derive(Debug, Default)]
pub(super) struct Transaction {
    /// The messages that the broker has returned in this transaction.
    returned: Vec<Returned>,
    /// The number of published mandatory messages that the broker can still return, and the bytes of their bodies.
    returnable: usize,
    returnable_bytes: usize,
    /// Deliveries that were settled in the transaction. A rollback makes them unsettled again.
    settled: Vec<u64>,
    /// Deliveries that the program has dropped and the client has requeued in the transaction. A rollback undoes that.
    requeued: Vec<u64>,
    /// A commit or rollback was sent and is not answered.
    ending: Option<Ending>,
}

#[derive(Debug, Default)]
struct Ending {
    /// Deliveries that were settled in the transaction that is ending.
    settled: Vec<u64>,
    /// Deliveries that the client requeued in it.
    requeued: Vec<u64>,
    /// Frames to send after the reply. RabbitMQ ends the connection if it receives any before it has replied.
    held: Vec<u8>,
    /// The highest delivery that an ack or nack in `held` settles with `multiple`.
    held_through: Option<u64>,
    /// How many bytes of `held` are the client's replies to server methods.
    answers: usize,
}

/// A transaction that was committed or rolled back.
#[derive(Debug, Default)]
pub(super) struct Ended {
    pub(super) returned: Vec<Returned>,
    pub(super) settled: Vec<u64>,
    pub(super) requeued: Vec<u64>,
    /// The frames to send now.
    pub(super) held: Vec<u8>,
    /// The frames in `held` settle every delivery up to this one.
    pub(super) held_through: Option<u64>,
}

impl Transaction {
    pub(super) fn published(&mut self, message: &Message) {
        if message.is_mandatory() {
            self.returnable = self.returnable.saturating_add(1);
            self.returnable_bytes = self.returnable_bytes.saturating_add(message.body().len());
        }
    }

    /// Stores a returned message until the transaction ends. If the broker has returned more messages or bytes than the
    /// transaction published as mandatory, the message is not stored, and the caller gets it back.
    pub(super) fn returned(&mut self, returned: Returned) -> Option<Returned> {
        let len = returned.publication.message.body().len();
        let (Some(returnable), Some(bytes)) = (
            self.returnable.checked_sub(1),
            self.returnable_bytes.checked_sub(len),
        ) else {
            return Some(returned);
        };
        (self.returnable, self.returnable_bytes) = (returnable, bytes);
        self.returned.push(returned);
        None
    }

    #[cold]
    pub(super) fn settled(&mut self, delivery: u64, multiple: bool) {
        self.settled.push(delivery);
        if multiple && let Some(ending) = &mut self.ending {
            ending.held_through = ending.held_through.max(Some(delivery));
        }
    }

    /// The client has requeued a delivery that the program has dropped.
    pub(super) fn requeued(&mut self, delivery: u64) {
        if self.requeued.len() < MAX_REQUEUED {
            self.requeued.push(delivery);
        }
    }

    /// The buffer for outgoing frames while a commit or rollback is unanswered.
    pub(super) fn held(&mut self) -> Option<&mut Vec<u8>> {
        self.ending.as_mut().map(|ending| &mut ending.held)
    }

    /// Counts `len` bytes of replies to the server. Returns how many such bytes are held back.
    pub(super) fn count_held_reply(&mut self, len: usize) -> usize {
        self.ending.as_mut().map_or(0, |ending| {
            ending.answers = ending.answers.saturating_add(len);
            ending.answers
        })
    }

    pub(super) fn is_ending(&self) -> bool {
        self.ending.is_some()
    }

    /// A commit or rollback was sent. Deliveries that are settled from now on belong to the next transaction.
    pub(super) fn commit_or_rollback_sent(&mut self) {
        self.ending = Some(Ending {
            settled: std::mem::take(&mut self.settled),
            requeued: std::mem::take(&mut self.requeued),
            held: Vec::new(),
            held_through: None,
            answers: 0,
        });
    }

    /// A commit or rollback was answered.
    pub(super) fn end(&mut self) -> Ended {
        let Ending {
            settled,
            requeued,
            held,
            held_through,
            ..
        } = self.ending.take().unwrap_or_default();
        (self.returnable, self.returnable_bytes) = (0, 0);
        Ended {
            returned: std::mem::take(&mut self.returned),
            settled,
            requeued,
            held,
            held_through,
        }
    }
}
