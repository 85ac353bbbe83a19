//! The open transaction of a channel.

use amqp_codec::MethodId;

use crate::message::Message;
use crate::outcome::Returned;

/// The maximum number of requeues that the client remembers in a transaction. A rollback undoes requeues, so the client
/// sends them again. Requeues beyond this limit are not sent again: after a rollback, their deliveries stay unacked
/// until the channel closes.
const MAX_REQUEUED: usize = 1 << 16;

/// The state of a channel's open transaction, including any unanswered commit or rollback.
#[derive(Debug, Default)]
pub(super) struct Transaction {
    /// The messages that the broker has returned in this transaction.
    returned: Vec<Returned>,
    /// The number of published mandatory messages that the broker can still return.
    returnable: usize,
    /// The total body size of the messages counted in `returnable`.
    returnable_bytes: usize,
    /// Deliveries that were settled in the transaction. A rollback makes them unsettled again.
    settled: Vec<u64>,
    /// Deliveries that the client requeued in the transaction because the program dropped them. A rollback undoes the
    /// requeues.
    requeued: Vec<u64>,
    /// The methods without a reply that were sent in the transaction, each once.
    methods: Vec<MethodId>,
    /// The commit or rollback that has been asked for and not yet answered, if any.
    ending: Option<Ending>,
}

#[derive(Debug, Default)]
struct Ending {
    /// Deliveries that were settled in the transaction that is ending.
    settled: Vec<u64>,
    /// Deliveries that the client requeued in the transaction that is ending.
    requeued: Vec<u64>,
    /// The methods without a reply of the transaction that is ending.
    methods: Vec<MethodId>,
    /// Frames that are held back until commit-ok or rollback-ok arrives. RabbitMQ ends the connection if it receives a
    /// frame on the channel before it has replied.
    held: Vec<u8>,
    /// The highest delivery tag among the acks and nacks in `held` that have `multiple` set.
    held_through: Option<u64>,
    /// How many bytes of `held` are the client's replies to server methods.
    held_reply_bytes: usize,
    /// Whether commit-ok has arrived, and the channel waits for returns that may follow it.
    is_in_round_trip: bool,
}

/// A transaction that was committed or rolled back.
#[derive(Debug, Default)]
pub(super) struct Ended {
    pub(super) returned: Vec<Returned>,
    pub(super) settled: Vec<u64>,
    pub(super) requeued: Vec<u64>,
    /// The frames that were held back during the commit or rollback, and must be sent now.
    pub(super) held: Vec<u8>,
    /// The delivery tag up to which the frames in `held` settle every delivery.
    pub(super) held_through: Option<u64>,
}

impl Transaction {
    /// Records a method that has no reply.
    #[inline(never)]
    pub(super) fn sent(&mut self, method: MethodId) {
        if !self.methods.contains(&method) {
            self.methods.push(method);
        }
    }

    /// Whether a close that names `method` refuses a part of the transaction that is ending.
    pub(super) fn is_refused_at(&self, method: MethodId) -> bool {
        // LavinMQ reports a consumer timeout in the name of basic.consume, and goes on to commit.
        method != MethodId::BASIC_CONSUME
            && self
                .ending
                .as_ref()
                .is_some_and(|ending| ending.methods.contains(&method))
    }

    pub(super) fn published(&mut self, message: &Message) {
        self.sent(MethodId::BASIC_PUBLISH);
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
        // The channel may join the acks later, and does not report them then.
        self.sent(MethodId::BASIC_ACK);
        self.settled.push(delivery);
        if multiple && let Some(ending) = &mut self.ending {
            ending.held_through = ending.held_through.max(Some(delivery));
        }
    }

    /// Records that the client has requeued a delivery because the program dropped it. Returns `false` if there is no
    /// room for the record.
    pub(super) fn requeued(&mut self, delivery: u64) -> bool {
        let has_room: bool = self.requeued.len() < MAX_REQUEUED;
        if has_room {
            self.requeued.push(delivery);
        }
        has_room
    }

    /// Returns the buffer that holds back outgoing frames, or `None` if no commit or rollback is pending.
    pub(super) fn held(&mut self) -> Option<&mut Vec<u8>> {
        self.ending.as_mut().map(|ending| &mut ending.held)
    }

    /// Records that a reply of `len` bytes to the server is held back. Returns the total size of the held replies.
    pub(super) fn count_held_reply(&mut self, len: usize) -> usize {
        self.ending.as_mut().map_or(0, |ending| {
            ending.held_reply_bytes = ending.held_reply_bytes.saturating_add(len);
            ending.held_reply_bytes
        })
    }

    /// Handles commit-ok from a broker that may return messages after it. Returns whether a round trip has to follow.
    pub(super) fn start_round_trip(&mut self) -> bool {
        let is_needed: bool = self.returnable > 0;
        (self.ending.as_mut())
            .is_some_and(|it| is_needed && !std::mem::replace(&mut it.is_in_round_trip, true))
    }

    pub(super) fn is_in_round_trip(&self) -> bool {
        self.ending.as_ref().is_some_and(|it| it.is_in_round_trip)
    }

    pub(super) fn is_ending(&self) -> bool {
        self.ending.is_some()
    }

    /// Records that the program has asked for a commit or rollback. Deliveries that are settled from now on belong to the next
    /// transaction.
    pub(super) fn start_ending(&mut self) {
        self.ending = Some(Ending {
            settled: std::mem::take(&mut self.settled),
            requeued: std::mem::take(&mut self.requeued),
            methods: std::mem::take(&mut self.methods),
            held: Vec::new(),
            held_through: None,
            held_reply_bytes: 0,
            is_in_round_trip: false,
        });
    }

    /// Ends the transaction, and returns what was recorded during it.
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
