//! The order of the messages in the queue that nobody reads.

use std::collections::BTreeMap;

use super::ledger::{Entry, Ledger, Told};
use super::stage::Stage;

/// The messages that must keep the order of their numbers.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Sequence {
    /// Those of an ordered publisher, by the number of its first message.
    Ordered(usize),
    /// Those that another publisher has sent at once to this exchange. Only a fault may change their order.
    Plain(usize, String),
}

pub(super) fn judge(stage: &Stage) {
    let ledger = stage.ledger();
    let mut sequences: BTreeMap<&Sequence, Vec<(usize, &Entry)>> = BTreeMap::new();
    for (id, entry) in ledger.messages.iter().enumerate() {
        if let Some(sequence) = &entry.sequence {
            sequences.entry(sequence).or_default().push((id, entry));
        }
    }
    for (sequence, entries) in sequences {
        let is_ordered: bool = matches!(sequence, Sequence::Ordered(_));
        let first_failure = entries.iter().find(|it| it.1.told != Told::Confirmed);
        if let Some((id, _)) = first_failure.filter(|it| it.1.was_stopped) {
            stage.fault(format_args!("message {id} is stopped for no reason"));
        }
        let stored = entries.iter().filter(|it| it.1.first_place.is_some());
        for (&(id, entry), &(next_id, next)) in stored.clone().zip(stored.skip(1)) {
            if entry.first_place < next.first_place {
                stage.saw(match (is_ordered, entry.found_in.len()) {
                    (true, 1) => "in order",
                    (true, _) => "sent again in order",
                    (false, _) => "in order without the option",
                });
            } else if is_ordered && may_have_missed_a_refusal(&ledger, entry) {
                stage.saw("overtaken after a lost refusal");
            } else if is_ordered || ledger.faults.is_empty() {
                stage.fault(format_args!("message {next_id} has overtaken {id}"));
            }
        }
    }
}

/// If a broker turns a message down and stores the next, and the connection ends before the client hears of it, no
/// client can know that sending it again changes the order. That takes two faults.
fn may_have_missed_a_refusal(ledger: &Ledger, entry: &Entry) -> bool {
    let met = (0..ledger.faults.len()).filter(|fault| ledger.meets(*fault, &entry.exposed[0]));
    let met: Vec<usize> = met.collect();
    met.len() > 1 && met.iter().any(|fault| ledger.refusals.contains(fault))
}
