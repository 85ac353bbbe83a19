//! Decides which check is to blame for each failure, so that a fault in set-up or teardown has one
//! result, under its own rule.
//!
//! If a case fails at a basic method, such as queue.bind, the basic check of that method is the
//! *suspect*, and the case waits for its result. If the suspect fails in the same way, it is the
//! *culprit*, and the result of the case only refers to it. Missing confirms, and a message count
//! that is always 0, are blamed in the same way. If the result of the culprit does not fail the
//! run, the cases that need it have that result too, and are never stale deviations. If a case has
//! found damage to a message, its culprit gets the mark for that, and fails unless it is listed.
//!
//! Other faults have no culprit. They fail every check that sees them, and make its known deviation
//! stale:
//!
//! - messages that are lost, changed, reordered or wrongly marked as redelivered;
//! - a wrong field in an answer, such as a reply code, the count in queue.purge-ok, or a message
//!   count that is one too high;
//! - a missing answer to a method that is not basic, such as queue.purge or basic.recover;
//! - a basic method that fails only at times, or only for one type of queue.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use amqp_codec::Table;
use amqp_codec::observer::Breach;

use super::case::{Case, CaseKey, Ran, is_basic};
use super::teardown::Fault;
use super::{Found, Run};
use crate::judge::extra_results::Action;
use crate::judge::profile::Profile;
use crate::judge::report::{Breaches, CheckResult, label};
use crate::judge::verdict::Verdict;
use crate::suite::catalog;
use crate::wire::basics::{Defect, LAST};
use crate::wire::event::SILENCE;
use crate::wire::failure::FailureKind;
use crate::wire::incident::Incident;

/// Turns the outcomes of cases into results.
pub(super) struct Blame<'a> {
    run: &'a Run,
    profile: Option<&'a Profile>,
    /// How many cases the user selected. They have the lowest orders.
    selected: usize,
    /// The order of the next result that belongs to no case.
    next_order: usize,
    /// Cases that wait for the result of their suspect.
    waiting: Vec<Ran>,
    basics: BTreeMap<CaseKey, BasicResult>,
    /// What the basic checks that are newer than the profile would count as otherwise, by order.
    unexcused: BTreeMap<usize, CheckResult>,
    /// The first fault of each action, or the first that the broker did not survive.
    teardown_faults: BTreeMap<Action, (Fault, CheckResult)>,
    breaches: Breaches,
    /// The results for the report, by order.
    results: BTreeMap<usize, CheckResult>,
    on_result: &'a mut dyn FnMut(&CheckResult),
}

/// The result of a basic check, with which the failures of other checks are compared.
struct BasicResult {
    result: CheckResult,
    /// What came instead of the answer to the check's own method.
    wrong_answer: Option<String>,
}

impl<'a> Blame<'a> {
    pub(super) fn new(
        run: &'a Run,
        profile: Option<&'a Profile>,
        selected: usize,
        next_order: usize,
        on_result: &'a mut dyn FnMut(&CheckResult),
    ) -> Self {
        Self {
            run,
            profile,
            selected,
            next_order,
            waiting: Vec::new(),
            basics: BTreeMap::new(),
            unexcused: BTreeMap::new(),
            teardown_faults: BTreeMap::new(),
            breaches: Breaches::default(),
            results: BTreeMap::new(),
            on_result,
        }
    }

    /// Judges a case. If its suspect has no result yet, keeps the case and returns the suspect.
    pub(super) fn judge_or_wait(&mut self, ran: Ran) -> Option<CaseKey> {
        let awaited: Option<CaseKey> = self
            .suspect(&ran)
            .filter(|suspect| !self.basics.contains_key(suspect));
        match awaited {
            Some(_) => self.waiting.push(ran),
            None => self.judge(ran),
        }
        awaited
    }

    pub(super) fn add_not_run(&mut self, case: Case, why: &str) {
        self.results.insert(case.order, case.not_run(why));
    }

    /// Keeps the fault until the run ends, because a later check may show the same one.
    pub(super) fn add_teardown_fault(&mut self, fault: Fault, ran: &Ran) {
        let older: Option<&Profile> = self
            .profile
            .filter(|profile| profile.predates(&fault.action.rule()))
            .or(self.older_profile(ran));
        let is_worse = |(known, result): &(Fault, CheckResult)| {
            let is_first_fatal: bool = known.lost.is_none() && fault.lost.is_some();
            let is_first_unexcused: bool = result.is_newer && older.is_none();
            is_first_fatal || is_first_unexcused
        };
        if self.teardown_faults.get(&fault.action).is_none_or(is_worse) {
            let result: CheckResult = ran
                .result_of(&fault, self.next_order, self.profile)
                .excused(older);
            self.next_order += 1;
            self.teardown_faults.insert(fault.action, (fault, result));
        }
    }

    /// Reports all that is left, and makes each incident name the results that took the blame.
    pub(super) fn finish(mut self, mut incidents: Vec<Incident>) -> Found {
        // The suspects of these cases have not run.
        while let Some(ran) = self.waiting.pop() {
            self.judge(ran);
        }
        let mut blamed_on: BTreeMap<String, String> = self
            .results
            .values()
            .filter_map(|result| Some((result.label(), label(result.needs()?, result.chopped))))
            .collect();
        for (fault, own_result) in mem::take(&mut self.teardown_faults).into_values() {
            let own_label: String = own_result.label();
            let result: CheckResult = self.teardown_culprit(&fault).unwrap_or(own_result);
            blamed_on.insert(own_label, result.label());
            self.report(result);
        }
        for result in mem::take(&mut self.breaches).into_results(self.next_order) {
            self.report(result);
        }
        for incident in &mut incidents {
            let mut seen: BTreeSet<&String> = BTreeSet::new();
            incident.culprits = incident
                .culprits
                .iter()
                .map(|culprit| blamed_on.get(culprit).unwrap_or(culprit))
                .filter(|culprit| seen.insert(*culprit))
                .cloned()
                .collect();
        }
        Found {
            results: self.results.into_values().collect(),
            incidents,
            unannounced: self.run.unannounced_capabilities(),
        }
    }

    fn judge(&mut self, ran: Ran) {
        let key @ (name, chop) = ran.case.key();
        let culprit: Option<CheckResult> = self.culprit(&ran);
        let is_fatal: bool = ran.lost.is_some() && culprit.is_none();
        let wrong_answer: Option<String> = ran
            .failed_basic
            .as_ref()
            .filter(|failed| failed.basic == name && culprit.is_none())
            .and_then(|failed| failed.found.clone());

        let result: CheckResult = self.make_result(ran, culprit);
        if result.order < self.selected || is_fatal {
            self.report(result.clone());
        }
        if !is_basic(name) {
            return;
        }

        // Later checks then avoid the method, or wait only briefly for its answer.
        if is_fatal || wrong_answer.as_deref() == Some(SILENCE) {
            let defect: Defect = if is_fatal {
                Defect::Fatal
            } else {
                Defect::Silent
            };
            self.run.defects(chop).borrow_mut().insert(name, defect);
        }
        let basic = BasicResult {
            result,
            wrong_answer,
        };
        self.basics.insert(key, basic);
        self.judge_cases_waiting_for(key);
    }

    fn judge_cases_waiting_for(&mut self, suspect: CaseKey) {
        let (ready, waiting): (Vec<Ran>, Vec<Ran>) = mem::take(&mut self.waiting)
            .into_iter()
            .partition(|ran| self.suspect(ran) == Some(suspect));
        self.waiting = waiting;
        for ran in ready {
            self.judge(ran);
        }
    }

    /// Makes the result of a case, reports its culprit, and notes what the observer has seen.
    fn make_result(&mut self, ran: Ran, culprit: Option<CheckResult>) -> CheckResult {
        let name: &str = ran.case.check.name;
        let older: Option<&Profile> = self.older_profile(&ran);
        let breaches: Vec<Breach> = ran.breaches.clone();
        let capabilities: Table<'static> = ran.capabilities.clone();
        // A broker that is lost delivers nothing, which says nothing about its messages.
        let damage = ran.damage.filter(|_| ran.lost.is_none());
        let lost_a_message = ran.lost_a_message;

        let mut result: CheckResult = ran.into_result(self.profile);
        let damage = damage.filter(|_| result.may_have_mark());
        let is_harmful = damage.is_some() || (lost_a_message && result.has_broken_its_rule());
        let is_unlisted_harm = is_harmful && !result.is_listed();
        if is_unlisted_harm {
            result.count_loss();
        }
        let older = older.filter(|_| !is_unlisted_harm);

        if let Some(mut culprit) = culprit {
            culprit.mark(damage);
            // Being newer than the profile is no excuse for breaking a check that it knows.
            if older.is_none() && result.verdict == Verdict::Failed {
                self.withdraw_excuse(&mut culprit);
            }
            if is_unlisted_harm {
                culprit.count_loss();
            }
            self.revise(&culprit);
            result.blame(&culprit);
            self.report(culprit);
        } else {
            result.mark(damage);
        }
        if older.is_some() && is_basic(name) {
            self.unexcused.insert(result.order, result.clone());
        }
        let result: CheckResult = result.excused(older);
        self.breaches.add(&breaches, &result, self.profile, |rule| {
            rule.labels.is_promised(&capabilities)
        });
        result
    }

    fn withdraw_excuse(&mut self, culprit: &mut CheckResult) {
        if let Some(unexcused) = self.unexcused.remove(&culprit.order) {
            *culprit = CheckResult {
                damage: culprit.damage,
                ..unexcused
            };
        }
    }

    /// Replaces the result of a basic check, for the report and for the cases to come.
    fn revise(&mut self, culprit: &CheckResult) {
        let basics = self.basics.values_mut().map(|basic| &mut basic.result);
        let copies = basics.chain(self.results.get_mut(&culprit.order));
        for copy in copies.filter(|copy| copy.order == culprit.order) {
            copy.clone_from(culprit);
        }
    }

    /// Reports a result once, however many failures it is blamed for.
    fn report(&mut self, result: CheckResult) {
        if let Entry::Vacant(entry) = self.results.entry(result.order) {
            (self.on_result)(&result);
            entry.insert(result);
        }
    }

    /// The basic check that may be to blame for the failure of a case.
    fn suspect(&self, ran: &Ran) -> Option<CaseKey> {
        let (name, chop) = ran.case.key();
        if ran.lost.is_some() {
            let defects = self.run.defects(chop).borrow();
            return ran
                .used
                .iter()
                .find(|basic| defects.get(*basic) == Some(&Defect::Fatal))
                .map(|basic| (*basic, chop));
        }
        let basic: &str = ran.failed_basic.as_ref()?.basic;
        let deviation = self.profile.and_then(|profile| profile.deviation(name));
        let is_explained: bool = ran.outcome.as_ref().is_err_and(|failure| {
            failure.kind == FailureKind::Unimplemented
                || deviation.is_some_and(|deviation| deviation.covers(&failure.found))
        });
        (basic != name && !is_explained).then_some((basic, chop))
    }

    /// The result of the suspect, if it has failed in the same way as the case.
    fn culprit(&self, ran: &Ran) -> Option<CheckResult> {
        let suspect: &BasicResult = self.basics.get(&self.suspect(ran)?)?;
        // A case that was cut short because the defect was known has no answer to compare.
        let is_same_fault: bool = ran
            .failed_basic
            .as_ref()
            .is_none_or(|failed| failed.found.is_none() || failed.found == suspect.wrong_answer);
        (ran.lost.is_some() || is_same_fault).then(|| suspect.result.clone())
    }

    /// The result of a check that shows the same fault as a teardown.
    fn teardown_culprit(&self, fault: &Fault) -> Option<CheckResult> {
        let basic: Option<&CheckResult> = self
            .basics
            .get(&(fault.action.basic(), false))
            .filter(|basic| basic.wrong_answer.is_some() || fault.lost.is_some())
            .map(|basic| &basic.result);
        let close_with_consumer: Option<&CheckResult> = self
            .results
            .values()
            .find(|result| result.check == LAST && fault.consumers);
        basic
            .into_iter()
            .chain(close_with_consumer)
            .find(|result| result.found.as_ref() == Some(&fault.failure.found))
            .cloned()
    }

    /// The profile, if the check is newer than it.
    fn older_profile(&self, ran: &Ran) -> Option<&'a Profile> {
        let check = &ran.case.check;
        // A check of one's own belongs to no edition.
        let has_tried = ran.unannounced && catalog::is_check_of_brokers(check.name);
        self.profile.filter(|profile| {
            profile.predates(check) || (has_tried && profile.predates_trying(check.name))
        })
    }
}
