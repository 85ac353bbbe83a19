//! Runs checks side by side, each in a task of its own and under its own deadline, cleans up after each, and finds out
//! which one it was when the broker does not survive.

mod blame;
mod case;
mod culprits;
mod exchanges;
mod extensions;
mod progress;
mod refused;
mod schedule;
mod teardown;

use std::cell::Cell;
use std::cmp::Reverse;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use tokio::task::{JoinSet, LocalSet};
use tokio::time::Instant;

use crate::broker::control::Control;
use crate::broker::preflight;
use crate::judge::check::Check;
use crate::judge::profile::Profile;
use crate::judge::report::CheckResult;
#[cfg(doc)]
use crate::judge::verdict::Verdict;
use crate::suite::checks;
use crate::wire::basics::{Defects, LAST};
use crate::wire::extension::Unannounced;
use crate::wire::failure::ALARM;
use crate::wire::incident::{Incident, Lost};
use crate::wire::target::Target;
use crate::wire::transport::Chop;
use crate::wire::transport::record::Life;

use case::{Care, Case, Ran};
use culprits::Loss;
use progress::Progress;
use refused::Refused;
use teardown::TeardownDefects;

pub use crate::judge::status::{BROKER_GONE, INTERRUPTED, PANIC, UNDER_WAY};

/// How checks are run.
#[derive(Debug, Clone)]
pub struct Options {
    /// How many at once.
    pub jobs: usize,
    /// What every deadline is multiplied with.
    pub timeout_factor: f64,
    /// Whether each check runs a second time with its messages sent in pieces.
    pub chop: bool,
    /// Whether checks that hurt a shared broker run too, and heavy checks run at their full size.
    pub hurt: bool,
    /// Who does to the broker what no client can.
    pub control: Option<Control>,
    /// How long a broker that was lost may take to come back, before `timeout_factor`. `None`: nobody looks whether it is
    /// still there, and no check runs to take the blame for another.
    pub patience: Option<Duration>,
    /// Who starts a broker again that was lost: asked for `restart`.
    pub restart: Option<Control>,
    /// Once set, no further check is begun, and a broker that was lost is not waited for.
    pub interrupted: Rc<Cell<bool>>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            jobs: 16,
            timeout_factor: 1.0,
            chop: false,
            hurt: false,
            control: None,
            patience: Some(Duration::from_secs(15)),
            restart: None,
            interrupted: Rc::default(),
        }
    }
}

/// What a run has found.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Found {
    /// What became of the checks, in their order.
    pub results: Vec<CheckResult>,
    /// The times that the broker was lost.
    pub incidents: Vec<Incident>,
    /// The capabilities of the extensions that the broker has and does not announce.
    pub unannounced: Vec<&'static str>,
}

/// Runs the checks; `done` is told of each result as soon as it is certain.
///
/// Checks that hurt or move many megabytes run after all others, one at a time. Of the built-in
/// checks that declare exchanges, only a few run at once.
/// When a check sees nothing of the broker any more, a connection of
/// the runner's finds out whether the broker still declares, routes and gives out messages. If not, it is
/// [restarted](Options::restart), or waited for. The checks that were under way at its last sign of life then run again,
/// each by itself, and if none of them does it again those that began later: whose doing it was shows then, and that check
/// has failed. When the broker does not come back, these checks and what was not run have the verdict [`Verdict::NotRun`].
///
/// A fault in set-up or teardown has one result. A check that fails at a basic method, such as queue.bind, is compared
/// with the plainest check of that method. If that one fails in the same way, it is to blame, and the first check
/// [needs](CheckResult::needs) it. A fault in teardown that no check shows has a result such as
/// `queue.delete/in-teardown`, and a rule that only the observer sees broken has one such as
/// `observer/confirms`. Results that were not asked for come after the others.
///
/// When RabbitMQ says that a limit is reached, such as that of connections, fewer checks run at
/// once, and those that met it run again alone. One that needs more than the limit allows has the
/// verdict [`Verdict::NotRun`], with the broker's text as its [detail](CheckResult::detail).
///
/// A connection.blocked that no check has asked for ends the run. Nothing more is published, and
/// the checks that were under way or still to come have the verdict [`Verdict::NotRun`].
///
/// A heavy check runs small, unless it is [at its full size](Check::at_full_size) or the run may
/// [hurt](Options::hurt). A small run makes no deviation stale. A heavy check that meets a limit is
/// [`Verdict::Informational`]. What is [observed](CheckResult::observed) tells of both.
///
/// An extension that the broker does not announce is tried, and the plainest check of it decides whether the broker has
/// it. A check that is [newer than the profile](Profile::with_newer_checks) and does not pass counts as a deviation.
/// But neither its age nor its level excuses damage to a message: the profile has to list the check.
///
/// There is an end to it whatever the broker does. A broker is given up after the longest deadline of the checks that run
/// (a minute each unless they say otherwise; one that falls silent costs a few seconds of it), 40 s of teardown, 5 s to
/// see that it is gone, and `patience` with at most 5 s more to see that it is not back. One that is lost again and
/// again and always comes back costs each check at most twice that. `timeout_factor` multiplies all of these.
pub async fn run(
    checks: Vec<Rc<Check>>,
    target: &Target,
    profile: Option<&Profile>,
    options: &Options,
    done: impl FnMut(&CheckResult),
) -> Found {
    run_sharing_alarm(checks, &target.afresh(), profile, options, done).await
}

/// As [`run`], for a caller whose own connections to the target must stop at an alarm too.
pub(crate) async fn run_sharing_alarm(
    checks: Vec<Rc<Check>>,
    target: &Target,
    profile: Option<&Profile>,
    options: &Options,
    mut done: impl FnMut(&CheckResult),
) -> Found {
    // A profile that was not parsed has not met the checks yet.
    let profile = profile.map(|profile| profile.clone().dated(&checks::all()));
    let cases = cases(checks, options);
    let run = Rc::new(Run {
        id: format!("{:08x}", rand::random::<u32>()),
        target: Rc::new(target.clone()),
        options: options.clone(),
        life: Life::new(),
        begun: Cell::new(0),
        chop: Cell::new(Chop::All),
        served: Cell::new(true),
        gone: Cell::new(false),
        single: cases.len() == 1,
        defects: Default::default(),
        unannounced: Rc::default(),
        teardown_defects: TeardownDefects::default(),
    });
    let mut progress = Progress::new(&run, &cases, profile.as_ref(), &mut done);
    let (mut last, cases): (VecDeque<Case>, VecDeque<Case>) =
        cases.into_iter().partition(|case| case.check.name == LAST);
    let (mut alone, mut others): (VecDeque<Case>, VecDeque<Case>) = cases
        .into_iter()
        .partition(|case| case.check.hurts || case.check.is_large);
    let all = async {
        run.look().await;
        run.all(&mut others, options.jobs.max(1), &mut progress)
            .await;
        run.all(&mut alone, 1, &mut progress).await;
        run.each_alone(&mut last, &mut progress).await;
        run.all(&mut others, 1, &mut progress).await;
        run.sweep().await;
    };
    LocalSet::new().run_until(all).await;
    for case in others.into_iter().chain(alone).chain(last) {
        progress.record_not_run(case, run.why());
    }
    progress.finish()
}

/// How many cases there are: checks, twice those that are chopped too.
pub fn count(checks: &[Rc<Check>], options: &Options) -> usize {
    cases(checks.to_vec(), options).len()
}

fn cases(checks: Vec<Rc<Check>>, options: &Options) -> Vec<Case> {
    let chops: &[bool] = if options.chop {
        &[false, true]
    } else {
        &[false]
    };
    let mut cases: Vec<Case> = checks
        .into_iter()
        .filter(|check| options.hurt || !check.hurts)
        .flat_map(|check| chops.iter().map(move |chop| (Rc::clone(&check), *chop)))
        .enumerate()
        .map(|(order, (check, chop))| Case::new(order, check, chop))
        .collect();
    // Those that may take long begin first: the others run while they wait.
    cases.sort_by_key(|case| Reverse(case.check.deadline));
    cases
}

/// What the cases of a run have in common.
struct Run {
    id: String,
    target: Rc<Target>,
    options: Options,
    life: Rc<Life>,
    /// How many cases have been begun: each has names of its own.
    begun: Cell<usize>,
    /// What is sent in pieces by the cases that are chopped.
    chop: Cell<Chop>,
    /// The broker declared, routed and gave out a message when the run began: if it does not any more, it is lost.
    served: Cell<bool>,
    /// The broker was lost and has not come back: nothing is run any more.
    gone: Cell<bool>,
    /// There is one case: nobody else can have done what happens to the broker.
    single: bool,
    /// Of the cases that are whole, and of those that are chopped.
    defects: [Rc<Defects>; 2],
    unannounced: Rc<Unannounced>,
    teardown_defects: TeardownDefects,
}

/// What passes between an answer and the moment that its check learns of it.
const TOLERANCE: Duration = Duration::from_millis(100);

impl Run {
    /// What the broker can do when the run begins.
    async fn look(&self) {
        if self.options.chop && !preflight::takes_pieces(&self.target, self.factor()).await {
            self.chop.set(Chop::AfterTheHeader);
        }
        self.served.set(self.lost().await.is_none());
    }

    /// Runs cases, `jobs` at once, until there are no more or the run [ends early](Self::ends): the rest stays in `cases`.
    async fn all(
        self: &Rc<Self>,
        cases: &mut VecDeque<Case>,
        mut jobs: usize,
        progress: &mut Progress<'_>,
    ) {
        let mut refused = Refused::default();
        progress.schedule.put_urgent_first(cases);
        while !cases.is_empty() && !self.ends() {
            if let Some(loss) = self.until_lost(cases, jobs, &mut refused, progress).await {
                self.find_culprits(loss, cases, progress).await;
            }
            self.make_room(&mut refused).await;
            if cases.is_empty() && !refused.cases.is_empty() {
                cases.append(&mut refused.cases);
                jobs = 1;
            }
            progress.schedule.put_urgent_first(cases);
        }
        cases.append(&mut refused.cases);
    }

    /// Runs cases until there are no more, or the broker is lost.
    async fn until_lost(
        self: &Rc<Self>,
        cases: &mut VecDeque<Case>,
        mut jobs: usize,
        refused: &mut Refused,
        progress: &mut Progress<'_>,
    ) -> Option<Loss> {
        let mut running = JoinSet::new();
        let mut free_exchanges = exchanges::AT_ONCE;
        // Those that ended after the last sign of life: what they found is not certain yet.
        let mut recent: Vec<Ran> = Vec::new();
        let mut lost = None;
        // When the broker was last asked whether it still serves. It did.
        let mut asked = None;
        let care = if self.single {
            Care::UnlessFailed
        } else {
            Care::Never
        };
        loop {
            while lost.is_none()
                && running.len() < jobs
                && !self.ends()
                && let Some(case) = progress.schedule.next(cases, free_exchanges)
            {
                free_exchanges -= case.exchanges;
                running.spawn_local(Rc::clone(self).case(case, care));
            }
            match running.join_next().await {
                None => break,
                Some(Ok(ran)) => {
                    free_exchanges += ran.case.exchanges;
                    if ran.met_a_limit() {
                        jobs = running.len().clamp(1, jobs);
                    }
                    let Some(ran) = refused.sift(ran) else {
                        continue;
                    };
                    lost = lost.or(ran.did_it().map(|(lost, _)| lost));
                    let known = asked.is_some_and(|asked| ran.ended < asked);
                    if lost.is_none() && ran.may_be_the_end() && !known && !self.ends() {
                        asked = Some(std::time::Instant::now());
                        lost = self.lost().await;
                    }
                    recent.push(ran);
                }
                // The check itself runs in a task within this one: there is nothing of it that could panic here.
                Some(Err(error)) => std::panic::resume_unwind(error.into_panic()),
            }
            if lost.is_none() {
                let life = self.life.served.get();
                let certain = |ran: &mut Ran| {
                    ran.ended + TOLERANCE < life || asked.is_some_and(|asked| ran.ended < asked)
                };
                recent
                    .extract_if(.., certain)
                    .for_each(|ran| progress.record(ran));
            }
        }
        if lost.is_none() && !self.ends() {
            lost = self.lost().await;
        }
        let Some(lost) = lost else {
            recent.into_iter().for_each(|ran| progress.record(ran));
            return None;
        };
        let life = match lost {
            Lost::WentDown => self.life.spoke.get(),
            Lost::StoppedServing => self.life.served.get(),
        };
        let (later, until): (Vec<Ran>, Vec<Ran>) =
            recent.into_iter().partition(|ran| ran.began > life);
        let (under_way, before): (Vec<Ran>, Vec<Ran>) = until
            .into_iter()
            .partition(|ran| ran.ended + TOLERANCE >= life);
        before.into_iter().for_each(|ran| progress.record(ran));
        Some(Loss {
            lost,
            under_way,
            later,
        })
    }

    fn defects(&self, chop: bool) -> &Rc<Defects> {
        &self.defects[usize::from(chop)]
    }

    /// Nothing more is begun.
    fn ends(&self) -> bool {
        self.gone.get() || self.target.alarm.is_raised() || self.options.interrupted.get()
    }

    /// Why not.
    fn why(&self) -> &'static str {
        match self.gone.get() {
            true => BROKER_GONE,
            false if self.target.alarm.is_raised() => ALARM,
            false => INTERRUPTED,
        }
    }

    fn factor(&self) -> f64 {
        self.options.timeout_factor
    }

    /// Whether the broker is lost; never, where nobody is to look.
    async fn lost(&self) -> Option<Lost> {
        self.options.patience?;
        preflight::lost(&self.target, self.factor(), self.served.get()).await
    }

    /// Has the broker started again, if somebody can. Returns why that failed, if it did.
    async fn restart(&self) -> Option<String> {
        let restart = self.options.restart.as_ref()?;
        let vhost = self.target.vhost.to_string_lossy();
        restart.ask("restart", &vhost).await.err()
    }

    /// Waits until the broker is there again, no longer than it may take to restart; not at all once the run ends.
    async fn is_back(&self) -> bool {
        let patience = self.options.patience.unwrap_or_default();
        let deadline = Instant::now() + patience.mul_f64(self.factor());
        while !self.ends() {
            if self.lost().await.is_none() {
                return true;
            }
            if Instant::now() >= deadline {
                self.gone.set(true);
            }
            // Nobody tells when a port is open: it has to be asked for again and again.
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        false
    }
}
