//! Decides which case runs next, and adds the basic checks that are needed to explain a failure.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::rc::Rc;

use super::case::{Case, CaseKey, is_basic};
use crate::suite::checks;

/// Which cases have finished, and which should run before all others.
pub(super) struct Schedule {
    /// The cases of all basic checks. Those that the user did not select run only if another check
    /// fails at their method.
    basics: BTreeMap<CaseKey, Case>,
    /// How many cases the user selected. They have the lowest orders.
    selected: usize,
    /// The basic checks that should run next.
    urgent: Vec<CaseKey>,
    /// All basic checks that were ever requested.
    requested: BTreeSet<CaseKey>,
    /// The orders of the cases that have run, or never will.
    finished: BTreeSet<usize>,
}

impl Schedule {
    pub(super) fn new(selected: &[Case]) -> Self {
        let mut basics: BTreeMap<CaseKey, Case> = BTreeMap::new();
        let basic_checks = checks::all()
            .into_iter()
            .filter(|check| is_basic(check.name));
        for check in basic_checks.map(Rc::new) {
            for chop in [false, true] {
                let extra = Case::new(selected.len() + basics.len(), Rc::clone(&check), chop);
                let same: Option<&Case> = selected.iter().find(|case| case.key() == extra.key());
                basics.insert(extra.key(), same.cloned().unwrap_or(extra));
            }
        }
        Self {
            basics,
            selected: selected.len(),
            urgent: Vec::new(),
            requested: BTreeSet::new(),
            finished: BTreeSet::new(),
        }
    }

    /// Takes the next case that needs at most `free_exchanges`. A basic check for which others wait
    /// comes first.
    pub(super) fn next(
        &mut self,
        cases: &mut VecDeque<Case>,
        free_exchanges: usize,
    ) -> Option<Case> {
        self.put_urgent_first(cases);
        cases.retain(|case| !self.is_finished(case));
        let fits = |case: &Case| case.exchanges <= free_exchanges;
        cases.remove(cases.iter().position(fits)?)
    }

    /// Makes a basic check urgent, unless it was requested before.
    pub(super) fn request_basic(&mut self, key: CaseKey) {
        if self.requested.insert(key) {
            self.urgent.push(key);
        }
    }

    /// Moves or adds the urgent basic checks to the front of `cases`.
    pub(super) fn put_urgent_first(&mut self, cases: &mut VecDeque<Case>) {
        for key in mem::take(&mut self.urgent) {
            let case: Option<Case> = match cases.iter().position(|case| case.key() == key) {
                Some(index) => cases.remove(index),
                // A case that was selected and is not in `cases` is already running.
                None => self
                    .unfinished_basic(key)
                    .filter(|case| !self.is_selected(case)),
            };
            if let Some(case) = case {
                cases.push_front(case);
            }
        }
    }

    pub(super) fn unfinished_basic(&self, key: CaseKey) -> Option<Case> {
        self.basics
            .get(&key)
            .filter(|case| !self.is_finished(case))
            .cloned()
    }

    /// Returns `false` if the case had already finished.
    pub(super) fn mark_finished(&mut self, case: &Case) -> bool {
        self.finished.insert(case.order)
    }

    pub(super) fn is_finished(&self, case: &Case) -> bool {
        self.finished.contains(&case.order)
    }

    pub(super) fn is_selected(&self, case: &Case) -> bool {
        case.order < self.selected
    }

    /// No case has this order, or a higher one.
    pub(super) fn first_free_order(&self) -> usize {
        self.selected + self.basics.len()
    }
}
