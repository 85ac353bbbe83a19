//! What an upgrade changes, as text, JSON and JUnit's XML. Only the XML has a time in it.

use std::collections::BTreeSet;

use serde::Serialize;

use super::To;
use crate::difference::kind::Kind;
use crate::difference::pair::Compared;
use crate::output::files::Cases;
use crate::output::lines::cut;
use crate::upgrade::{self, Case, Change, Evidence, Inventory, NotTried, Summary};

/// The text stays within these limits. JSON has everything.
const WIDTH: usize = 500;
const NAMES_MAX: usize = 8;
const WARNINGS_MAX: usize = 8;
const NAME_WIDTH: usize = 56;
/// For a change that was read, which can have a case for each policy.
const CASES_MAX: usize = 8;
const NEVER_TRIED: &str = "your exchanges, bindings and permissions; waiting for a consumer to time \
    out or a queue to expire; leaving replies unread; restarts, clusters, speed, plugins and other \
    protocols";

/// What `--json` writes.
#[derive(Debug, Default, Serialize)]
pub(super) struct Report {
    /// The old one, and the new one.
    brokers: Vec<Compared>,
    #[serde(skip_serializing_if = "Option::is_none")]
    to: Option<To>,
    pub(super) warnings: Vec<String>,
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
    pub(super) fn new(brokers: Vec<Compared>, to: Option<To>, inventory: &Inventory) -> Self {
        Self {
            brokers,
            to,
            queues: inventory.shapes.values().map(Vec::len).sum(),
            shapes: inventory.shapes.len(),
            ..Self::default()
        }
    }

    pub(super) fn add(&mut self, inventory: Inventory, summary: Summary, accepted: &[Kind]) {
        let mut changes = inventory.read;
        changes.extend(summary.changes);
        upgrade::sort(&mut changes);
        let is_accepted = |change: &Change| accepted.iter().any(|kind| kind.covers(&change.kind));
        (self.accepted, self.changes) = changes.into_iter().partition(is_accepted);

        self.scenarios = summary.compared;
        self.not_tried = inventory.left_out;
        self.not_tried.extend(summary.not_tried);
        self.not_tried
            .insert(NEVER_TRIED.to_owned(), BTreeSet::new());
    }

    pub(super) fn heading(&self) -> String {
        let old = &self.brokers[0];
        let new = &self.brokers[1];
        let sides = match self.to {
            None => format!("from {old} to {new}"),
            Some(To::Quorum) if old.url == new.url => {
                format!("from classic queues to quorum queues on {old}")
            }
            Some(To::Quorum) => format!("from {old} to quorum queues on {new}"),
        };
        let counts = format!("queues: {}, shapes: {}\n", self.queues, self.shapes);
        let warnings = self.warnings.iter().take(WARNINGS_MAX);
        let warnings = warnings.map(|warning| line(format!("warning: {warning}")));
        line(sides) + &counts + &String::from_iter(warnings)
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
        let mut not_tried = Vec::from_iter(&self.not_tried);
        not_tried.sort_by_key(|(what, _)| *what == NEVER_TRIED);
        for (what, names) in not_tried {
            text += &(line(format!("- {what}")) + &names_line("for", names));
        }
        text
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
            match names.is_empty() {
                true => cases.skipped(what, "not tried"),
                false => cases.skipped(what, names_line("not tried for", names).trim()),
            }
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
    let shown = match change.evidence {
        Evidence::Tried => change.cases.len(),
        Evidence::Known => {
            text += "  (known from the versions, not tried)\n";
            change.cases.len()
        }
        Evidence::Read => {
            text += "  (read from the export, not tried)\n";
            change.cases.len().min(CASES_MAX)
        }
    };

    text.extend(change.cases[..shown].iter().map(paragraph));
    if shown < change.cases.len() {
        text += &format!("  and {} more cases\n", change.cases.len() - shown);
    }
    text + &line(format!("  What to do: {}", change.remedy))
}

fn paragraph(case: &Case) -> String {
    let mut text = line(format!("  {}", case.when.join("; ")));
    text += &line(format!("    before: {}", case.before));
    text += &line(format!("    now:    {}", case.now));
    text += &names_line("queues:", &case.queues);
    match &case.bindings {
        None => text,
        Some(bindings) if bindings.is_empty() => text + "    bindings: none in the export\n",
        Some(bindings) => text + &names_line("bindings:", bindings),
    }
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
