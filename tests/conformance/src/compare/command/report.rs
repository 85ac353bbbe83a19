//! The results of a comparison, as text, JSON and JUnit's XML.

use amqp_broker::Version;
use comfy_table::Table;
use comfy_table::presets::NOTHING;
use serde::Serialize;

use super::left_out::LeftOut;
use crate::broker::arguments::PASSWORD;
use crate::compare::features::{QUEUE_TYPE, QueueTypes};
use crate::compare::{Case, Findings};
use crate::difference::kind::Kind;
use crate::difference::pair::{Compared, Pair, WITH_PASSWORD};
use crate::output::escape;
use crate::output::files::Cases;
use crate::output::lines::cut;
use crate::output::under_way::{self, UnderWay};
use crate::wire::target::Target;

/// A line of text is cut here. JSON has all of it.
const WIDTH: usize = 700;
const CELL_WIDTH: usize = 64;

/// What `--json` writes.
#[derive(Debug, Default, Serialize)]
pub(super) struct Report {
    brokers: Vec<Compared>,
    pub(super) seed: u64,
    pub(super) seconds: f64,
    sequences: u64,
    steps: u64,
    deliveries: u64,
    pub(super) left_out: Vec<LeftOut>,
    /// In the order of their sections, and within each the most harmful first. Known bugs follow.
    pub(super) differences: Vec<Difference>,
    accepted: Vec<Accepted>,
    accepted_known: Vec<AcceptedBug>,
    /// The lines of accept files that cover a feature which only one broker has.
    accepted_features: Vec<Kind>,
    by_timing: u64,
    unexamined: u64,
    under_way: Vec<UnderWay>,
    /// Why the run is not complete.
    pub(super) error: Option<String>,
    /// The user has asked for particular steps, and gets to see them whatever their section.
    #[serde(skip)]
    pub(super) is_repetition: bool,
    /// The series of RabbitMQ that the known bugs belong to, if there are any.
    #[serde(skip)]
    series: Version,
    /// What each `repeat` begins with.
    #[serde(skip)]
    command: String,
}

#[derive(Debug, Serialize)]
pub(super) struct Difference {
    kind: String,
    summary: &'static str,
    sequences: u64,
    steps: Vec<String>,
    /// To the last step, in the order of the brokers.
    answers: [String; 2],
    is_reduced: bool,
    section: Section,
    /// The bug of RabbitMQ that explains it.
    known: Option<&'static str>,
    repeat: String,
    /// The rest of `repeat`.
    #[serde(skip)]
    options: String,
    /// The step that a row of the table shows.
    #[serde(skip)]
    decisive_step: String,
}

/// How much room a difference gets in the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Section {
    /// All its steps.
    ValidInput,
    /// A row of a table.
    EdgeValueOrWording,
    /// Its name with the answers, and its command.
    Unreduced,
}

#[derive(Debug, Serialize)]
struct Accepted {
    kind: String,
    sequences: u64,
}

#[derive(Debug, Serialize)]
struct AcceptedBug {
    known: &'static str,
    sequences: u64,
}

impl Report {
    pub(super) fn new(brokers: Vec<Compared>, series: Version, seed: u64) -> Self {
        Self {
            brokers,
            series,
            seed,
            ..Self::default()
        }
    }

    pub(super) fn add(&mut self, pair: &Pair, targets: &[Target], findings: Findings) {
        (self.sequences, self.steps, self.deliveries) =
            (findings.sequences, findings.moves, findings.deliveries);
        (self.by_timing, self.unexamined) = (findings.by_timing, findings.unexamined);
        self.command = command(pair, targets);
        for (case, moves) in findings.under_way {
            let repeat = format!("{} {}", self.command, options(pair, &case));
            self.under_way.push(UnderWay::new(case.seed, moves, repeat));
        }
        for (kind, tally) in findings.accepted {
            if tally.count() == 0 && self.accepted_features.contains(&kind) {
                continue;
            }
            let (kind, sequences) = (kind.to_string(), tally.count());
            self.accepted.push(Accepted { kind, sequences });
        }
        for (known, tally) in findings.accepted_bugs {
            let sequences = tally.count();
            self.accepted_known.push(AcceptedBug { known, sequences });
        }

        for ((kind, known), finding) in findings.kinds {
            let section = match finding.example.is_minor() {
                true => Section::EdgeValueOrWording,
                false if finding.is_reduced => Section::ValidInput,
                false => Section::Unreduced,
            };
            let options = options(pair, &finding.example.case);
            self.differences.push(Difference {
                kind: kind.to_string(),
                summary: kind.class.summary(),
                sequences: finding.sequences.count(),
                repeat: format!("{} {options}", self.command),
                options,
                decisive_step: finding.example.decisive_move().to_owned(),
                section,
                known,
                steps: finding.example.moves,
                answers: finding.example.answers,
                is_reduced: finding.is_reduced,
            });
        }
        self.differences
            .sort_by_key(|difference| (difference.known.is_some(), difference.section));
    }

    /// The names of the brokers, told apart if they are the same.
    pub(super) fn labels(&self) -> Vec<String> {
        let is_twice = matches!(&self.brokers[..], [one, other] if one.name == other.name);
        let label = |(broker, place): (&Compared, &str)| match is_twice {
            true => format!("{} ({place})", broker.name),
            false => broker.name.clone(),
        };
        let places = self.brokers.iter().zip(["URL", "--with"]);
        places.map(label).collect()
    }

    pub(super) fn heading(&self) -> String {
        let brokers = self.brokers.iter().map(Compared::to_string);
        let brokers = brokers.collect::<Vec<String>>().join(" with ");
        escape::line(&format!("comparing {brokers}, from seed {}", self.seed)) + "\n"
    }

    /// The kinds of the features that only one of the brokers refuses.
    fn one_sided(&self) -> impl Iterator<Item = Kind> {
        self.left_out.iter().filter_map(LeftOut::kind)
    }

    pub(super) fn accept_features(&mut self, findings: &Findings) {
        let lines = findings.accepted.keys();
        let covering = lines.filter(|line| self.one_sided().any(|kind| line.covers(&kind)));
        self.accepted_features = covering.cloned().collect();
    }

    /// The features that fail the run.
    pub(super) fn unaccepted_features(&self) -> impl Iterator<Item = &LeftOut> {
        let is_new = |kind: Kind| !self.accepted_features.iter().any(|line| line.covers(&kind));
        self.left_out
            .iter()
            .filter(move |left_out| left_out.kind().is_some_and(is_new))
    }

    /// A feature that only one broker has is a difference, so it comes first.
    pub(super) fn left_out_lines(&self) -> String {
        let line =
            |left_out: &LeftOut| format!("left out {}: {}\n", left_out.feature, left_out.reason);
        self.one_sided_lines() + &self.left_out.iter().map(line).collect::<String>()
    }

    fn one_sided_lines(&self) -> String {
        let line = |left_out: &LeftOut| {
            let (broker, feature) = (left_out.offered_by.as_ref()?, left_out.feature);
            Some(format!("DIFFERENT FEATURES: only {broker} has {feature}\n"))
        };
        self.left_out.iter().filter_map(line).collect()
    }

    fn page(&self, difference: &Difference) -> String {
        let mut lines = vec![format!("{}: {}", difference.kind, difference.summary)];
        let steps = difference.steps.iter().zip(1..);
        lines.extend(steps.map(|(step, number): (_, usize)| format!("{number:4}. {step}")));
        for (label, answer) in self.labels().iter().zip(&difference.answers) {
            lines.push(format!("      {label}: {answer}"));
        }
        if let Some(bug) = difference.known {
            lines.push(format!(
                "  This is a known bug of RabbitMQ {}: {bug}.",
                self.series
            ));
        }
        if !difference.is_reduced {
            lines.push("  Not fully reduced. This command reduces it further:".to_owned());
        }
        let text: String = lines.iter().map(|line| cut(line, WIDTH) + "\n").collect();
        format!("{text}  repeat: {}\n", escape::line(&difference.repeat))
    }

    /// One row for each of these differences, with the options that show it in full.
    fn table(&self, differences: &[&Difference]) -> String {
        if differences.is_empty() {
            return String::new();
        }

        let mut table = Table::new();
        table.load_style(NOTHING);
        let [one, other] = [0, 1].map(|index| escape::line(&self.labels()[index]));
        table.set_header(["kind", "step", &one, &other, "OPTIONS"]);
        for difference in differences {
            let [one, other] = from_first_difference(&difference.answers, CELL_WIDTH);
            let step = cut(&difference.decisive_step, 2 * CELL_WIDTH);
            table.add_row([&difference.kind, &step, &one, &other, &difference.options]);
        }

        let (rows, command) = (table.trim_fmt(), escape::line(&self.command));
        format!(
            "\nEdge values, and the wording of refusals:\n{rows}\n  repeat: {command} OPTIONS\n"
        )
    }

    /// The examples come first, so that the summary stays on the screen.
    pub(super) fn text(&self, targets: &[Target]) -> String {
        let (mut text, mut rows) = (String::new(), Vec::new());
        for difference in &self.differences {
            match difference.section {
                _ if self.is_repetition => text += &format!("\n{}", self.page(difference)),
                _ if difference.known.is_some() => {}
                Section::ValidInput => text += &format!("\n{}", self.page(difference)),
                Section::EdgeValueOrWording => rows.push(difference),
                Section::Unreduced => {}
            }
        }
        text += &self.table(&rows);
        text += &under_way::text(&self.under_way);

        let has_commands = !text.is_empty() || !self.differences.is_empty();
        for (target, variable) in targets.iter().zip([PASSWORD, WITH_PASSWORD]) {
            if has_commands && !target.has_default_password() {
                let target = escape::line(&target.to_string());
                text += &format!(
                    "The commands of this report take the password of {target} from {variable}.\n"
                );
            }
        }

        text += &format!("\n{}{}\n", self.one_sided_lines(), self.sum());
        text + &self.names() + &self.remarks()
    }

    /// These lines can be copied into a file for --accept.
    fn names(&self) -> String {
        let (others, known) = self.others_and_known();
        let features = self.unaccepted_features().filter_map(LeftOut::kind);
        let mut text = String::from_iter(features.map(|kind| format!("  {kind}\n")));
        text.extend(others.iter().map(|difference| self.name(difference)));
        if !known.is_empty() {
            text += &format!(
                "  # Known bugs of RabbitMQ {}, which --accept-known accepts:\n",
                self.series
            );
            text.extend(known.iter().map(|difference| self.name(difference)));
        }
        text
    }

    /// A difference that has neither a page nor a row gets its command here.
    fn name(&self, difference: &Difference) -> String {
        let kind = &difference.kind;
        let sequences = difference.sequences;
        let mut text = format!("  {kind:<60} # in {sequences} of {}", self.sequences);
        if !difference.is_reduced {
            text += ", not fully reduced";
        }

        let explanation = match (difference.known, difference.section) {
            _ if self.is_repetition => return text + "\n",
            (Some(bug), _) => bug.to_owned(),
            (None, Section::Unreduced) => {
                from_first_difference(&difference.answers, WIDTH / 5).join(" | ")
            }
            (None, Section::ValidInput | Section::EdgeValueOrWording) => return text + "\n",
        };
        let repeat = escape::line(&difference.repeat);
        format!("{text}: {explanation}\n    # repeat: {repeat}\n")
    }

    fn others_and_known(&self) -> (Vec<&Difference>, Vec<&Difference>) {
        let differences = self.differences.iter();
        differences.partition(|difference| difference.known.is_none())
    }

    fn remarks(&self) -> String {
        let mut text = String::new();
        for Accepted { kind, sequences } in &self.accepted {
            text += &match sequences {
                0 => format!("accepted, but not seen: {kind}\n"),
                _ => format!("accepted: {kind}, in {sequences} of {}\n", self.sequences),
            };
        }
        for kind in &self.accepted_features {
            text += &format!("accepted: {kind}\n");
        }
        for AcceptedBug { known, sequences } in &self.accepted_known {
            let all = self.sequences;
            text += &format!("accepted as known, in {sequences} of {all}: {known}\n");
        }
        for LeftOut { feature, cause, .. } in &self.left_out {
            text += &format!("not compared, because {cause}: {feature}\n");
        }
        for (count, what) in [
            (
                self.by_timing,
                "went away at a slower pace, and do not count",
            ),
            (
                self.unexamined,
                "were not examined, and may be of other kinds",
            ),
        ] {
            if count > 0 {
                text += &format!("differences that {what}: {count}\n");
            }
        }
        text
    }

    fn has_accepted(&self) -> bool {
        self.accepted.iter().any(|accepted| accepted.sequences > 0)
            || !self.accepted_known.is_empty()
    }

    fn sum(&self) -> String {
        let found = match self.differences.len() {
            0 if self.error.is_some() => "the comparison is incomplete".to_owned(),
            0 if self.has_accepted() => "only accepted differences".to_owned(),
            0 if self.one_sided().next().is_some() => {
                "no difference in the features that both have".to_owned()
            }
            0 => "no difference".to_owned(),
            1 => "1 kind of difference".to_owned(),
            kinds => format!("{kinds} kinds of differences"),
        };

        let (others, known) = self.others_and_known();
        let share = match (others.len(), known.len()) {
            (_, 0) => String::new(),
            (0, _) => format!(", only from known bugs of RabbitMQ {}", self.series),
            (_, count) => format!(
                ", {count} of them from known bugs of RabbitMQ {}",
                self.series
            ),
        };

        let plural = if self.sequences == 1 { "" } else { "s" };
        format!(
            "{} sequence{plural} with {} steps and {} deliveries in {:.1} s: {found}{share}",
            self.sequences, self.steps, self.deliveries, self.seconds
        )
    }

    /// A case for the run itself, and one for each kind and for each feature that is left out.
    pub(super) fn junit(&self) -> Result<String, quick_junit::SerializeError> {
        let mut cases = Cases::new("compare", self.error.as_deref());
        for difference in &self.differences {
            cases.failed(&difference.kind, difference.summary, self.page(difference));
        }
        for Accepted { kind, sequences } in &self.accepted {
            cases.skipped(kind, &format!("accepted; sequences: {sequences}"));
        }
        for AcceptedBug { known, sequences } in &self.accepted_known {
            cases.skipped(known, &format!("accepted as known; sequences: {sequences}"));
        }
        for left_out in &self.left_out {
            cases.skipped(left_out.feature, &left_out.reason);
        }
        cases.into_xml(&self.labels().join(" with "), self.seconds)
    }
}

/// Both texts, from the first word in which they differ.
fn from_first_difference([one, other]: &[String; 2], width: usize) -> [String; 2] {
    let pairs = one.split_inclusive(' ').zip(other.split_inclusive(' '));
    let start = pairs
        .take_while(|(one, other)| one == other)
        .map(|(word, _)| word.len())
        .sum();
    [one, other].map(|text| cut(&text[start..], width))
}

/// The command, with the brokers of this run.
fn command(pair: &Pair, targets: &[Target]) -> String {
    let quote = |url: String| shlex::try_quote(&url).unwrap_or_default().into_owned();
    let urls = targets.iter().map(Target::url).map(quote);
    let mut words = vec![urls.collect::<Vec<String>>().join(" --with ")];
    if pair.with.is_none() {
        words.push(format!("--like={}", pair.like()));
    }
    format!("amqp-conformance compare {}", words.join(" "))
}

/// The options that play this case again.
fn options(pair: &Pair, case: &Case) -> String {
    let steps: Vec<String> = case.steps.iter().flatten().map(usize::to_string).collect();
    let features: Vec<&str> = case.features.iter().copied().collect();
    let mut words = vec![match case.steps {
        Some(_) => format!("--seed={} --steps={}", case.seed, steps.join(",")),
        None => format!("--seed={} --sequences=1", case.seed),
    }];
    words.push(format!("--only={}", features.join(",")));
    if case.queue_types == QueueTypes::Unnamed {
        words.push(format!("--without={QUEUE_TYPE}"));
    }
    if pair.timeout_factor != 1.0 {
        words.push(format!("--timeout-factor={}", pair.timeout_factor));
    }
    words.join(" ")
}
