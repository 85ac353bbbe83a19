//! What an application has seen in one scenario on one broker.

use amqp_codec::MethodId;

use crate::difference::describe::Details;
use crate::wire::event::SILENCE;

/// What an application sees at a step, in words that do not depend on names or times.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Fact {
    Seen(String),
    /// A difference in these leaves both brokers in the same state.
    Inspected(Details),
    /// The scenario ends here, because a message has not come.
    Missing,
    /// The scenario ends here. The answer is the broker's close, or its silence.
    Refused {
        method: MethodId,
        answer: String,
    },
}

#[derive(Default)]
pub(super) struct Outcome {
    /// One for each step that was begun.
    pub(super) facts: Vec<Fact>,
    /// The broker's words for a refusal. Other words for the same refusal are no change.
    pub(super) reply_text: String,
    /// How many of the messages that the broker has taken are not with the application at the end.
    /// Those that it has acked count too, so only the difference between two brokers has a meaning.
    pub(super) gone: usize,
}

impl Fact {
    /// Whether the application has waited in vain, which a slow broker can also cause.
    pub(super) fn is_silence(&self) -> bool {
        match self {
            Self::Missing => true,
            Self::Refused { answer, .. } => answer.ends_with(SILENCE),
            Self::Seen(_) | Self::Inspected(_) => false,
        }
    }
}

impl Outcome {
    pub(super) fn describe(&self, fact: &Fact) -> String {
        match fact {
            Fact::Seen(text) => text.clone(),
            Fact::Inspected(_) => "a message arrives".to_owned(),
            Fact::Missing => "the message does not arrive".to_owned(),
            Fact::Refused { method, answer } => {
                let text = format!("{method} gets {answer} {}", self.reply_text);
                text.trim_end().to_owned()
            }
        }
    }

    /// Why the scenario has ended early.
    pub(super) fn failure(&self) -> Option<&Fact> {
        let last = self.facts.last();
        last.filter(|fact| matches!(fact, Fact::Missing | Fact::Refused { .. }))
    }
}
