//! Tells an expired token from a missing permission, if the broker's error does not.
//!
//! Before 4.3, RabbitMQ names an expired token only at the end of a refusal, and a long name pushes
//! that out of the text. The cause of such a refusal is unknown until the broker has answered a
//! *probe*: a basic.get for [`SHORT_QUEUE`].

use std::sync::Arc;

use amqp_codec::{MethodId, ShortStr, short};

use crate::error::reason::{Denial, Reason, Subject};
use crate::error::{Closed, Refiner};
use crate::mutex::Mutex;

/// No queue can have this name, and it leaves room for the end of a refusal.
pub(super) const SHORT_QUEUE: ShortStr<'static> = short!("amq.none");

const UNEXPLAINED: Reason = Reason::Denied {
    cause: Denial::Unknown,
    is_cut: true,
};

/// What the client knows about the secret of one connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Expiry {
    Unknown,
    /// A refusal has lost its cause.
    Suspected,
    /// The secret has worked since then. That holds for one refusal, because it can expire at any
    /// time.
    RuledOut,
}

/// Returns the refiner for one connection of a client that can get another secret.
pub(super) fn refiner() -> Refiner {
    let expiry: Mutex<Expiry> = Mutex::new(Expiry::Unknown);
    Refiner(Arc::new(move |closed| expiry.lock().refine(closed)))
}

impl Expiry {
    fn refine(&mut self, closed: &Closed) -> Option<Reason> {
        let is_cut: bool = match closed.reason {
            Reason::Denied { cause, .. } if cause != Denial::NoPermission => return None,
            Reason::Denied { is_cut, .. } => is_cut,
            _ => false,
        };
        match (*self, answers_probe(closed)) {
            (Expiry::Suspected, true) => *self = Expiry::RuledOut,
            (Expiry::RuledOut, false) if is_cut => *self = Expiry::Unknown,
            (Expiry::Unknown | Expiry::Suspected, false) if is_cut => {
                *self = Expiry::Suspected;
                return Some(UNEXPLAINED);
            }
            _ => {}
        }
        None
    }
}

fn answers_probe(closed: &Closed) -> bool {
    closed.method == Some(MethodId::BASIC_GET)
        && matches!(&closed.subject, Subject::Queue(name) if name.may_be_queue(&SHORT_QUEUE))
}

impl Closed {
    /// Whether this is a refusal whose lost end may say that the secret has expired.
    pub(super) fn may_hide_expiry(&self) -> bool {
        self.reason == UNEXPLAINED
    }
}
