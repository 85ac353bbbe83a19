//! The totals of a run, and whether it has passed.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::Ordering;

use crate::seed::Seed;
use crate::verdict::Finding;

/// A slow machine gets more time, until it has done enough or has run this many seeds.
const SEEDS_IN_OVERTIME: usize = 30;
/// The number of faults whose frames are printed.
const FAULTS_WITH_FRAMES: usize = 3;

/// Steps and messages count only in seeds that have passed.
#[derive(Default)]
pub(crate) struct Summary {
    seeds: usize,
    passed: usize,
    steps: usize,
    confirmed: usize,
    delivered: usize,
    apart: BTreeMap<&'static str, usize>,
    faults: Vec<String>,
}

impl Summary {
    /// `variables` are those that a repetition of the seed needs besides its number.
    pub(crate) fn add(&mut self, variables: &str, seed: &Seed) {
        self.seeds += 1;
        match seed.verdict.finding() {
            None => {
                self.passed += 1;
                self.steps += seed.steps.load(Ordering::Relaxed);
                self.confirmed += seed.ledger.confirmed();
                self.delivered += seed.ledger.delivered();
            }
            Some(Finding::Apart(reason)) => *self.apart.entry(reason).or_default() += 1,
            Some(Finding::Fault { channel, text }) => {
                let fault = format!("{variables}AMQP_WORKLOAD_SEED={}: {text}", seed.number);
                if self.faults.len() < FAULTS_WITH_FRAMES {
                    println!("{fault}\n{}", seed.frames.tail(channel));
                }
                self.faults.push(fault);
            }
        }
    }

    pub(crate) fn needs_more_seeds(&self) -> bool {
        self.faults.is_empty()
            && self.seeds < SEEDS_IN_OVERTIME
            && (self.did_little() || self.is_mostly_apart())
    }

    pub(crate) fn check(&self) {
        assert!(self.faults.is_empty(), "{}", self.faults.join("\n"));
        assert!(!self.is_mostly_apart(), "too many seeds are counted apart");
        assert!(!self.did_little(), "the workload did almost nothing");
    }

    fn did_little(&self) -> bool {
        self.passed < 2 || self.steps < 500 || self.confirmed < 200 || self.delivered < 100
    }

    fn is_mostly_apart(&self) -> bool {
        self.passed * 4 < self.seeds
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} seeds, {} failed, {} passed with {} steps, {} confirmed and {} delivered messages",
            self.seeds,
            self.faults.len(),
            self.passed,
            self.steps,
            self.confirmed,
            self.delivered
        )?;
        for (reason, seeds) in &self.apart {
            write!(f, "\n  {seeds} counted apart: {reason}")?;
        }
        Ok(())
    }
}
