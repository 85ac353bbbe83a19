//! The changes that follow from the two versions alone. To try one would take more than a shared
//! broker can spare: 32 MiB of unread replies, a restart, the rights of an operator, or a crash.

use std::collections::{BTreeMap, BTreeSet};

use super::argument::Argument;
use super::change::{Case, Change, Evidence};
use super::rules::{QueueType, Series};
use super::shape::{Flag, Shape, Shapes};
use crate::difference::kind::{Class, Kind};

struct Known {
    /// With the name, this is what accept files call the change. Neither may ever change.
    class: Class,
    name: &'static str,
    /// Whether the change lies between an old series and a new one.
    is_between: fn(Series, Series) -> bool,
    /// The queues that the change concerns. With `None`, it concerns any application.
    queues: Option<fn(&Shape) -> bool>,
    title: &'static str,
    when: &'static str,
    before: &'static str,
    now: &'static str,
    remedy: &'static str,
}

const KNOWN: [Known; 5] = [
    Known {
        class: Class::Answer,
        name: "pending-replies",
        is_between: |old, new| !old.limits_pending_replies() && new.limits_pending_replies(),
        queues: None,
        title: "A connection whose replies pile up is now closed",
        when: "Sending many requests, such as basic.get, without waiting for their replies",
        before: "the replies wait until the client reads them",
        now: "connection.close 506 once a channel has 4,000 unwritten replies, or as many bytes \
            as the larger of 32 MiB and twice max_message_size; unacked messages are requeued",
        remedy: "have one get at a time under way on a channel, or use a consumer, whose \
            deliveries do not count",
    },
    Known {
        class: Class::Answer,
        name: "changed-permissions",
        is_between: |old, new| {
            !old.closes_on_changed_permissions() && new.closes_on_changed_permissions()
        },
        queues: None,
        title: "Changing the permissions of a user now closes that user's connections",
        when: "Changing or clearing permissions or topic permissions, also by an import",
        before: "the connections stay open",
        now: "connection.close 320 for the user's connections to that virtual host",
        remedy: "see to it that your applications reconnect, and treat a change of permissions \
            like a restart",
    },
    Known {
        class: Class::Queues,
        name: "expires-across-restart",
        is_between: |old, new| !old.expires_across_restart() && new.expires_across_restart(),
        queues: Some(|shape| {
            shape.is(QueueType::Classic)
                && shape.has(Argument::Expires)
                && !shape.has_flag(Flag::Transient)
        }),
        title: "The expiry of a classic queue now goes on counting through a restart",
        when: "Restarting a node whose queue has x-expires, or expires in its policy",
        before: "the time begins anew at the start of the node",
        now: "the downtime counts, so the queue can be deleted with its messages at the start",
        remedy: "make the expiry longer than your longest downtime and the time to reconnect",
    },
    Known {
        class: Class::Queues,
        name: "timeout-cancels-consumer",
        is_between: |old, new| old < Series::V4_3 && new.has_consumer_timeout_response(),
        queues: Some(|shape| shape.is(QueueType::Quorum)),
        title: "A consumer that times out is now cancelled, and its channel stays open",
        when: "Holding a message for longer than the consumer timeout",
        before: "channel.close 406",
        now: "basic.cancel, if the client has the capability consumer_cancel_notify",
        remedy: "consume again after a basic.cancel, or set consumer_timeout_response = \
            close_channel in the new node's rabbitmq.conf",
    },
    Known {
        class: Class::Header,
        name: "decimal-in-stream",
        is_between: |old, new| !old.streams_drop_decimals() && new.streams_drop_decimals(),
        queues: Some(|shape| shape.is(QueueType::Stream)),
        title: "A stream now takes a message with a decimal header, and drops that header",
        when: "Publishing or dead-lettering a message with a decimal header to a stream",
        before: "the stream cannot store the message, and a publisher gets connection.close 541",
        now: "the message is stored without that header",
        remedy: "send such a number as a string",
    },
];

/// `shapes` has the names of the queues that share each pair of copies.
pub(super) fn changes(
    [old, new]: [Series; 2],
    shapes: &BTreeMap<Shapes, Vec<String>>,
) -> impl Iterator<Item = Change> {
    let between = KNOWN
        .iter()
        .filter(move |known| (known.is_between)(old, new));
    between.filter_map(|known| {
        let Some(concerns) = known.queues else {
            return Some(known.change(BTreeSet::new()));
        };
        let concerned = shapes.iter().filter(|(shapes, _)| concerns(&shapes.new));
        let queues = BTreeSet::from_iter(concerned.flat_map(|(_, names)| names).cloned());
        (!queues.is_empty()).then(|| known.change(queues))
    })
}

impl Known {
    fn change(&self, queues: BTreeSet<String>) -> Change {
        let case = Case {
            when: vec![self.when.to_owned()],
            before: self.before.to_owned(),
            now: self.now.to_owned(),
            queues,
            bindings: None,
        };
        Change {
            kind: Kind::new(self.class).with([self.name]),
            title: self.title.to_owned(),
            remedy: self.remedy.to_owned(),
            evidence: Evidence::Known,
            cases: vec![case],
        }
    }
}
