//! Runs generated conversations against a broker until one fails, and reduces that one.

mod conversation;

use std::cell::Cell;
use std::io;
use std::time::{Duration, Instant};

use amqp_codec::conversation::{Failure, Reduction};
use futures_util::{StreamExt as _, stream};

use crate::target::Target;

pub(crate) use conversation::Script;
use conversation::{PATIENCE, Played};

/// A lost message shows as silence, and a reduction meets that many times.
const BRIEF_PATIENCE: Duration = Duration::from_millis(250);

pub(crate) struct Fuzzer<'a> {
    target: &'a Target,
    timeout_factor: f64,
    /// Once set, no further conversation begins.
    pub(crate) interrupted: Cell<bool>,
    pub(crate) passed: Cell<u64>,
    /// How many of those had a violation, which the broker answered correctly.
    pub(crate) answered: Cell<u64>,
    /// A clean-up has failed.
    pub(crate) has_leftovers: Cell<bool>,
}

/// A conversation that has failed.
pub(crate) struct Finding {
    pub(crate) seed: u64,
    pub(crate) script: Script,
    pub(crate) failure: Failure,
    /// The client has given up waiting.
    pub(crate) timed_out: bool,
}

impl<'a> Fuzzer<'a> {
    pub(crate) fn new(target: &'a Target, timeout_factor: f64) -> Self {
        Self {
            target,
            timeout_factor,
            interrupted: Cell::new(false),
            passed: Cell::new(0),
            answered: Cell::new(0),
            has_leftovers: Cell::new(false),
        }
    }

    /// Plays the script of each seed until one fails. Those under way go on, and may fail too.
    /// It is an error if none fails, but the broker does not accept a connection.
    pub(crate) async fn search(
        &self,
        scripts: impl Iterator<Item = (u64, Script)>,
        jobs: usize,
    ) -> io::Result<Vec<Finding>> {
        let has_failed: Cell<bool> = Cell::new(false);
        let scripts = scripts.take_while(|_| !has_failed.get() && !self.interrupted.get());
        let mut conversations = stream::iter(scripts)
            .map(async |(seed, script)| (self.play(&script, PATIENCE).await, seed, script))
            .buffer_unordered(jobs);
        let mut findings: Vec<Finding> = Vec::new();
        let mut refusal: Option<io::Error> = None;
        while let Some((played, seed, script)) = conversations.next().await {
            match played.map(|played| (played.verdict, played.timed_out)) {
                Ok((Ok(violation), _)) => {
                    self.passed.set(self.passed.get() + 1);
                    self.answered
                        .set(self.answered.get() + u64::from(violation.is_some()));
                }
                Ok((Err(failure), timed_out)) => findings.push(Finding {
                    seed,
                    script,
                    failure,
                    timed_out,
                }),
                Err(error) => refusal = Some(error),
            }
            has_failed.set(refusal.is_some() || !findings.is_empty());
        }
        match refusal {
            Some(error) if findings.is_empty() => Err(error),
            _ => Ok(findings),
        }
    }

    /// Looks for a shorter conversation with one of these failures, for about this long.
    pub(crate) async fn reduce(&self, findings: &[Finding], time: Duration) -> Option<Finding> {
        let began = Instant::now();
        for finding in findings {
            let left: Duration = time.saturating_sub(began.elapsed());
            if let Some(reduced) = self.reduce_one(finding, left).await {
                return Some(reduced);
            }
        }
        None
    }

    async fn reduce_one(&self, finding: &Finding, time: Duration) -> Option<Finding> {
        let began = Instant::now();
        let script = |choices: &[u8]| Script {
            choices: choices.to_vec(),
            ..finding.script
        };
        let mut reduction = Reduction::new(&finding.script.choices, finding.failure.clone());
        while began.elapsed() < time
            && !self.interrupted.get()
            && let Some(choices) = reduction.candidate()
            && let Ok(played) = self.play(&script(&choices), BRIEF_PATIENCE).await
        {
            let is_only_slow: bool = played.timed_out && !finding.timed_out;
            reduction.report(if is_only_slow {
                Ok(None)
            } else {
                played.verdict
            });
        }
        let script: Script = script(reduction.choices());
        if script.choices == finding.script.choices {
            return None;
        }
        let (failure, timed_out): (Failure, bool) = match finding.timed_out {
            false => (reduction.failure().clone(), false),
            // The broker may only have been slower than the brief patience.
            true => {
                let played: Played = self.play(&script, PATIENCE).await.ok()?;
                (played.verdict.err()?, played.timed_out)
            }
        };
        Some(Finding {
            seed: finding.seed,
            script,
            failure,
            timed_out,
        })
    }

    async fn play(&self, script: &Script, patience: Duration) -> io::Result<Played> {
        let played: Played =
            conversation::play(script, self.target, patience, self.timeout_factor).await?;
        if !played.is_cleaned_up {
            self.has_leftovers.set(true);
        }
        Ok(played)
    }
}
