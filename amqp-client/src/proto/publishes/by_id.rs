//! Decides which mandatory messages can go without `x-return-number`, because their ids tell them
//! from all others in flight. RabbitMQ spends a sixth more time on a message with that header.
//!
//! A `Publisher` that sends small messages as fast as RabbitMQ takes them needs this: its rate is
//! a tenth higher.

use std::hash::{DefaultHasher, Hasher};

use amqp_codec::ShortStr;
use amqp_codec::content::Property;
use rustc_hash::FxHashSet;

use crate::config::ConfirmOptions;
use crate::message::{ID_PREFIX_LEN, IdOrigin, Message};
use crate::proto::brokers::Behaviour;

/// To find an id, the client reads all publishes in flight. A channel that allows more than this
/// uses numbers only.
const MAX_SEARCHED: usize = 4096;

#[derive(Debug)]
pub(super) struct ById {
    /// Ends with the first return: more may follow, and a number is quicker to find. The broker may
    /// also change ids.
    pub(super) is_on: bool,
    /// The first id that the client has made for this channel.
    first_new: Option<ShortStr<'static>>,
    /// `None` if a return might come after its id is used again, or with another id.
    given: Option<GivenIds>,
}

/// The hashes of the given ids that went without a number: all that are in flight, and some older
/// ones. A whole set is cleared at once, which is much cheaper than a removal at each confirm.
#[derive(Debug, Default)]
struct GivenIds {
    newer: FxHashSet<u32>,
    older: FxHashSet<u32>,
    /// The first publish that does not belong to `older`.
    older_end: u64,
}

impl ById {
    pub(super) fn new(options: &ConfirmOptions, broker: Behaviour) -> Self {
        ById {
            is_on: options.adds_return_number
                && options.return_wait.is_none()
                && options.max_in_flight <= MAX_SEARCHED,
            first_new: None,
            given: (broker.returns_before_ack && broker.returns_properties).then(GivenIds::default),
        }
    }

    /// Returns whether the id is enough for the publish `seq`, which must then be sent.
    #[inline]
    pub(super) fn claim(
        &mut self,
        message: &Message,
        origin: IdOrigin,
        seq: u64,
        first_in_flight: impl FnOnce() -> u64,
    ) -> bool {
        match origin {
            IdOrigin::New if self.is_on => {
                if self.first_new.is_none() {
                    self.first_new = id_of(message).map(ShortStr::into_owned);
                }
                true
            }
            IdOrigin::Given if self.is_on => self.claim_given(message, seq, first_in_flight()),
            IdOrigin::New | IdOrigin::Given | IdOrigin::Ignored => false,
        }
    }

    #[inline(never)]
    fn claim_given(&mut self, message: &Message, seq: u64, first_in_flight: u64) -> bool {
        // The client's own ids are not recorded, so one that comes again may be in flight.
        match id_of(message) {
            Some(id) if !id.is_empty() && !self.is_own(&id) => self
                .given
                .as_mut()
                .is_some_and(|given| given.claim(hash(&id), seq, first_in_flight)),
            Some(_) | None => false,
        }
    }

    /// Whether a message with this given id has gone without a number.
    pub(super) fn is_claimed(&self, id: &ShortStr<'_>) -> bool {
        let hash: u32 = hash(id);
        self.given
            .as_ref()
            .is_some_and(|given| given.newer.contains(&hash) || given.older.contains(&hash))
    }

    /// Whether the client has made this id. If so, the broker has left it as it was.
    pub(super) fn is_own(&self, id: &ShortStr<'_>) -> bool {
        self.first_new.as_ref().is_some_and(|first| {
            first.len() == id.len()
                && first.as_bytes().get(..ID_PREFIX_LEN) == id.as_bytes().get(..ID_PREFIX_LEN)
        })
    }
}

impl GivenIds {
    fn claim(&mut self, hash: u32, seq: u64, first_in_flight: u64) -> bool {
        if self.older_end <= first_in_flight {
            self.older.clear();
            std::mem::swap(&mut self.older, &mut self.newer);
            self.older_end = seq;
        }
        // One publish that is never confirmed must not make the set grow for ever.
        self.newer.len() < MAX_SEARCHED && !self.older.contains(&hash) && self.newer.insert(hash)
    }
}

/// Of two ids with one hash, the second gets a number.
#[expect(
    clippy::cast_possible_truncation,
    reason = "any bits of a hash will do"
)]
fn hash(id: &ShortStr<'_>) -> u32 {
    let mut hasher = DefaultHasher::new();
    hasher.write(id.as_bytes());
    hasher.finish() as u32
}

pub(super) fn id_of(message: &Message) -> Option<ShortStr<'_>> {
    message.encoded_properties().short_str(Property::MessageId)
}
