//! What a broker can do wrong with a message, while all its frames are valid.

use alloc::string::String;

use super::routes::Name;
use crate::conversation::referee::{Harm, Referee};

/// What a message has been through since its last delivery. This tells causes of a loss apart.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, thiserror::Error)]
pub(in crate::conversation) enum Occasion {
    #[default]
    #[error("")]
    None,
    #[error(" that a closed connection had not settled")]
    Close,
    #[error(" that a cut connection had not settled")]
    Cut,
    #[error(" that had to survive a restart")]
    Restart,
}

/// The text before the colon is the same for all mistakes of a kind.
#[derive(Debug, thiserror::Error)]
pub(in crate::conversation) enum Mistake {
    #[error("the broker lost a message{2}: {0:?} is not in the queue {1:?}")]
    Lost(Name, Name, Occasion),
    #[error(
        "the broker lost or held back a message{2}: {0:?} never reached a consumer of {1:?} that has room for it{3}"
    )]
    NotDelivered(Name, Name, Occasion, String),
    #[error("the broker cancelled a consumer whose queue was not deleted: the queue is {0:?}{1}")]
    Cancelled(Name, String),
    #[error("the broker never confirmed a publish: {0:?}, number {1} on channel {2}")]
    NotConfirmed(Name, u64, u16),
    #[error("the broker never returned an unroutable mandatory message: {0:?}")]
    NotReturned(Name),
    #[error("the broker acked an unroutable mandatory message that it had not returned: {0:?}")]
    AckedBeforeReturn(Name),
    #[error(
        "the broker returned a message twice, on another channel, or without `mandatory`: {0:?}"
    )]
    UnexpectedReturn(Name),
    #[error("the broker returned a message that has a queue: {0:?}")]
    ReturnedThoughRouted(Name),
    #[error("the broker delivered a message that was not committed: {0:?} from {1:?}")]
    NotCommitted(Name, Name),
    #[error("the broker put a message into a queue that is not bound for it: {0:?} into {1:?}")]
    Misrouted(Name, Name),
    #[error(
        "the broker delivered a message again after it was acked or discarded: {0:?} from {1:?}"
    )]
    BackAfterSettlement(Name, Name),
    #[error("the broker delivered a message again while it was unsettled: {0:?} from {1:?}")]
    DeliveredTwice(Name, Name),
    #[error("the broker delivered a message again without `redelivered`: {0:?} from {1:?}")]
    NotMarkedRedelivered(Name, Name),
    #[error("the broker changed the {0} of a message: {1:?} {2}")]
    Changed(&'static str, Name, String),
    #[error(
        "the broker dropped the id of a message, or changed one without an id: its body has {0} bytes"
    )]
    WithoutId(usize),
    #[error("the broker changed the order of messages: {0:?} came after {1:?} from {2:?}")]
    Overtaken(Name, Name, Name),
    #[error("the broker was not restarted: a connection has stayed open")]
    NotRestarted,
    #[error("the broker sent a message that was never published: {0:?}")]
    NeverPublished(Name),
    #[error("the broker has more messages in a queue than were published: {0:?}")]
    Endless(Name),
}

impl Mistake {
    pub(in crate::conversation) fn report(&self, referee: &mut Referee) {
        referee.fail_with(self, self.harm(), None);
    }

    fn harm(&self) -> Harm {
        match self {
            Self::Lost(..)
            | Self::NotDelivered(..)
            | Self::NotReturned(_)
            | Self::AckedBeforeReturn(_) => Harm::Lost,
            Self::Changed(..) | Self::WithoutId(_) | Self::NeverPublished(_) => Harm::Changed,
            Self::NotCommitted(..)
            | Self::Misrouted(..)
            | Self::BackAfterSettlement(..)
            | Self::DeliveredTwice(..)
            | Self::Endless(_) => Harm::Surplus,
            Self::Overtaken(..) => Harm::Reordered,
            Self::NotConfirmed(..)
            | Self::Cancelled(..)
            | Self::UnexpectedReturn(_)
            | Self::ReturnedThoughRouted(_)
            | Self::NotMarkedRedelivered(..)
            | Self::NotRestarted => Harm::Protocol,
        }
    }
}
