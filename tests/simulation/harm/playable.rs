//! What the test needs of a world, whether that is about reading or about commits.

use std::collections::BTreeSet;
use std::fmt::{Debug, Display};

use crate::Result;
use crate::harm::Harm;
use crate::node::RabbitMq;
use crate::prices::Worlds;
use crate::words::Version;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Program {
    WithClient,
    Plain,
}

/// `Display` gives the name of the world.
pub(crate) trait Playable: Copy + Ord + Display + Send {
    /// `Display` gives the figures as `name=number`, the gravest first. A higher number is worse.
    /// `Debug` gives everything.
    type Outcome: Debug + Display + Send;

    fn every() -> BTreeSet<Self>;

    fn words(self) -> Vec<&'static str>;

    /// The words of `list` are separated by commas.
    fn has_words(self, list: &str) -> bool {
        let words = self.words();
        list.split(',').all(|word| words.contains(&word))
    }

    fn version(self) -> Version;

    /// Whether the world changes its whole node, and so cannot share a real one.
    fn disturbs_others(self) -> bool {
        false
    }

    /// Whether the sample needs this world, because it shows a promise.
    fn is_always_played(self) -> bool;

    /// Worlds that the plain program cannot tell apart return the same one, and share its run.
    fn for_plain_program(self) -> Self;

    async fn play(self, program: Program, rabbitmq: Option<&RabbitMq>) -> Result<Self::Outcome>;

    /// The harm that `Client` has done, and must not do here whatever the plain program does.
    fn broken_promise(self, client: &Self::Outcome) -> Option<Harm>;

    /// The gravest way in which `run` is worse than `other`.
    fn gravest_harm(self, run: &Self::Outcome, other: &Self::Outcome) -> Option<Harm>;

    fn is_among(self, worlds: &Worlds) -> bool;
}
