//! What an upgrade changes, as text, JSON and JUnit's XML. Only the XML has a time in it.

use std::collections::BTreeSet;

use serde::Serialize;

use super::super::files::Cases;
use super::super::pair::Compared;
use crate::compare::Kind;
use crate::report::text::cut;
use crate::upgrade::{Change, Inventory, NotTried, Run};

/// The text stays within these limits. JSON has everything.
const WIDTH: usize = 500;
const NAMES_MAX: usize = 8;
const NAME_WIDTH: usize = 56;
const NEVER_TRIED: &str = "- your exchanges, bindings and permissions; waiting for a consumer to time \
    out or a queue to expire; restarts, clusters, speed, plugins and other protocols\n";

/// What `--json` writes.
#[derive(Debug, Default, Serialize)]
pub(super) struct Report {
    /// The old one, and the new one.
    brokers: Vec<Compared>,
    queues: usize,
    shapes: usize,
    scenarios: usize,
    pub(super) changes: Vec<Change>,
    accepted: Vec<Change>,
    not_tried: NotTried,
    /// Why the run is not complete.
    pub(super) error: Option<String>,
}

impl Report {
    pub(super) fn new(brokers: Vec<Compared>, inventory: &Inventory) -> Self {
        Self {
            brokers,
            queues: inventory.shapes.values().map(Vec::len).sum(),
            shapes: inventory.shapes.len(),
            not_tried: inventory.left_out.clone(),
            ..Self::default()
        }
    }

    pub(super) fn add(&mut self, changes: Vec<Change>, run: &Run<'_>, accepted: &[Kind]) {
        let is_accepted = |change: &Change| accepted.iter().any(|kind| kind.covers(&change.kind));
        (self.accepted, self.changes) = changes.into_iter().partition(is_accepted);
        self.scenarios = run.compared.get();
        self.not_tried.extend(run.not_tried.take());
    }

    pub(super) fn heading(&self) -> String {
        let (old, new) = (&self.brokers[0], &self.brokers[1]);
        let counts = format!("queues: {}, shapes: {}\n", self.queues, self.shapes);
        line(format!("from {old} to {new}")) + &counts
    }

    pub(super) fn text(&self) -> String {
        let found = match self.changes.len() {
            0 if self.error.is_some() => "the check is incomplete".to_owned(),
            0 if !self.accepted.is_empty() => "only accepted changes".to_owned(),
            0 => "no change in what was tried".to_owned(),
            1 => "1 change".to_owned(),
            changes => format!("{changes} changes"),
        };
        let mut text = String::from_iter(self.changes.iter().map(page));
        text += &format!("\n{} scenarios compared: {found}\n", self.scenarios);

        // These lines can be copied into a file for --accept.
        for Change { kind, title, .. } in &self.changes {
            text += &line(format!("  {:<32} # {title}", kind.to_string()));
        }
        for Change { kind, .. } in &self.accepted {
            text += &format!("accepted: {kind}\n");
        }

        text += "\nNot tried:\n";
        for (what, names) in &self.not_tried {
            text += &(line(format!("- {what}")) + &names_line("for", names));
        }
        text + NEVER_TRIED
    }

    /// A case for the run itself, for each change, and for each thing that was not tried.
    pub(super) fn junit(&self, seconds: f64) -> Result<String, quick_junit::SerializeError> {
        let mut cases = Cases::new("upgrade-check", self.error.as_deref());
        for change in &self.changes {
            cases.failed(&change.kind.to_string(), &change.title, page(change));
        }
        for change in &self.accepted {
            cases.skipped(&change.kind.to_string(), "accepted");
        }
        for (what, names) in &self.not_tried {
            cases.skipped(what, names_line("not tried for", names).trim());
        }
        let title = format!("{} to {}", self.brokers[0].name, self.brokers[1].name);
        cases.into_xml(&title, seconds)
    }
}

fn line(text: String) -> String {
    cut(&text, WIDTH) + "\n"
}

fn page(change: &Change) -> String {
    let mut text = format!("\n{}", line(format!("{} [{}]", change.title, change.kind)));
    for case in &change.cases {
        text += &line(format!("  {}", case.when.join("; ")));
        text += &line(format!("    before: {}", case.before));
        text += &line(format!("    now:    {}", case.now));
        text += &names_line("queues:", &case.queues);
    }
    text
}

fn names_line(label: &str, names: &BTreeSet<String>) -> String {
    let shown = names.iter().map(|name| cut(name, NAME_WIDTH));
    let shown = Vec::from_iter(shown.take(NAMES_MAX)).join(", ");
    match names.len() {
        0 => String::new(),
        1..=NAMES_MAX => format!("    {label} {shown}\n"),
        count => format!("    {label} {shown}, and {} more\n", count - NAMES_MAX),
    }
}
