//! The order of the messages in the queue that nobody reads.

use std::collections::BTreeMap;

use super::excuses::Excuses;
use super::ledger::{Entry, Sequence, Told};
use super::stage::Stage;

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
            } else if !stage.accepts(Excuses::new(&stage.plan, &ledger).overtaken(entry, next)) {
                stage.fault(format_args!(
                    "message {next_id} has overtaken {id}: {entry:?}"
                ));
            }
        }
    }
}
