//! What became of one check.

use amqp_codec::ReplyCode;
use serde::{Deserialize, Serialize};

use super::circumstance::{Circumstance, NEWER, UNSUPPORTED};
use super::stored::StoredResult;
use crate::judge::check::{Check, Level};
use crate::judge::harm::Harm;
use crate::judge::labels::Labels;
use crate::judge::profile::Profile;
use crate::judge::verdict::{IN_PART, Verdict};
use crate::output::escape;
use crate::output::progress::Progress;
use crate::wire::damage::Damage;
use crate::wire::ending::{Ended, Ending};
use crate::wire::event::END;
use crate::wire::failure::Failure;

/// What became of a check.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(from = "StoredResult")]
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
    /// the [`Report`](super::Report) has it, in the map `damage`.
    #[serde(skip)]
    pub damage: Option<Damage>,
    #[serde(skip)]
    pub(crate) circumstance: Option<Circumstance>,
    /// The check does not pass, and is newer than the profile.
    #[serde(skip)]
    pub(crate) is_newer: bool,
    /// Those of its check. A stored result has the default.
    #[serde(skip)]
    pub(crate) labels: Labels,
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

    /// The result of a check that needs what a client does not offer.
    pub(crate) fn unsupported(order: usize, check: &Check, what: &str) -> Self {
        Self {
            verdict: Verdict::Unimplemented,
            circumstance: Some(Circumstance::Unsupported),
            ..Self::not_run(order, check, what)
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
        result.excused(profile.filter(|profile| profile.predates(check)))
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
            circumstance: None,
            is_newer: false,
            labels: check.labels,
        }
    }

    /// The result as it counts against an `older` profile, if there is one: it fails no run.
    pub(crate) fn excused(mut self, older: Option<&Profile>) -> Self {
        let has_run: bool = self.verdict != Verdict::NotRun || self.is_limited();
        let Some(profile) = older.filter(|_| self.fails(true) && has_run) else {
            return self;
        };
        let reason = format!("{NEWER}{}", profile.edition_in_words());
        self.instead = None;
        self.is_newer = self.found.is_some();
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

    /// The broker may simply not have the feature. With a capability, the run has found that out.
    pub(crate) fn is_not_built(&self) -> bool {
        let lacks: bool = self.verdict == Verdict::Unimplemented
            || (self.verdict == Verdict::Extension && self.labels.promised_by.is_none());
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
        let known = self.verdict == Verdict::Deviation && !self.is_newer;
        let cut_off = self.verdict == Verdict::Extension && self.found.as_deref() == Some(END);
        let grave = cut_off || self.has_internal_error() || self.harm() == Harm::Messages;
        grave && !known && self.needs().is_none()
    }

    /// Whether it makes the run fail.
    pub(crate) fn fails(&self, strict: bool) -> bool {
        if self.is_limited() {
            // It counts no more than a failure of the check would.
            let binds: bool = matches!(self.level, Level::Must | Level::RabbitMq);
            return (strict || binds) && !self.is_newer;
        }
        let is_skipped = self.circumstance == Some(Circumstance::BareTcp);
        self.verdict.fails(strict) && !self.is_unsupported() && !is_skipped
    }

    /// The check needs more than a limit of the broker allows.
    pub(crate) fn is_limited(&self) -> bool {
        self.circumstance == Some(Circumstance::Limit)
    }

    /// The check has met a limit, so nothing is known about its rule, unless it or the profile
    /// expects just that.
    pub(crate) fn blame_limit(&mut self, text: String) {
        if !matches!(self.verdict, Verdict::Passed | Verdict::Deviation) {
            self.discard_outcome(Circumstance::Limit, Some(text));
        }
    }

    /// A heavy check has met this limit, which is the operator's choice and fails no run.
    pub(crate) fn cut_short_by(&mut self, limit: &str) {
        if self.verdict != Verdict::Deviation {
            self.verdict = Verdict::Informational;
            (self.expected, self.found, self.detail) = (None, None, None);
            self.forget_profile();
        }
        self.circumstance = None;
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
        let small = Circumstance::Small;
        self.observed = Some(match self.observed.take() {
            Some(note) => format!("{note}; {small}"),
            None => format!("{IN_PART}{small}"),
        });
        self.circumstance = Some(small);
    }

    pub(crate) fn is_small(&self) -> bool {
        self.circumstance == Some(Circumstance::Small)
    }

    /// The check needs bare TCP, and the run has TLS. That fails no run.
    pub(crate) fn skip_over_tls(&mut self) {
        self.discard_outcome(Circumstance::BareTcp, None);
    }

    fn discard_outcome(&mut self, why: Circumstance, detail: Option<String>) {
        self.verdict = Verdict::NotRun;
        (self.found, self.detail) = (Some(why.to_string()), detail);
        (self.expected, self.observed) = (None, None);
        self.circumstance = Some(why);
        self.forget_profile();
    }

    /// Neither an entry of the profile nor its age explains this result.
    pub(crate) fn forget_profile(&mut self) {
        (self.reason, self.instead) = (None, None);
        self.is_newer = false;
    }

    /// The check is about something that a client does not offer.
    pub(crate) fn is_unsupported(&self) -> bool {
        self.circumstance == Some(Circumstance::Unsupported)
    }

    pub(crate) fn count_in(&self, progress: &Progress, strict: bool) {
        if self.fails(strict) && self.verdict != Verdict::NotRun && self.needs().is_none() {
            progress.add_failure(&format!("{}: {}", self.verdict, self.check));
        }
        // The others were not selected.
        if self.order < progress.total() {
            progress.advance(false);
        }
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
        match &self.circumstance {
            Some(Circumstance::Needs(check)) => Some(check),
            _ => None,
        }
    }

    /// The check could not be set up. That fails a run no more than its cause does.
    pub(crate) fn blame(&mut self, culprit: &Self) {
        let detail = self
            .expected
            .take()
            .zip(self.found.take())
            .map(|(expected, found)| format!("expected {expected}, found {found}"));
        self.discard_outcome(Circumstance::Needs(culprit.check.clone()), detail);
        if !culprit.verdict.fails(false) {
            self.verdict = culprit.verdict;
        }
    }

    /// The check that has this result, and whether it is chopped. For a fault in teardown, the check before it.
    /// For a result of the observer, the check that it watched.
    pub(crate) fn repeated_by(&self) -> (&str, bool) {
        match &self.circumstance {
            Some(Circumstance::InTeardownOf(case) | Circumstance::During(case)) => {
                (&case.check, case.chopped)
            }
            _ => (&self.check, self.chopped),
        }
    }

    /// Makes this the result of a rule that was broken beside another check.
    pub(crate) fn seen(self, circumstance: Circumstance) -> Self {
        Self {
            observed: Some(circumstance.to_string()),
            circumstance: Some(circumstance),
            ..self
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
        escape::line(&line)
    }
}

pub(crate) fn label(check: &str, chopped: bool) -> String {
    match chopped {
        true => format!("{check} (chopped)"),
        false => check.to_owned(),
    }
}
