//! RabbitMQ's extensions that have a capability. A broker may have one without announcing it, so it is tried.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use crate::wire::failure::Failure;

/// What is [found](Failure::found) of a check whose extension the broker does not have.
pub(crate) const NOT_ANNOUNCED: &str = "capability not announced";
/// What is [found](Failure::found) of a check whose queue type the operator has switched off.
pub(crate) const SWITCHED_OFF: &str = "a queue type that is switched off";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Extension {
    pub(crate) capability: &'static str,
    /// The check of its plainest use. A broker that passes it has the extension.
    pub(crate) check: &'static str,
}

const fn extension(capability: &'static str, check: &'static str) -> Extension {
    Extension { capability, check }
}

pub(crate) const BLOCKED: Extension =
    extension("connection.blocked", "connection.blocked/told-at-a-publish");
pub(crate) const CANCEL_NOTIFY: Extension = extension(
    "consumer_cancel_notify",
    "basic.cancel/from-the-server-when-the-queue-goes",
);
pub(crate) const CONFIRMS: Extension = extension("publisher_confirms", "confirm.select/answered");
pub(crate) const EXCHANGE_BINDINGS: Extension =
    extension("exchange_exchange_bindings", "exchange.bind/routes-on");
pub(crate) const FAILURE_CLOSE: Extension = extension(
    "authentication_failure_close",
    "authentication/wrong-password-refused-with-403",
);
pub(crate) const NACK: Extension = extension("basic.nack", "basic.nack/one-discarded");
pub(crate) const PER_CONSUMER_QOS: Extension =
    extension("per_consumer_qos", "basic.qos/each-consumer-has-its-own");
pub(crate) const PRIORITIES: Extension =
    extension("consumer_priorities", "basic.consume/higher-priority-first");
pub(crate) const REPLY_TO: Extension =
    extension("direct_reply_to", "basic.consume/direct-reply-to");

/// The failure of a check that needs this capability.
pub(crate) fn not_announced(capability: &str) -> Failure {
    Failure::unimplemented(format_args!("the capability {capability}"), NOT_ANNOUNCED)
}

/// What a run has learned about the extensions that the broker does not announce: whether it has each.
pub(crate) type Unannounced = RefCell<BTreeMap<Extension, bool>>;

/// The extensions that one check has used without an announcement.
#[derive(Debug, Default)]
pub(crate) struct Trials {
    known: Rc<Unannounced>,
    tried: RefCell<BTreeSet<Extension>>,
}

impl Trials {
    pub(crate) fn new(known: Rc<Unannounced>) -> Self {
        Self {
            known,
            tried: RefCell::default(),
        }
    }

    /// Fails if the broker is known to lack the extension.
    pub(crate) fn begin(&self, extension: Extension) -> Result<(), Failure> {
        if self.known.borrow().get(&extension) == Some(&false) {
            return Err(not_announced(extension.capability));
        }
        self.tried.borrow_mut().insert(extension);
        Ok(())
    }

    pub(crate) fn tried(&self) -> BTreeSet<Extension> {
        self.tried.borrow().clone()
    }
}
