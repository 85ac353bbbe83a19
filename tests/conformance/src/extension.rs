//! RabbitMQ's extensions that have a capability. A broker may have one without announcing it, so it is tried.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::LazyLock;

use amqp_codec::Table;
use globset::GlobSet;

use crate::failure::Failure;
use crate::names;

/// What is [found](Failure::found) of a check whose extension the broker does not have.
pub(crate) const NOT_ANNOUNCED: &str = "capability not announced";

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
pub(crate) const NACK: Extension = extension("basic.nack", "basic.nack/one-discarded");
pub(crate) const PRIORITIES: Extension =
    extension("consumer_priorities", "basic.consume/higher-priority-first");
pub(crate) const REPLY_TO: Extension =
    extension("direct_reply_to", "basic.consume/direct-reply-to");

/// What each capability promises: the checks that need its extension, and no other feature of
/// RabbitMQ.
#[rustfmt::skip]
const PROMISES: [(&str, &str); 9] = [
    (BLOCKED.capability, "connection.blocked/*"),
    (CANCEL_NOTIFY.capability, "basic.cancel/*from-the-server-*"),
    (CONFIRMS.capability, "
        confirm.select/* confirm/{404,acked,counts,none,numbers,persistent,queue,thousand,unroutable}-*
        basic.publish/{confirmed-when-routed,*-returned-before-ack} basic.return/acked-after-it
        observer/{confirms,returns}"),
    (EXCHANGE_BINDINGS.capability, "exchange.bind/*"),
    (NACK.capability, "basic.nack/* basic.qos/holds-after-a-nack"),
    (PRIORITIES.capability, PRIORITIES.check),
    (REPLY_TO.capability, "*/direct-reply-to*"),
    ("authentication_failure_close", "*/{wrong-password,unknown-user}-refused-with-403"),
    ("per_consumer_qos", "basic.qos/each-consumer-has-its-own"),
];

/// The capability by which a broker promises to pass this check.
pub(crate) fn promised_by(check: &str) -> Option<&'static str> {
    static CHECKS: LazyLock<[(&str, GlobSet); PROMISES.len()]> =
        LazyLock::new(|| PROMISES.map(|(capability, checks)| (capability, names::set(checks))));
    CHECKS
        .iter()
        .find_map(|(capability, checks)| checks.is_match(check).then_some(*capability))
}

/// Whether a broker with these capabilities has promised to pass this check.
pub(crate) fn is_promised(check: &str, capabilities: &Table<'_>) -> bool {
    promised_by(check).is_some_and(|capability| capabilities.get_bool(capability) == Some(true))
}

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_names_are_those_of_checks() {
        let shared = [CONFIRMS, EXCHANGE_BINDINGS, NACK, REPLY_TO];
        for extension in shared.iter().chain(&[BLOCKED, CANCEL_NOTIFY, PRIORITIES]) {
            names::assert_all_match(extension.check);
        }
        for (_, checks) in PROMISES {
            names::assert_all_match(checks);
        }
    }
}
