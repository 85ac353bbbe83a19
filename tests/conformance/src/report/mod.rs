//! What a run has found, for people and for programs.

mod breaches;
mod document;
mod html;
mod junit;
mod profile;
mod risk;
mod stored;
pub(crate) mod text;

use std::collections::BTreeMap;

use amqp_codec::ReplyCode;
use serde::{Deserialize, Serialize};

use crate::catalog;
use crate::check::{Check, Level};
use crate::damage::Damage;
use crate::edition;
use crate::ending::{Ended, Ending};
use crate::event::END;
use crate::failure::Failure;
use crate::harm::Harm;
use crate::incident::Incident;
use crate::profile::Profile;
use crate::verdict::{IN_PART, Verdict};

pub(crate) use breaches::Breaches;
pub use document::{document, summary};
pub use html::matrix;
pub use junit::junit;
pub use profile::first_profile;
use stored::StoredReport;
pub use text::{causes, failure, table};

/// What is found of a check that could not be set up begins with this. The name of the check that is to blame follows.
const NEEDS: &str = "needs ";
/// What is observed of a fault in teardown begins with this. The label of the check follows.
pub(crate) const AFTER: &str = "in the teardown of ";
/// The same, for a rule that the observer has seen broken.
const DURING: &str = "during ";
/// What is found of a check that needs what a client does not offer begins with this.
pub(crate) const UNSUPPORTED: &str = "unsupported";
/// The reason for the deviation of a check that the profile cannot know begins with this.
pub(crate) const NEWER: &str = "newer than the profile, which ";
/// What is found of a check that needs more than the operator allows. The detail is the broker's text.
const LIMIT: &str = "a limit of the broker";
/// Why a heavy check is checked only in part by default.
const SMALL: &str = "a heavy check runs small without --full-size";
/// What is found of a check that is skipped over TLS.
const BARE_TCP: &str = "it needs bare TCP";
/// The target of a run with a client.
pub(crate) const ADAPTER: &str = "adapter";

/// What became of a check.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CheckResult {
    /// Its place among the checks.
    #[serde(skip)]
    pub order: usize,
    /// Its name.
    pub check: String,
    /// Whether its messages were sent in pieces.
    pub chopped: bool,
    /// How much the rule binds.
    pub level: Level,
    /// Where the rule is from.
    pub source: String,
    /// The rule.
    pub rule: String,
    /// What it counts as.
    pub verdict: Verdict,
    /// What should have come, unless it did.
    pub expected: Option<String>,
    /// What came instead, in short.
    pub found: Option<String>,
    /// What came instead, at length.
    pub detail: Option<String>,
    /// What the broker does where the specification is silent.
    pub observed: Option<String>,
    /// Of a known deviation: the profile's reason.
    pub reason: Option<String>,
    /// Of a known deviation: what the profile says the broker does instead.
    pub instead: Option<Vec<String>>,
    /// How its connections and channels ended.
    pub endings: Vec<Ended>,
    /// How long it took.
    pub seconds: f64,
    /// What was sent and received.
    pub transcript: String,
    /// What has happened to a message, if a check that guards messages has found that. In JSON,
    /// the [`Report`] has it, in the map `damage`.
    #[serde(skip)]
    pub damage: Option<Damage>,
}

impl CheckResult {
    /// What is known of a check that was not run, and why it was not.
    pub(crate) fn not_run(order: usize, check: &Check, why: &str) -> Self {
        Self {
            verdict: Verdict::NotRun,
            found: Some(why.to_owned()),
            ..Self::judge(order, check, None, None, None)
        }
    }

    /// The result of a check that has run, without what the runner knows: endings, time and transcript.
    pub(crate) fn judge(
        order: usize,
        check: &Check,
        failure: Option<Failure>,
        observed: Option<String>,
        profile: Option<&Profile>,
    ) -> Self {
        let mut result = Self::unexcused(order, check, failure, observed, profile);
        if result.harm() == Harm::Messages && !result.is_listed() {
            result.count_loss();
            return result;
        }
        result.excused(profile.filter(|profile| profile.predates(check.name)))
    }

    /// As [`judge`](Self::judge), even if the check is newer than the profile.
    pub(crate) fn unexcused(
        order: usize,
        check: &Check,
        failure: Option<Failure>,
        observed: Option<String>,
        profile: Option<&Profile>,
    ) -> Self {
        let deviation = profile.and_then(|profile| profile.deviation(check.name));
        Self {
            order,
            check: check.name.to_owned(),
            chopped: false,
            level: check.level,
            source: check.source.to_string(),
            rule: check.rule.to_owned(),
            verdict: Verdict::of(check, failure.as_ref(), observed.is_some(), profile),
            expected: failure.as_ref().map(|it| it.expected.clone()),
            found: failure.as_ref().map(|it| it.found.clone()),
            detail: failure.and_then(|it| it.detail),
            observed,
            reason: deviation.map(|it| it.reason.clone()),
            instead: deviation.map(|it| it.instead.clone()),
            endings: Vec::new(),
            seconds: 0.0,
            transcript: String::new(),
            damage: None,
        }
    }

    /// The result as it counts against an `older` profile, if there is one: it fails no run.
    pub(crate) fn excused(mut self, older: Option<&Profile>) -> Self {
        let has_run: bool = self.verdict != Verdict::NotRun || self.is_limited();
        let Some(profile) = older.filter(|_| self.fails(true) && has_run) else {
            return self;
        };
        let how = match profile.names_its_edition() {
            true => "is of",
            false => "names no edition and is taken for",
        };
        let reason = format!("{NEWER}{how} edition {}", profile.edition());
        self.instead = None;
        (self.verdict, self.reason) = match (&self.found, &self.observed) {
            (Some(_), _) if self.is_limited() => (Verdict::NotRun, Some(reason)),
            (Some(_), _) => (Verdict::Deviation, Some(reason)),
            (None, Some(_)) => (Verdict::Informational, None),
            (None, None) => (Verdict::Passed, None),
        };
        self
    }

    /// Whoever announces or offers an extension has to get it right.
    pub(crate) fn count_extension(&mut self) {
        if self.verdict == Verdict::Extension {
            self.verdict = Verdict::Failed;
        }
    }

    /// The profile lists the check. An [excused](Self::excused) result no longer tells.
    pub(crate) fn is_listed(&self) -> bool {
        self.instead.is_some()
    }

    /// No level excuses damage to a message.
    pub(crate) fn count_loss(&mut self) {
        if let Verdict::Extension | Verdict::NonStrict = self.verdict {
            self.verdict = Verdict::Failed;
        }
    }

    /// The check does not pass, and is newer than the profile.
    pub(crate) fn is_newer(&self) -> bool {
        self.instead.is_none() && self.reason.as_ref().is_some_and(|it| it.starts_with(NEWER))
    }

    /// The broker may simply not have the feature. With a capability, the run has found that out.
    pub(crate) fn is_not_built(&self) -> bool {
        let lacks: bool = self.verdict == Verdict::Unimplemented
            || (self.verdict == Verdict::Extension
                && catalog::labels(&self.check).promised_by.is_none());
        lacks && !self.has_internal_error()
    }

    /// The broker closed a connection or a channel with 541.
    pub(crate) fn has_internal_error(&self) -> bool {
        let code = ReplyCode::INTERNAL_ERROR.0;
        let internal = [Ending::WrongCode(code), Ending::RightCode(code)];
        self.endings.iter().any(|it| internal.contains(&it.ending))
    }

    /// Whether people need to see it even if it does not fail the run.
    pub(crate) fn is_alarming(&self) -> bool {
        let known = self.verdict == Verdict::Deviation && !self.is_newer();
        let cut_off = self.verdict == Verdict::Extension && self.found.as_deref() == Some(END);
        let grave = cut_off || self.has_internal_error() || self.harm() == Harm::Messages;
        grave && !known && self.needs().is_none()
    }

    /// Whether it makes the run fail.
    pub(crate) fn fails(&self, strict: bool) -> bool {
        if self.is_limited() {
            // It counts no more than a failure of the check would.
            let binds: bool = matches!(self.level, Level::Must | Level::RabbitMq);
            return (strict || binds) && !self.is_newer();
        }
        let is_skipped: bool = self.found.as_deref() == Some(BARE_TCP);
        self.verdict.fails(strict) && !self.is_unsupported() && !is_skipped
    }

    /// The check needs more than a limit of the broker allows.
    pub(crate) fn is_limited(&self) -> bool {
        self.verdict == Verdict::NotRun && self.found.as_deref() == Some(LIMIT)
    }

    /// The check has met a limit, so nothing is known about its rule, unless it or the profile
    /// expects just that.
    pub(crate) fn blame_limit(&mut self, text: String) {
        if !matches!(self.verdict, Verdict::Passed | Verdict::Deviation) {
            self.discard_outcome(LIMIT, Some(text));
        }
    }

    /// A heavy check has met this limit, which is the operator's choice and fails no run.
    pub(crate) fn cut_short_by(&mut self, limit: &str) {
        if self.verdict != Verdict::Deviation {
            self.verdict = Verdict::Informational;
            (self.expected, self.found, self.detail) = (None, None, None);
            (self.reason, self.instead) = (None, None);
        }
        self.observed = Some(format!("{IN_PART}{limit}"));
    }

    /// A heavy check has run small. A known fault may need the full size, or look different without
    /// it, so its deviation is not stale.
    pub(crate) fn mark_as_small(&mut self) {
        self.verdict = match (self.verdict, &self.found) {
            (Verdict::StaleDeviation, Some(_)) => Verdict::Deviation,
            (Verdict::StaleDeviation, None) => Verdict::Informational,
            (verdict, _) => verdict,
        };
        self.observed = Some(match self.observed.take() {
            Some(note) => format!("{note}; {SMALL}"),
            None => format!("{IN_PART}{SMALL}"),
        });
    }

    pub(crate) fn is_small(&self) -> bool {
        let observed = self.observed.as_deref();
        observed.is_some_and(|note| note.ends_with(SMALL))
    }

    /// The check needs bare TCP, and the run has TLS. That fails no run.
    pub(crate) fn skip_over_tls(&mut self) {
        self.discard_outcome(BARE_TCP, None);
    }

    fn discard_outcome(&mut self, why: &str, detail: Option<String>) {
        self.verdict = Verdict::NotRun;
        (self.found, self.detail) = (Some(why.to_owned()), detail);
        (self.expected, self.observed) = (None, None);
        (self.reason, self.instead) = (None, None);
    }

    /// The check is about something that a client does not offer.
    pub(crate) fn is_unsupported(&self) -> bool {
        let found = self.found.as_deref().unwrap_or_default();
        self.verdict == Verdict::Unimplemented && found.starts_with(UNSUPPORTED)
    }

    /// The verdict, for people.
    pub(crate) fn word(&self) -> String {
        match self.is_unsupported() {
            true => UNSUPPORTED.to_owned(),
            false => self.verdict.to_string(),
        }
    }

    /// The part of the check's name before the slash.
    pub fn group(&self) -> &str {
        self.check.split('/').next().unwrap_or(&self.check)
    }

    /// The check's name, and whether its messages were sent in pieces.
    pub fn label(&self) -> String {
        label(&self.check, self.chopped)
    }

    /// The check that is to blame, if this one could not be set up. Nothing is known about its own rule then.
    pub fn needs(&self) -> Option<&str> {
        let found = self.found.as_deref().filter(|_| self.expected.is_none());
        found?.strip_prefix(NEEDS)
    }

    /// The check could not be set up. That fails a run no more than its cause does.
    pub(crate) fn blame(&mut self, culprit: &Self) {
        self.verdict = match culprit.verdict.fails(false) {
            true => Verdict::NotRun,
            false => culprit.verdict,
        };
        self.detail = self
            .expected
            .take()
            .zip(self.found.take())
            .map(|(expected, found)| format!("expected {expected}, found {found}"));
        self.found = Some(format!("{NEEDS}{}", culprit.check));
        (self.observed, self.reason, self.instead) = (None, None, None);
    }

    /// The check that has this result, and whether it is chopped. For a fault in teardown, the check before it.
    /// For a result of the observer, the check that it watched.
    pub(crate) fn repeated_by(&self) -> (&str, bool) {
        match self
            .observed
            .as_deref()
            .and_then(|it| it.strip_prefix(AFTER).or(it.strip_prefix(DURING)))
        {
            Some(label) => label
                .split_once(' ')
                .map_or((label, false), |(name, _)| (name, true)),
            None => (&self.check, self.chopped),
        }
    }

    /// What was found, in a line; empty for a check that passed.
    pub fn summary(&self) -> String {
        let found = self.found.as_ref().or(self.observed.as_ref());
        let mut line = match (&self.expected, found) {
            (Some(expected), Some(found)) => format!("expected {expected}, found {found}"),
            (_, found) => found.cloned().unwrap_or_default(),
        };
        if let Some(text) = self.detail.as_ref().filter(|_| self.is_limited()) {
            line.push_str(&format!(": {text}"));
        }
        if let Some(reason) = &self.reason {
            line.push_str(&format!(" ({reason})"));
        }
        crate::escape::line(&line)
    }
}

/// How many of these results there are for each thing that was found.
pub(crate) fn count_by_found<'a>(
    results: impl Iterator<Item = &'a CheckResult>,
) -> BTreeMap<&'a str, usize> {
    let mut counts = BTreeMap::new();
    for result in results {
        *counts
            .entry(result.found.as_deref().unwrap_or_default())
            .or_default() += 1;
    }
    counts
}

pub(crate) fn label(check: &str, chopped: bool) -> String {
    match chopped {
        true => format!("{check} (chopped)"),
        false => check.to_owned(),
    }
}

/// A whole run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(from = "StoredReport", into = "StoredReport")]
#[non_exhaustive]
pub struct Report {
    /// What the broker, or the client, calls itself: product and version.
    pub broker: String,
    /// Where the broker is, without the password. For a client it is `adapter`.
    pub target: String,
    /// The profile it was held against.
    pub profile: Option<String>,
    /// Whether everything counts, and not only what binds.
    pub strict: bool,
    /// How long the run took.
    pub seconds: f64,
    /// What became of each check.
    pub results: Vec<CheckResult>,
    /// The times that the broker was lost.
    pub incidents: Vec<Incident>,
    /// The edition of the suite that ran. A stored result of edition 1 or 2 does not name it.
    pub edition: Option<u32>,
    /// What the broker's queues have shown of limits that the run did not ask for.
    pub queue_limits: Vec<String>,
}

impl Report {
    /// A report of this edition of the suite, of a run that had no profile and was not strict.
    pub fn new(broker: String, target: String, results: Vec<CheckResult>) -> Self {
        Self {
            broker,
            target,
            profile: None,
            strict: false,
            seconds: 0.0,
            results,
            incidents: Vec::new(),
            edition: Some(edition::LATEST),
            queue_limits: Vec::new(),
        }
    }

    /// Whether a client was checked, and not a broker.
    pub(crate) fn is_of_client(&self) -> bool {
        self.target == ADAPTER
    }

    /// The heading of the column with this verdict.
    pub(crate) fn heading(&self, verdict: Verdict) -> String {
        match verdict == Verdict::Unimplemented && self.is_of_client() {
            true => UNSUPPORTED.to_owned(),
            false => verdict.to_string(),
        }
    }

    /// How many checks have this verdict.
    pub fn count(&self, verdict: Verdict) -> usize {
        let has = |result: &&CheckResult| result.verdict == verdict;
        self.results.iter().filter(has).count()
    }

    /// The results that make the run fail.
    pub fn failures(&self) -> impl Iterator<Item = &CheckResult> {
        let strict = self.strict;
        self.results
            .iter()
            .filter(move |result| result.fails(strict))
    }

    /// The checks that were not run; what is found says why.
    pub fn not_run(&self) -> impl Iterator<Item = &CheckResult> {
        let results = self.results.iter();
        results.filter(|result| result.verdict == Verdict::NotRun)
    }

    /// Why checks were not run, and how many for each reason.
    pub fn not_run_by_reason(&self) -> BTreeMap<&str, usize> {
        count_by_found(self.not_run())
    }

    /// The groups, in the order of the checks.
    pub fn groups(&self) -> Vec<&str> {
        let mut groups = Vec::new();
        for result in &self.results {
            if !groups.contains(&result.group()) {
                groups.push(result.group());
            }
        }
        groups
    }

    /// How the connections and channels of all checks ended, by kind: `40 as asked, 12 right code`.
    pub fn closings(&self) -> String {
        let mut kinds: BTreeMap<usize, (&str, usize)> = BTreeMap::new();
        for ended in self.results.iter().flat_map(|result| &result.endings) {
            let (at, name) = match ended.ending {
                Ending::AsAsked => (0, "as asked"),
                Ending::RightCode(_) => (1, "right code"),
                Ending::WrongCode(_) => (2, "wrong code"),
                Ending::Unclean => (3, "unclean"),
                Ending::Reset => (4, "reset"),
                Ending::NotEnded => (5, "not ended"),
            };
            kinds.entry(at).or_insert((name, 0)).1 += 1;
        }
        let kinds: Vec<String> = kinds
            .into_values()
            .map(|(name, count)| format!("{count} {name}"))
            .collect();
        kinds.join(", ")
    }
}
