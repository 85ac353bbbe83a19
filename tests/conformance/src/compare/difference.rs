//! One difference between the brokers, and the name that it gets.

use super::case::Case;
use super::features::Features;
use super::sequence::{ODD_NAMES, QueueType};
use crate::difference::kind::{Class, Kind};

#[derive(Debug, Clone)]
pub(crate) struct Difference {
    /// What is known of its kind without a reduction.
    pub(super) symptom: Kind,
    /// The type of the queue whose messages differ, if that is the symptom.
    pub(super) place: Option<QueueType>,
    /// The argument or field in which the moves try an edge value.
    pub(super) edge: Option<String>,
    /// The features that its moves use, if the symptom says too little without them.
    pub(super) features: Features,
    /// How and when it has shown, as one word. It completes a kind that has no other word.
    pub(super) moment: String,
    /// Words that are not in its name, but may be in a line that accepts it.
    pub(super) other_words: Features,
    /// The steps that were played, and the features that it takes to play them again.
    pub(crate) case: Case,
    /// Groups of steps that are probably not needed.
    pub(super) doubtful: Vec<Vec<usize>>,
    /// The moves in words. The last one differs.
    pub(crate) moves: Vec<String>,
    pub(crate) answers: [String; 2],
    /// The known bug of RabbitMQ that explains it.
    pub(crate) known: Option<&'static str>,
}

/// Differences that may well have one cause. The most harmful come first, and known bugs last.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Group {
    known: Option<&'static str>,
    is_minor: bool,
    symptom: Kind,
    place: Option<QueueType>,
    edge: Option<String>,
}

impl Difference {
    pub(super) fn group(&self) -> Group {
        Group {
            known: self.known,
            is_minor: self.is_minor(),
            symptom: self.essence(),
            place: self.place,
            edge: self.edge.clone(),
        }
    }

    /// The symptom, without the method if that has an odd name: a broker usually has one fault with
    /// such a name in all methods.
    fn essence(&self) -> Kind {
        match self.has_odd_name() {
            true => Kind::new(self.symptom.class),
            false => self.symptom.clone(),
        }
    }

    fn has_odd_name(&self) -> bool {
        (self.edge.as_deref()).is_some_and(|edge| ODD_NAMES.contains(&edge))
    }

    /// It is never a bare class, which would hide or accept every difference of that class.
    pub(super) fn kind(&self) -> Kind {
        let features = self.features.iter().filter(|_| !self.has_odd_name());
        let kind = self
            .essence()
            .with(features.copied().chain(self.edge.as_deref()));
        match kind.is_bare() {
            true => kind.with([self.moment.as_str()]),
            false => kind,
        }
    }

    /// The narrowest kind that it may be of.
    pub(super) fn narrowest_kind(&self) -> Kind {
        let words = self.other_words.iter().chain(&self.features).copied();
        let kind = self.symptom.clone().with(words).with(self.edge.as_deref());
        kind.with([self.moment.as_str()])
    }

    /// Whether the other one is an example of this one's kind. An edge value explains only itself,
    /// and so does a known bug.
    pub(super) fn stands_for(&self, other: &Self) -> bool {
        self.known == other.known
            && self.essence().covers(&other.symptom)
            && (self.edge.is_none() || self.edge == other.edge)
            && self.kind().covers(&other.narrowest_kind())
    }

    /// Whether it is only about an edge value or the wording of a refusal. A loss never is.
    pub(crate) fn is_minor(&self) -> bool {
        match self.symptom.class {
            Class::Messages => false,
            Class::ReplyCode | Class::ReplyText => true,
            _ => self.edge.is_some(),
        }
    }

    /// The move that has the edge value, or else the last one.
    pub(crate) fn decisive_move(&self) -> &str {
        let has_edge = |text: &&String| self.edge.as_ref().is_some_and(|edge| text.contains(edge));
        let decisive = self.moves.iter().rfind(has_edge).or(self.moves.last());
        decisive.map_or("", String::as_str)
    }
}
