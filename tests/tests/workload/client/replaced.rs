//! Notices that a channel settles a message of a deleted classic queue while it holds one of the
//! queue's successor. RabbitMQ can then apply the settlement to the wrong message (fact 64).

use std::collections::BTreeMap;

use amqp_codec::Method;

use super::history::History;
use crate::frames::Settlement;
use crate::ledger::Id;
use crate::queues::Kind;
use crate::set_aside::Reason;

/// The gets of one channel, which all read one queue. A get that overlaps the deletion may have
/// read either queue.
#[derive(Default)]
pub(super) struct Gets {
    /// By delivery tag.
    held: BTreeMap<u64, Got>,
    /// Whether the last get was sent before a deletion was over.
    may_read_old: bool,
    /// Whether a message of the old queue may have been settled since. The broker does that after
    /// it has answered the get.
    has_settled_old: bool,
}

#[derive(Clone, Copy)]
struct Got {
    may_be_old: bool,
    may_be_new: bool,
}

impl Gets {
    pub(super) fn client_sends(&mut self, history: &History, method: &Method<'_>) {
        if let Method::BasicGet(get) = method {
            self.may_read_old = !history.is_deletion_over(&get.queue.to_string());
            self.has_settled_old = false;
        }
        let Some(settlement) = Settlement::of(method) else {
            return;
        };
        let is_settled_old = |(tag, got): &(&u64, &Got)| settlement.covers(**tag) && got.may_be_old;
        if let Some((old, _)) = self.held.iter().find(is_settled_old) {
            self.has_settled_old = true;
            if self.held.range(old + 1..).any(|(_, got)| got.may_be_new) {
                history.verdict.set_aside(Reason::ReplacedDuringGets);
            }
        }
        self.held.retain(|tag, _| !settlement.covers(*tag));
    }

    pub(super) fn got(&mut self, history: &History, tag: u64, id: Id) {
        let queue = history.ledger.queue_of(id);
        if queue.kind != Kind::Classic {
            return;
        }
        let got = Got {
            may_be_old: self.may_read_old,
            may_be_new: history.was_deleted(&queue.name),
        };
        if got.may_be_new && self.has_settled_old {
            history.verdict.set_aside(Reason::ReplacedDuringGets);
        }
        self.held.insert(tag, got);
    }
}

#[test]
fn only_a_channel_that_holds_messages_of_both_queues_is_set_aside() {
    use amqp_codec::basic;

    use crate::queues::Queue;

    // `g` is a get, `o` its answer, and a digit an ack. The deletion lasts from `(` to `)`.
    for (kind, script, is_set_aside) in [
        (Kind::Classic, "go()go1", true),
        (Kind::Classic, "go()g1o", true),
        (Kind::Classic, "go(go)1", true),
        (Kind::Classic, "g()ogo1", true),
        (Kind::Quorum, "go()go1", false),
        (Kind::Classic, "gogo12", false),
        (Kind::Classic, "gogo()12", false),
        (Kind::Classic, "()gogo12", false),
        (Kind::Classic, "go()1go2", false),
        (Kind::Classic, "go()go21", false),
    ] {
        let (mut history, mut gets, mut tag) = (History::default(), Gets::default(), 0);
        let queue = Queue::private(kind);
        for step in script.chars() {
            match step {
                '(' => _ = history.deleted.insert(queue.name.clone(), Id::MAX),
                ')' => _ = history.deleted.insert(queue.name.clone(), 0),
                'g' => {
                    let get = basic::Get {
                        queue: queue.name.as_str().try_into().unwrap(),
                        ..Default::default()
                    };
                    gets.client_sends(&history, &get.into());
                }
                'o' => {
                    tag += 1;
                    gets.got(&history, tag, history.ledger.message(&queue, 0).0);
                }
                digit => {
                    let ack = basic::Ack {
                        delivery_tag: digit.to_digit(10).unwrap().into(),
                        ..Default::default()
                    };
                    gets.client_sends(&history, &ack.into());
                }
            }
        }
        let finding = history.verdict.finding();
        assert_eq!(finding.is_some(), is_set_aside, "{kind:?} {script}");
    }
}
