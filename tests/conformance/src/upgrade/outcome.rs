//! What an application sees in a scenario, in words that do not depend on names or times.

use crate::compare::describe::Details;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Fact {
    Seen(String),
    /// A difference in these leaves both brokers in the same state.
    Inspected(Details),
    /// The scenario ends here, because a message has not come.
    Missing,
    /// The scenario ends here. The text has the method, and the broker's close or silence.
    Refused(String),
}

#[derive(Default)]
pub(super) struct Outcome {
    /// One for each step that was begun.
    pub(super) facts: Vec<Fact>,
    /// The broker's words for a refusal. Other words for the same refusal are no change.
    pub(super) reply_text: String,
}

impl Outcome {
    pub(super) fn describe(&self, fact: &Fact) -> String {
        match fact {
            Fact::Seen(text) => text.clone(),
            Fact::Inspected(_) => "a message arrives".to_owned(),
            Fact::Missing => "the message does not arrive".to_owned(),
            Fact::Refused(answer) => format!("{answer} {}", self.reply_text).trim_end().into(),
        }
    }

    /// Why the scenario has ended early.
    pub(super) fn failure(&self) -> Option<&Fact> {
        let last = self.facts.last();
        last.filter(|fact| matches!(fact, Fact::Missing | Fact::Refused(_)))
    }
}
