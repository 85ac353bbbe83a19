//! Runs generated conversations against a broker, and reduces those that fail.

mod case;
pub(crate) mod command;
mod conversation;
mod findings;
mod sockets;

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use amqp_codec::conversation::{Failure, Reduction};
use futures_util::{StreamExt as _, stream};

use crate::broker::live::{Broker, Outage, PATIENCE};
pub(crate) use case::Case;
pub(crate) use conversation::Script;
use conversation::{Played, play};
pub(crate) use findings::{Cause, Finding, Findings};

/// A lost message shows as silence, and a reduction meets that many times.
const BRIEF_PATIENCE: Duration = Duration::from_millis(250);

pub(crate) struct Fuzzer<'a> {
    pub(crate) broker: Broker<'a>,
    /// Once set, no further conversation begins.
    pub(crate) interrupted: Cell<bool>,
    pub(crate) findings: RefCell<Findings>,
}

impl<'a> Fuzzer<'a> {
    pub(crate) fn new(broker: Broker<'a>) -> Self {
        Self {
            broker,
            interrupted: Cell::new(false),
            findings: RefCell::default(),
        }
    }

    /// Plays the script of each seed, until the failures have this many causes or there is an
    /// outage. The conversations under way go on, and may fail too.
    pub(crate) async fn search(
        &self,
        scripts: impl Iterator<Item = (u64, Script)>,
        jobs: usize,
        causes: usize,
    ) -> Result<(), Outage> {
        let is_done: Cell<bool> = Cell::new(false);
        let scripts = scripts.take_while(|_| !is_done.get() && !self.interrupted.get());
        let mut conversations = stream::iter(scripts)
            .map(async |(seed, script)| (play(&script, &self.broker, PATIENCE).await, seed, script))
            .buffer_unordered(jobs);
        let mut searched: Result<(), Outage> = Ok(());
        while let Some((played, seed, script)) = conversations.next().await {
            let mut findings = self.findings.borrow_mut();
            searched = searched.and(played.map(|played| findings.add(seed, script, played, jobs)));
            is_done.set(searched.is_err() || findings.causes.len() >= causes);
        }
        searched
    }

    /// Looks for a shorter conversation with one of these failures, for about this long.
    pub(crate) async fn reduce(
        &self,
        findings: &[Finding],
        time: Duration,
    ) -> Result<Option<Finding>, Outage> {
        let began = Instant::now();
        for finding in findings {
            let left: Duration = time.saturating_sub(began.elapsed());
            if let Some(reduced) = self.reduce_one(finding, left).await? {
                return Ok(Some(reduced));
            }
        }
        Ok(None)
    }

    async fn reduce_one(
        &self,
        finding: &Finding,
        time: Duration,
    ) -> Result<Option<Finding>, Outage> {
        let began = Instant::now();
        let script = |choices: &[u8]| Script {
            case: Case {
                choices: choices.to_vec(),
                ..finding.script.case.clone()
            },
            ..finding.script
        };
        let mut reduction = Reduction::new(&finding.script.case.choices, finding.failure.clone());
        while began.elapsed() < time
            && !self.interrupted.get()
            && let Some(choices) = reduction.candidate()
        {
            let played: Played = match play(&script(&choices), &self.broker, BRIEF_PATIENCE).await {
                Ok(played) => played,
                Err(outage) if reduction.choices() == finding.script.case.choices => {
                    return Err(outage);
                }
                Err(_) => break,
            };
            let is_only_slow: bool = played.timed_out && !finding.timed_out;
            reduction.report(if is_only_slow {
                Ok(None)
            } else {
                played.verdict
            });
        }
        let script: Script = script(reduction.choices());
        if script.case.choices == finding.script.case.choices {
            return Ok(None);
        }
        let (failure, timed_out): (Failure, bool) = match finding.timed_out {
            false => (reduction.failure().clone(), false),
            // The broker may only have been slower than the brief patience.
            true => {
                let played: Played = play(&script, &self.broker, PATIENCE).await?;
                let Err(failure) = played.verdict else {
                    return Ok(None);
                };
                (failure, played.timed_out)
            }
        };
        Ok(failure.is_like(&finding.failure).then_some(Finding {
            seed: finding.seed,
            script,
            failure,
            timed_out,
        }))
    }
}
