//! One check, from its start to the last trace of it.

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use amqp_codec::observer::Breach;
use amqp_codec::{ReplyCode, Table};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::teardown::{Fault, Teardown, TornDown};
use super::{Run, exchanges};
use crate::broker::context::{Context, PREFIX};
use crate::broker::size::Size;
use crate::judge::check::Check;
use crate::judge::profile::Profile;
use crate::judge::report::{CaseName, CheckResult, Circumstance, label};
use crate::judge::status::PANIC;
use crate::judge::verdict::Verdict;
use crate::suite::catalog;
use crate::wire::basics::{BASICS, FailedBasic, Usage};
use crate::wire::damage::Damage;
use crate::wire::ending::{Ended, Ending};
use crate::wire::extension::{NOT_ANNOUNCED, Trials};
use crate::wire::failure::{Failure, NOT_CLEANED_UP, TIMEOUT};
use crate::wire::incident::Lost;
use crate::wire::limit::SwitchedOff;
use crate::wire::transport::Chop;
use crate::wire::transport::record::{Leftover, Record};

/// Whether the broker is asked if it still serves, after the check and after each part of its teardown. The answers
/// tell who did it only while nothing else runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Care {
    Never,
    /// Unless the failure of the check is a reason to ask anyway.
    UnlessFailed,
    Always,
}

/// The name of a check, and whether it is chopped.
pub(super) type CaseKey = (&'static str, bool);

/// Whether this is the plainest check of a method that other checks need for their set-up.
pub(super) fn is_basic(check: &str) -> bool {
    BASICS.iter().any(|basic| basic.check == check)
}

/// One run of one check.
#[derive(Debug, Clone)]
pub(super) struct Case {
    pub(super) order: usize,
    pub(super) check: Rc<Check>,
    pub(super) chop: bool,
    /// How often it has met a limit of the broker.
    pub(super) refusals: u8,
    /// The most exchanges that it declares.
    pub(super) exchanges: usize,
}

impl Case {
    pub(super) fn new(order: usize, check: Rc<Check>, chop: bool) -> Self {
        Self {
            exchanges: exchanges::demand(check.name),
            order,
            check,
            chop,
            refusals: 0,
        }
    }

    pub(super) fn key(&self) -> CaseKey {
        (self.check.name, self.chop)
    }

    /// What is known of a case that was not run, and why it was not.
    pub(super) fn not_run(self, why: &str) -> CheckResult {
        CheckResult {
            chopped: self.chop,
            ..CheckResult::not_run(self.order, &self.check, why)
        }
    }
}

impl Run {
    /// Runs one check and its teardown.
    pub(super) async fn case(self: Rc<Self>, case: Case, care: Care) -> Ran {
        self.wait_for_room(&case).await;
        self.begun.set(self.begun.get() + 1);
        if case.check.hurts {
            self.target.alarm.expect();
        }
        let record = self.record(case.chop);
        let chop = if case.chop {
            self.chop.get()
        } else {
            Chop::Nothing
        };
        let began = Instant::now();
        let size = match self.options.hurt {
            true => case.check.size.and(Some(Size::Full)),
            false => case.check.size,
        };
        let mut context = self.context(&record, chop);
        if catalog::is_check_of_brokers(case.check.name) {
            context = context.without_forwarding(&format!("{PREFIX}."));
        }
        let context = context.sized(size.unwrap_or(Size::Small));
        let outcome = attempt(&case.check, context, self.factor()).await;
        let outcome: Result<(), Failure> = record.ensure_no_flood().and(outcome);
        let took = began.elapsed();
        let damage = record.damage.get().filter(|_| outcome.is_err());
        if outcome.is_ok() {
            record.passed();
        }
        exchanges::assert_is_listed(&case.check, &record);
        let size_limit = record.size_limit.take().filter(|_| size.is_some());
        let limit: Option<String> = record.limit.take().or(size_limit);
        let outcome: Result<(), Failure> = match limit {
            Some(_) => outcome,
            None => self.unless_lacking(&case, &record, outcome).await,
        };
        let failure = outcome.as_ref().err();
        let unannounced =
            !record.trials.tried().is_empty() && failure.is_none_or(|it| it.found != NOT_ANNOUNCED);
        let failed_basic: Option<FailedBasic> = record
            .usage
            .failed_basic(failure)
            .filter(|_| limit.is_none());
        let used: Vec<&str> = record.usage.used_by(case.check.name);
        let careful = match care {
            Care::Never => false,
            Care::UnlessFailed => !failure.is_some_and(Failure::may_be_the_end),
            Care::Always => true,
        };
        let lost = if careful { self.lost().await } else { None };
        let teardown = Teardown::new(&self, &record, failure);
        let torn_down = match (lost, careful) {
            (Some(_), _) => TornDown {
                fault: None,
                transcript: record.transcript(),
                endings: record.endings(),
            },
            (None, true) => teardown.careful().run().await,
            (None, false) => teardown.run().await,
        };
        // They refer to the record, which would keep them open.
        record.open.take();
        let teardown_refused: bool = record.limit.take().is_some();
        Ran {
            capabilities: record.capabilities.take(),
            breaches: record.breaches(),
            case,
            size,
            outcome,
            failed_basic,
            used,
            unannounced,
            lost,
            limit,
            switched_off: record.switched_off.take(),
            teardown_refused,
            fault: torn_down
                .fault
                .filter(|fault| !teardown_refused || fault.lost.is_some()),
            reached: record.reached(),
            damage,
            lost_a_message: record.lost_a_message.get(),
            needs_bare_tcp: record.needs_bare_tcp.get(),
            began,
            ended: Instant::now(),
            observed: record.observed(),
            transcript: torn_down.transcript,
            endings: torn_down.endings,
            took,
            leftovers: record.leftovers.take(),
        }
    }

    pub(super) fn record(&self, chop: bool) -> Rc<Record> {
        let mut record = Record::new(Rc::clone(&self.life), Arc::clone(&self.target.alarm));
        record.usage = Usage::new(Rc::clone(self.defects(chop)));
        record.trials = Trials::new(Rc::clone(&self.unannounced));
        Rc::new(record)
    }

    pub(super) fn context(&self, record: &Rc<Record>, chop: Chop) -> Context {
        Context::new(
            Rc::clone(&self.target),
            self.options.control.clone(),
            Rc::clone(record),
            format!("amqp-conformance.{}.{}", self.id, self.begun.get()),
            chop,
            self.options.timeout_factor,
        )
        .hurting(self.options.hurt)
    }

    /// Deletes what could not be deleted when the broker was lost. It may be gone by now.
    pub(super) async fn clean_up_again(&self, leftovers: Vec<Leftover>) -> Option<Fault> {
        let record = self.record(false);
        record.leftovers.replace(leftovers);
        let torn_down = Teardown::new(self, &record, None).careful().run().await;
        record.open.take();
        torn_down.fault
    }
}

/// The check, in a task of its own so that its panic is its own failure.
async fn attempt(check: &Rc<Check>, mut context: Context, factor: f64) -> Result<(), Failure> {
    let deadline = check.deadline.mul_f64(factor);
    let check = Rc::clone(check);
    let mut task = JoinSet::new();
    task.spawn_local(async move {
        match timeout(deadline, check.run(&mut context)).await {
            Ok(outcome) => outcome,
            Err(_) => {
                let expected = format!("an end within {} s", deadline.as_secs_f64());
                let detail = "--timeout-factor gives a slow broker more time";
                Err(Failure::new(expected, TIMEOUT).detail(detail))
            }
        }
    });
    match task.join_next().await {
        Some(Ok(outcome)) => outcome,
        Some(Err(error)) => Err(Failure::new("a check without faults", PANIC).detail(error)),
        None => Ok(()),
    }
}

/// What became of a case.
pub(super) struct Ran {
    pub(super) case: Case,
    /// The size at which it ran, if it is a heavy check.
    pub(super) size: Option<Size>,
    pub(super) outcome: Result<(), Failure>,
    pub(super) failed_basic: Option<FailedBasic>,
    /// The basic checks of the methods that it sent.
    pub(super) used: Vec<&'static str>,
    /// It used an extension that the broker does not announce.
    pub(super) unannounced: bool,
    /// What the broker announced.
    pub(super) capabilities: Table<'static>,
    pub(super) breaches: Vec<Breach>,
    /// The broker was lost over the check itself.
    pub(super) lost: Option<Lost>,
    /// The broker's text, if the check itself has met a limit.
    pub(super) limit: Option<String>,
    /// The teardown has met one, which is no fault.
    teardown_refused: bool,
    switched_off: Option<SwitchedOff>,
    pub(super) fault: Option<Fault>,
    /// The broker accepted a connection of the check.
    pub(super) reached: bool,
    pub(super) began: Instant,
    pub(super) ended: Instant,
    pub(super) damage: Option<Damage>,
    pub(super) lost_a_message: bool,
    needs_bare_tcp: bool,
    observed: Option<String>,
    transcript: String,
    endings: Vec<Ended>,
    took: Duration,
    /// What is still to be deleted.
    pub(super) leftovers: Vec<Leftover>,
}

impl Ran {
    pub(super) fn label(&self) -> String {
        label(self.case.check.name, self.case.chop)
    }

    /// Whether the broker has survived, and has refused something because of a limit.
    pub(super) fn met_a_limit(&self) -> bool {
        (self.limit.is_some() || self.teardown_refused) && self.did_it().is_none()
    }

    /// Whether the broker may be lost.
    pub(super) fn may_be_the_end(&self) -> bool {
        self.fault.is_some() || self.outcome.as_ref().is_err_and(Failure::may_be_the_end)
    }

    /// The broker is known to be lost over this case: how, and the name of what did it.
    pub(super) fn did_it(&self) -> Option<(Lost, String)> {
        let teardown = self
            .fault
            .as_ref()
            .and_then(|it| Some((it.lost?, it.action.name().to_owned())));
        self.lost.map(|lost| (lost, self.label())).or(teardown)
    }

    /// A fault in its teardown, as a result of its own.
    pub(super) fn result_of(
        &self,
        fault: &Fault,
        order: usize,
        profile: Option<&Profile>,
    ) -> CheckResult {
        let ran = Self {
            case: Case::new(order, Rc::new(fault.action.rule()), false),
            size: None,
            outcome: Err(fault.failure.clone()),
            failed_basic: None,
            used: Vec::new(),
            capabilities: Table::EMPTY,
            breaches: Vec::new(),
            lost: None,
            limit: None,
            switched_off: None,
            lost_a_message: false,
            needs_bare_tcp: false,
            fault: None,
            observed: None,
            transcript: self.transcript.clone(),
            endings: Vec::new(),
            leftovers: Vec::new(),
            ..*self
        };
        let case = CaseName {
            check: self.case.check.name.to_owned(),
            chopped: self.case.chop,
        };
        ran.into_result(profile)
            .seen(Circumstance::InTeardownOf(case))
    }

    pub(super) fn into_result(self, profile: Option<&Profile>) -> CheckResult {
        let check = &self.case.check;
        let deviation = profile.and_then(|profile| profile.deviation(check.name));
        let failure = match (self.lost, self.outcome) {
            (Some(lost), outcome) => Some(Failure::fatal(lost, outcome.err())),
            // A profile may still know the fault of a clean-up under the name of the check.
            (None, Ok(()))
                if !self.leftovers.is_empty()
                    && deviation.is_some_and(|it| it.covers(NOT_CLEANED_UP)) =>
            {
                Some(Failure::new("a clean-up after the check", NOT_CLEANED_UP))
            }
            (None, outcome) => outcome.err(),
        };
        let mut result = CheckResult {
            chopped: self.case.chop,
            endings: self.endings,
            seconds: self.took.as_secs_f64(),
            transcript: self.transcript,
            ..CheckResult::unexcused(self.case.order, check, failure, self.observed, profile)
        };
        if check.labels.is_promised(&self.capabilities) {
            result.count_extension();
        }
        if let Some(switched_off) = &self.switched_off
            && self.lost.is_none()
            && result.verdict != Verdict::Deviation
        {
            return without_queue_type(result, switched_off);
        }
        match (self.limit, self.size) {
            _ if self.lost.is_some() => {}
            (Some(text), Some(_)) => result.cut_short_by(&text),
            (Some(text), None) => result.blame_limit(text),
            (None, Some(Size::Small)) => result.mark_as_small(),
            (None, Some(Size::Full) | None) => {}
        }
        if self.needs_bare_tcp && self.lost.is_none() {
            result.skip_over_tls();
        }
        result
    }
}

/// The result of a check whose queue type is switched off. That is the operator's choice, so it
/// is no internal error, and makes no deviation stale.
fn without_queue_type(mut result: CheckResult, switched_off: &SwitchedOff) -> CheckResult {
    let Failure {
        expected,
        found,
        detail,
        ..
    } = switched_off.failure();
    if result.instead.iter().flatten().any(|known| *known == found) {
        result.verdict = Verdict::Deviation;
    } else {
        result.verdict = match switched_off.queue_type {
            // Most checks use classic queues, so a run without them proves too little to pass.
            "classic" => Verdict::NotRun,
            _ => Verdict::Unimplemented,
        };
        result.forget_profile();
    }
    (result.expected, result.found) = (Some(expected), Some(found));
    (result.detail, result.observed) = (detail, None);

    let refusal = Ending::WrongCode(ReplyCode::INTERNAL_ERROR.0);
    result.endings.retain(|ended| ended.ending != refusal);
    result
}
