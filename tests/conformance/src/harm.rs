//! What is at stake when the rule of a check is broken. It goes by the name, which stored results have too.

use std::fmt;
use std::sync::LazyLock;

use globset::GlobSet;

use crate::names;

/// The worst comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Harm {
    /// Messages are lost or duplicated, or their sender is told something false about them.
    Messages,
    /// A peer that keeps to the protocol meets the fault.
    Valid,
    /// Only invalid input shows the fault.
    Invalid,
}

// The first list that matches decides, and a check that none matches is `Valid`. The checks of clients come last in each.
const MESSAGES: &str = "
    basic.ack/{one,multiple*,zero-with-multiple-is-all,unacked-*} basic.cancel/unacked-*
    basic.consume/{no-ack-settles-at-once,consumers-take-turns} basic.get/{content-comes-back,unacked-*}
    basic.nack/{one-*,multiple-*,zero-*} basic.recover/requeues-* basic.reject/{discards,requeues}
    basic.publish/{confirmed-when-routed,mandatory-*} basic.return/{acked-after-it,channel-goes-on,not-when-*}
    channel.close/{publishes-before-it-count,unacked-come-back} connection.close/what-went-before-counts
    confirm/{acked-when-*,counts-*,nack-*,none-from-*,numbers-*,thousand-in-flight}
    content/{incomplete-at-the-end-is-none,of-two-channels-interleaved} limits/body-*
    exchange.bind/{cycle-ends,twice-is-once} exchange.declare/alternate-exchange-takes-*
    queue/messages-in-order queue.bind/twice-is-once queue.declare/outlives-its-connection
    queue.delete/if-empty-refused-* queue.*/cancel-keeps-the-unacknowledged
    queue.arguments/dead-letter-of-* queue.stream/reading-removes-nothing
    queue.quorum/{at-least-once-dead-letters,at-least-once-keeps-*,rejected-are-dead-lettered}
    routing/one-copy-* routing.default/* routing.*/every-bound-queue
    tx/*-discards tx.commit/{ack*,next-*,publishes-*,returns-*,then-close-at-once} tx.rollback/{acks-*,publishes-*}
    observer/{confirms,consumers,content,delivery-tags,returns,settlements}

    {confirms,returns,transactions}/* deliveries/{ack*,multiple-ack,reject,tag-*,with-consume-ok,before-cancel-ok}
    endings/{*-ends-confirms,ack-before-*,cut-within-a-delivery,close-sends-*,publish-on-*} frames/long-routing-key
    races/delivery-before-*";
const VALID: &str = "
    */exclusive-*refused* authentication/{amqplain-accepted,refused-once-*} queue.delete/if-unused-*
    exchange.delete/if-unused-* content/{*-amid-frames,another-*,empty-*,in-frames-*}
    framing/{many-frames-*,method-octet-by-octet} handshake/frame-of-4096-octets basic.qos/holds-*

    connection/refused-* races/*";
const INVALID: &str = "
    */*refuse* authentication/* content/* framing/* {channel,connection}.open/twice limits/reply-text-*
    handshake/{*-answered-by-own*,*-instead-of-*,*-twice,channel-before-open,frame-*,locale-not-offered}
    handshake/{server-method-from-client,silent-*,start-ok-on-channel-1,version-*}
    connection.close/{crossing-an-error,error-*,gives-a-text,names-the-method,nothing-counts-*}
    basic.consume/direct-reply-to-wants-no-ack basic.get/missing-queue */missing-exchange* confirm/404-*
    queue.*/{*-are-not-negative,*-is-a-number,*-part-of-equivalence} queue.declare/no-wait-fails-all-the-same
    queue.stream/{consumer-needs-*,filter-size-*}

    deliveries/unknown-consumer frames/{wrong-*,unknown-*,body-longer-*,body-frame-for-*}";

static LISTS: LazyLock<[(Harm, GlobSet); 3]> = LazyLock::new(|| {
    [
        (Harm::Messages, names::set(MESSAGES)),
        (Harm::Valid, names::set(VALID)),
        (Harm::Invalid, names::set(INVALID)),
    ]
});

impl Harm {
    pub(crate) fn of(check: &str) -> Self {
        Self::listed(check).unwrap_or(Self::Valid)
    }

    fn listed(check: &str) -> Option<Self> {
        let list = LISTS.iter().find(|(_, names)| names.is_match(check));
        list.map(|(harm, _)| *harm)
    }
}

impl fmt::Display for Harm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Messages => "messages are at risk",
            Self::Valid => "valid input shows it",
            Self::Invalid => "only invalid input shows it",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{checks, client, edition};

    #[test]
    fn the_globs_name_checks() {
        for list in [MESSAGES, VALID, INVALID] {
            names::assert_all_match(list);
        }
    }

    #[test]
    fn a_new_check_is_in_a_list() {
        let all = checks::all().into_iter().chain(client::all());
        for check in all.filter(|it| edition::of(it.name) > 2) {
            assert!(Harm::listed(check.name).is_some(), "{}", check.name);
        }
    }
}
