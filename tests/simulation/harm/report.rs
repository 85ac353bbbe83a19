//! What the test says about the worlds that it has played.

use std::collections::BTreeMap;
use std::fmt;

use crate::harm::Harm;
use crate::playable::Playable;
use crate::prices::{PRICES, Price};
use crate::verdict::Verdict;

/// How many harmed worlds a failure names.
const MOST_NAMED: usize = 30;

pub(crate) struct Comparison {
    verdict: Verdict,
    /// Its fields are separated by spaces. [`crate::regressions`] reads it.
    line: String,
    /// Both outcomes in full.
    details: String,
}

impl Comparison {
    pub(crate) fn new<W: Playable>(world: W, client: &W::Outcome, plain: &W::Outcome) -> Self {
        let verdict = Verdict::new(world, client, plain);
        let harm = verdict.harm().map_or("-", Harm::word);
        Self {
            verdict,
            line: format!("{world} {verdict} {harm} client: {client} plain: {plain}"),
            details: format!("client: {client:?}\nplain: {plain:?}"),
        }
    }

    fn pays(&self, price: &Price) -> bool {
        matches!(self.verdict, Verdict::Accepted(_, paid) if paid.name == price.name)
    }
}

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.line)
    }
}

pub(crate) struct Report(pub(crate) Vec<Comparison>);

impl Report {
    pub(crate) fn lines(&self) -> String {
        let lines = self.0.iter().map(|comparison| format!("{comparison}\n"));
        lines.collect()
    }

    /// Counts the verdicts. For a single world, gives both outcomes in full.
    pub(crate) fn summary(&self) -> String {
        if let [only] = &self.0[..] {
            return format!("{only}\n{}", only.details);
        }

        let mut counts = BTreeMap::new();
        for comparison in &self.0 {
            *counts.entry(comparison.verdict.to_string()).or_insert(0) += 1;
        }
        format!("{} worlds: {counts:?}", self.0.len())
    }

    /// The gravest come first.
    pub(crate) fn harmed_worlds(&self) -> Vec<String> {
        let mut harmed = Vec::from_iter(&self.0);
        harmed.retain(|comparison| matches!(comparison.verdict, Verdict::Harmed(_)));
        harmed.sort_by_key(|comparison| comparison.verdict.harm());

        let mut lines = Vec::from_iter(harmed.iter().take(MOST_NAMED).map(ToString::to_string));
        if harmed.len() > MOST_NAMED {
            lines.push(format!("and {} more", harmed.len() - MOST_NAMED));
        }
        lines
    }

    pub(crate) fn unpaid_prices(&self) -> Vec<String> {
        let is_paid = |price| self.0.iter().any(|comparison| comparison.pays(price));
        let unpaid = PRICES.iter().filter(|price| !is_paid(price));
        let lines = unpaid.map(|price| format!("no world pays {}: {}", price.name, price.reason));
        lines.collect()
    }
}
