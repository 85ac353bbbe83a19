//! Records each case that ends, and schedules the basic checks that are needed to judge it.

use super::blame::Blame;
use super::case::{Case, CaseKey, Ran};
use super::schedule::Schedule;
use super::{Found, Run};
use crate::judge::profile::Profile;
use crate::judge::report::CheckResult;
use crate::wire::failure::ALARM;
use crate::wire::incident::Incident;

/// What a run has done and found so far.
pub(super) struct Progress<'a> {
    run: &'a Run,
    blame: Blame<'a>,
    pub(super) schedule: Schedule,
    pub(super) incidents: Vec<Incident>,
}

impl<'a> Progress<'a> {
    pub(super) fn new(
        run: &'a Run,
        selected: &[Case],
        profile: Option<&'a Profile>,
        on_result: &'a mut dyn FnMut(&CheckResult),
    ) -> Self {
        let schedule = Schedule::new(selected);
        let next_order: usize = schedule.first_free_order();
        Self {
            run,
            blame: Blame::new(run, profile, selected.len(), next_order, on_result),
            schedule,
            incidents: Vec::new(),
        }
    }

    /// Records the outcome of a case. Only the first record of each case counts.
    pub(super) fn record(&mut self, mut ran: Ran) {
        // Not even a pass counts: the check may have taken the alarm for the error that it expects.
        if self.run.target.alarm.is_raised() {
            return self.record_not_run(ran.case, ALARM);
        }
        if !self.schedule.mark_finished(&ran.case) {
            return;
        }
        if let Some(fault) = ran.fault.take() {
            self.run.teardown_defects.record(&fault);
            if fault.lost.is_none() {
                self.request_basic((fault.action.basic(), false));
            }
            self.blame.add_teardown_fault(fault, &ran);
        }
        if let Some(awaited) = self.blame.judge_or_wait(ran) {
            self.request_basic(awaited);
        }
    }

    pub(super) fn record_not_run(&mut self, case: Case, why: &str) {
        if self.schedule.is_selected(&case) && self.schedule.mark_finished(&case) {
            self.blame.add_not_run(case, why);
        }
    }

    pub(super) fn finish(self) -> Found {
        self.blame.finish(self.incidents)
    }

    fn request_basic(&mut self, key: CaseKey) {
        // `Options::patience` promises that without it, no check runs to take another's blame.
        if self.run.options.patience.is_some() {
            self.schedule.request_basic(key);
        }
    }
}
