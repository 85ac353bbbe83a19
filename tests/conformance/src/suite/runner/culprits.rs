//! Finds out what the broker did not survive, by running checks alone.

use std::collections::VecDeque;
use std::rc::Rc;

use super::case::{Care, Case, Ran};
use super::progress::Progress;
use super::{Run, UNDER_WAY, teardown};
use crate::judge::report::label;
use crate::wire::incident::{Incident, Lost};
use crate::wire::transport::record::Leftover;

/// The broker was lost: which checks can have done it.
pub(super) struct Loss {
    pub(super) lost: Lost,
    /// Under way at its last sign of life.
    pub(super) under_way: Vec<Ran>,
    /// Begun after it.
    pub(super) later: Vec<Ran>,
}

impl Run {
    /// Runs the checks that can have done it again, each by itself, and puts those back into `cases` that cannot.
    pub(super) async fn find_culprits(
        self: &Rc<Self>,
        loss: Loss,
        cases: &mut VecDeque<Case>,
        progress: &mut Progress<'_>,
    ) {
        let (later, unconnected): (Vec<Ran>, Vec<Ran>) =
            loss.later.into_iter().partition(|ran| ran.reached);
        let mut incident = Incident {
            lost: loss.lost,
            under_way: loss.under_way.iter().map(Ran::label).collect(),
            later: later.iter().map(Ran::label).collect(),
            cleared: false,
            culprits: Vec::new(),
            not_restarted: self.restart().await,
        };
        let (under_way, all) = (loss.under_way.len(), loss.under_way.len() + later.len());
        // Those that began later are under suspicion until a culprit is known.
        let suspected =
            |at: usize, culprits: &[String]| at < under_way || (at < all && culprits.is_empty());
        let mut again = VecDeque::from(loss.under_way);
        again.extend(later.into_iter().chain(unconnected));
        let mut run = 0;
        if self.is_back().await {
            let leftovers = again
                .iter_mut()
                .flat_map(|it| std::mem::take(&mut it.leftovers))
                .collect();
            while suspected(run, &incident.culprits)
                && !self.ends()
                && let Some(before) = again.pop_front()
            {
                run += 1;
                if !progress.schedule.is_finished(&before.case) {
                    self.investigate(before.case, &mut incident, progress).await;
                }
            }
            incident.cleared = all > 0 && run == all && incident.culprits.is_empty();
            // Only now is it known whether the broker survives a clean-up.
            self.tidy(leftovers, &mut incident).await;
        } else if self.single
            && self.gone.get()
            && all == 1
            && let Some(mut ran) = again.pop_front()
        {
            if ran.did_it().is_none() {
                ran.lost = Some(incident.lost);
            }
            incident.culprits.extend(ran.did_it().map(|(_, name)| name));
            progress.record(ran);
        }
        for (at, ran) in (run..).zip(again) {
            let unknown = self.ends() && suspected(at, &incident.culprits);
            self.put_back(ran, unknown.then_some(UNDER_WAY), cases, progress);
        }
        progress.incidents.push(incident);
    }

    /// What becomes of a case that has met a lost broker, and has not run again. `doubt` says why its outcome does not count.
    fn put_back(
        &self,
        mut ran: Ran,
        doubt: Option<&str>,
        cases: &mut VecDeque<Case>,
        progress: &mut Progress<'_>,
    ) {
        // If the broker fell silent only in the teardown, the check has seen its rule kept.
        let stalled = ran
            .fault
            .take()
            .is_some_and(|it| teardown::is_silence(&it.failure));
        match (ran.outcome.is_ok(), doubt) {
            (true, _) if stalled => progress.record(ran),
            (_, Some(why)) => progress.record_not_run(ran.case, why),
            (true, None) => progress.record(ran),
            (false, None) if self.ends() => progress.record_not_run(ran.case, self.why()),
            (false, None) => cases.push_front(ran.case),
        }
    }

    /// Runs each case while nothing else runs, so that no restart is needed to tell what it does to the broker.
    pub(super) async fn each_alone(
        self: &Rc<Self>,
        cases: &mut VecDeque<Case>,
        progress: &mut Progress<'_>,
    ) {
        while !self.ends()
            && let Some(case) = cases.pop_front()
        {
            let mut incident = Incident {
                lost: Lost::StoppedServing,
                under_way: vec![label(case.check.name, case.chop)],
                later: Vec::new(),
                cleared: false,
                culprits: Vec::new(),
                not_restarted: None,
            };
            if let Some(lost) = self.investigate(case, &mut incident, progress).await {
                progress.incidents.push(Incident { lost, ..incident });
            }
        }
    }

    /// Runs a case by itself. If the broker does not survive, the basic checks of its methods show whether one of these
    /// is enough for that.
    async fn investigate(
        self: &Rc<Self>,
        case: Case,
        incident: &mut Incident,
        progress: &mut Progress<'_>,
    ) -> Option<Lost> {
        let mut ran = self.alone(case, incident).await;
        let lost = ran.did_it().map(|(lost, _)| lost);
        let mut leftovers = Vec::new();
        if lost.is_some() {
            leftovers.append(&mut ran.leftovers);
        }
        for basic in ran.used.iter().filter(|_| ran.lost.is_some()) {
            if let Some(case) = progress
                .schedule
                .unfinished_basic((basic, ran.case.chop))
                .filter(|_| !self.ends())
            {
                let mut basic = self.alone(case, incident).await;
                let fatal = basic.lost.is_some();
                leftovers.append(&mut basic.leftovers);
                progress.record(basic);
                if fatal {
                    break;
                }
            }
        }
        progress.record(ran);
        self.tidy(leftovers, incident).await;
        lost
    }

    async fn alone(self: &Rc<Self>, case: Case, incident: &mut Incident) -> Ran {
        let ran = Rc::clone(self).case(case, Care::Always).await;
        if let Some((_, name)) = ran.did_it() {
            incident.culprits.push(name);
            incident.not_restarted = self.restart().await;
            self.is_back().await;
        }
        ran
    }

    /// Deletes what stayed behind when the broker was lost. If the broker does not survive that, no check must be blamed.
    async fn tidy(&self, leftovers: Vec<Leftover>, incident: &mut Incident) {
        if !self.gone.get()
            && let Some(fault) = self.clean_up_again(leftovers).await
            && fault.lost.is_some()
        {
            incident.not_restarted = self.restart().await;
            self.is_back().await;
        }
    }
}
