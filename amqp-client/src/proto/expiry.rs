//! Tells an expired token from a missing right, if the reply text does not.
//!
//! Before 4.3, RabbitMQ names an expired token only at the end of a refusal, and a long name pushes that out of the text.
//! Such a refusal is doubtful until the broker has answered a basic.get for [`SHORT_QUEUE`].

use amqp_codec::{MethodId, ReplyCode};

use crate::error::Closed;
use crate::error::reply_text::{SHORT_QUEUE, begins_with_name};

/// What a connection knows about its secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Expiry {
    /// The application has no other secret, so it makes no difference.
    Irrelevant,
    Unknown,
    /// A refusal was doubtful.
    Suspected,
    /// The secret has worked since then. That holds for one refusal, because it can expire at any time.
    RuledOut,
}

impl Expiry {
    /// Notes a close by the server. Returns whether it may hide an expiry.
    pub(super) fn may_be_hidden_in(&mut self, closed: &Closed) -> bool {
        if *self == Expiry::Irrelevant {
            return false;
        }
        let reason: String = closed.reason();
        let is_answer = closed.method == Some(MethodId::BASIC_GET)
            && (reason.split_once('\'')).is_some_and(|it| begins_with_name(it.1, SHORT_QUEUE));
        let is_cut = closed.code == ReplyCode::ACCESS_REFUSED && reason.ends_with("...");
        if is_answer {
            if *self == Expiry::Suspected && !reason.contains(", backend ") {
                *self = Expiry::RuledOut;
            }
        } else if is_cut {
            *self = match self {
                Expiry::RuledOut => Expiry::Unknown,
                Expiry::Irrelevant | Expiry::Unknown | Expiry::Suspected => Expiry::Suspected,
            };
            return *self == Expiry::Suspected;
        }
        false
    }
}
