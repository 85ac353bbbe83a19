//! The results of a run, and who is to blame: a fault in set-up or teardown has one result, under its own rule.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

use amqp_codec::Table;
use amqp_codec::observer::Breach;

use super::case::{Case, Ran};
use super::teardown::{Action, Fault};
use super::{Found, Run};
use crate::basics::{BASICS, Defect, LAST};
use crate::checks;
use crate::event::SILENCE;
use crate::failure::FailureKind;
use crate::incident::Incident;
use crate::profile::Profile;
use crate::report::{Breaches, CheckResult, label};
use crate::verdict::Verdict;

/// The name of a check, and whether it is chopped.
type Key = (&'static str, bool);

/// What is known so far.
pub(super) struct Book<'a, F> {
    run: &'a Run,
    profile: Option<&'a Profile>,
    done: F,
    /// The cases of the basic checks. Those that were not selected run only if another check fails at their method.
    basics: BTreeMap<Key, Case>,
    /// The order of the first case that was not selected.
    selected: usize,
    next_order: usize,
    /// The basic checks that should run next, and all that were ever asked for.
    wanted: Vec<Key>,
    asked: BTreeSet<Key>,
    booked: BTreeSet<usize>,
    /// Cases that wait for the result of a basic check.
    held: Vec<Ran>,
    /// The results of the basic checks, with what they found instead of their own answer.
    judged: BTreeMap<Key, (CheckResult, Option<String>)>,
    /// What the basic checks that are newer than the profile would count as otherwise, by their order.
    unexcused: BTreeMap<usize, CheckResult>,
    /// The first fault of each action, or the first that the broker did not survive.
    faults: BTreeMap<Action, (Fault, CheckResult)>,
    breaches: Breaches,
    results: BTreeMap<usize, CheckResult>,
    pub(super) incidents: Vec<Incident>,
}

impl<'a, F: FnMut(&CheckResult)> Book<'a, F> {
    pub(super) fn new(run: &'a Run, cases: &[Case], profile: Option<&'a Profile>, done: F) -> Self {
        let is_basic = |name: &str| BASICS.iter().any(|it| it.check == name);
        let mut basics = BTreeMap::new();
        let mut next_order = cases.len();
        for check in checks::all()
            .into_iter()
            .filter(|it| is_basic(it.name))
            .map(Rc::new)
        {
            for chop in [false, true] {
                let selected = cases.iter().find(|it| it.key() == (check.name, chop));
                let extra = Case {
                    order: next_order,
                    check: Rc::clone(&check),
                    chop,
                };
                basics.insert(extra.key(), selected.cloned().unwrap_or(extra));
                next_order += 1;
            }
        }
        Self {
            run,
            profile,
            done,
            basics,
            selected: cases.len(),
            next_order,
            wanted: Vec::new(),
            asked: BTreeSet::new(),
            booked: BTreeSet::new(),
            held: Vec::new(),
            judged: BTreeMap::new(),
            unexcused: BTreeMap::new(),
            faults: BTreeMap::new(),
            breaches: Breaches::default(),
            results: BTreeMap::new(),
            incidents: Vec::new(),
        }
    }

    pub(super) fn has(&self, case: &Case) -> bool {
        self.booked.contains(&case.order)
    }

    /// The case of a basic check, unless it has run.
    pub(super) fn open_basic(&self, key: Key) -> Option<Case> {
        self.basics
            .get(&key)
            .filter(|case| !self.has(case))
            .cloned()
    }

    /// The next case to run. A basic check for which others wait comes first.
    pub(super) fn next(&mut self, cases: &mut VecDeque<Case>) -> Option<Case> {
        self.promote(cases);
        std::iter::from_fn(|| cases.pop_front()).find(|case| !self.has(case))
    }

    pub(super) fn promote(&mut self, cases: &mut VecDeque<Case>) {
        for key in std::mem::take(&mut self.wanted) {
            // One that was selected and is not in `cases` is under way.
            let case = match cases.iter().position(|it| it.key() == key) {
                Some(at) => cases.remove(at),
                None => self.open_basic(key).filter(|it| it.order >= self.selected),
            };
            case.into_iter().for_each(|case| cases.push_front(case));
        }
    }

    fn want(&mut self, key: Key) {
        if self.run.options.patience.is_some() && self.asked.insert(key) {
            self.wanted.push(key);
        }
    }

    pub(super) fn not_run(&mut self, case: Case, why: &str) {
        if case.order < self.selected && self.booked.insert(case.order) {
            self.results.insert(case.order, case.not_run(why));
        }
    }

    pub(super) fn ran(&mut self, mut ran: Ran) {
        if !self.booked.insert(ran.case.order) {
            return;
        }
        if let Some(fault) = ran.fault.take() {
            self.fault(fault, &ran);
        }
        match self.suspect(&ran) {
            Some(key) if !self.judged.contains_key(&key) => {
                self.want(key);
                self.held.push(ran);
            }
            _ => self.judge(ran),
        }
    }

    fn fault(&mut self, fault: Fault, ran: &Ran) {
        self.run.lessons.learn(&fault);
        if fault.lost.is_none() {
            self.want((fault.action.basic(), false));
        }
        let older = self.profile.filter(|it| it.predates(fault.action.name()));
        let older = older.or(self.older_profile(ran));
        let worse = |(known, result): &(Fault, CheckResult)| {
            (known.lost.is_none() && fault.lost.is_some()) || (result.is_newer() && older.is_none())
        };
        if self.faults.get(&fault.action).is_none_or(worse) {
            let result = ran.result_of(&fault, self.next_order, self.profile);
            let result = result.excused(older);
            self.next_order += 1;
            self.faults.insert(fault.action, (fault, result));
        }
    }

    /// The profile, if the check is newer than it.
    fn older_profile(&self, ran: &Ran) -> Option<&'a Profile> {
        let name = ran.case.check.name;
        self.profile
            .filter(|it| it.predates(name) || (ran.unannounced && it.predates_trying(name)))
    }

    /// The basic check whose fault the failure may be.
    fn suspect(&self, ran: &Ran) -> Option<Key> {
        let (name, chop) = ran.case.key();
        if ran.lost.is_some() {
            let fatal = |it: &&str| self.run.defects(chop).borrow().get(it) == Some(&Defect::Fatal);
            return ran
                .used
                .iter()
                .copied()
                .find(fatal)
                .map(|basic| (basic, chop));
        }
        let stumble = ran.stumble.as_ref().filter(|it| it.basic != name)?;
        let deviation = self.profile.and_then(|it| it.deviation(name));
        let explained = ran.outcome.as_ref().is_err_and(|failure| {
            failure.kind == FailureKind::Unimplemented
                || deviation.is_some_and(|it| it.covers(&failure.found))
        });
        (!explained).then_some((stumble.basic, chop))
    }

    /// The result of that check, if the fault is the same.
    fn culprit(&self, ran: &Ran) -> Option<CheckResult> {
        let (result, found) = self.judged.get(&self.suspect(ran)?)?;
        let own = ran.stumble.as_ref().and_then(|it| it.found.as_ref());
        (ran.lost.is_some() || own.is_none() || own == found.as_ref()).then(|| result.clone())
    }

    fn judge(&mut self, ran: Ran) {
        let key @ (name, chop) = ran.case.key();
        let culprit = self.culprit(&ran);
        let stumble = ran
            .stumble
            .clone()
            .filter(|it| it.basic == name && culprit.is_none());
        let found = stumble.and_then(|it| it.found);
        let fatal = ran.lost.is_some() && culprit.is_none();
        let older = self.older_profile(&ran);
        let breaches: Vec<Breach> = ran.breaches.clone();
        let capabilities: Table<'static> = ran.capabilities.clone();
        let mut result = ran.into_result(self.profile);
        if let Some(culprit) = culprit {
            self.blame(&mut result, culprit, older.is_none());
        }
        if older.is_some() && self.basics.contains_key(&key) {
            self.unexcused.insert(result.order, result.clone());
        }
        let result = result.excused(older);
        self.breaches.add(&breaches, &result, self.profile, |rule| {
            rule.labels.is_promised(&capabilities)
        });
        if result.order < self.selected || fatal {
            self.publish(result.clone());
        }
        if !self.basics.contains_key(&key) {
            return;
        }
        if fatal || found.as_deref() == Some(SILENCE) {
            let defect = if fatal { Defect::Fatal } else { Defect::Silent };
            self.run.defects(chop).borrow_mut().insert(name, defect);
        }
        self.judged.insert(key, (result, found));
        let (released, held) = std::mem::take(&mut self.held)
            .into_iter()
            .partition::<Vec<_>, _>(|it| self.suspect(it) == Some(key));
        self.held = held;
        released.into_iter().for_each(|ran| self.judge(ran));
    }

    /// A culprit that is newer than the profile loses its excuse if it breaks a check that the profile `knows`.
    fn blame(&mut self, result: &mut CheckResult, mut culprit: CheckResult, knows: bool) {
        if knows
            && result.verdict == Verdict::Failed
            && let Some(unexcused) = self.unexcused.get(&culprit.order)
        {
            culprit = unexcused.clone();
            let published = self.results.entry(culprit.order);
            published.and_modify(|it| it.clone_from(&culprit));
        }
        result.blame(&culprit);
        self.publish(culprit);
    }

    fn publish(&mut self, result: CheckResult) {
        if !self.results.contains_key(&result.order) {
            (self.done)(&result);
            self.results.insert(result.order, result);
        }
    }

    /// The check that shows the same fault as a teardown.
    fn shown_by(&self, fault: &Fault) -> Option<CheckResult> {
        let same = |it: &&CheckResult| it.found.as_ref() == Some(&fault.failure.found);
        let basic = self.judged.get(&(fault.action.basic(), false));
        let basic = basic.filter(|(_, found)| found.is_some() || fault.lost.is_some());
        let last = self
            .results
            .values()
            .find(|it| it.check == LAST && fault.consumers);
        basic
            .map(|it| &it.0)
            .into_iter()
            .chain(last)
            .find(same)
            .cloned()
    }

    pub(super) fn finish(mut self) -> Found {
        // Their basic check has not run.
        while let Some(ran) = self.held.pop() {
            self.judge(ran);
        }
        let blocked = self
            .results
            .values()
            .filter_map(|it| Some((it.label(), label(it.needs()?, it.chopped))));
        let mut blamed: BTreeMap<String, String> = blocked.collect();
        for (fault, own) in std::mem::take(&mut self.faults).into_values() {
            let name = own.label();
            let result = self.shown_by(&fault).unwrap_or(own);
            blamed.insert(name, result.label());
            self.publish(result);
        }
        for result in std::mem::take(&mut self.breaches).into_results(self.next_order) {
            self.publish(result);
        }
        for incident in &mut self.incidents {
            let mut seen = BTreeSet::new();
            let culprits = incident
                .culprits
                .iter()
                .map(|it| blamed.get(it).unwrap_or(it));
            incident.culprits = culprits.filter(|it| seen.insert(*it)).cloned().collect();
        }
        Found {
            results: self.results.into_values().collect(),
            incidents: self.incidents,
        }
    }
}
