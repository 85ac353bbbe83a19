//! The totals of a run, and whether it has passed.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::Ordering;

use crate::seed::Seed;
use crate::set_aside::{Reason, Shares};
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
    reserves: usize,
    shares: Shares,
    set_aside: BTreeMap<Reason, usize>,
    /// The messages that the audit has found in those seeds.
    audited: usize,
    faults: Vec<String>,
}

impl Summary {
    pub(crate) fn new(shares: Shares) -> Self {
        Summary {
            shares,
            ..Summary::default()
        }
    }

    /// `variables` are those that a repetition of the seed needs besides its number.
    pub(crate) fn add(&mut self, variables: &str, seed: &Seed) {
        self.seeds += 1;
        match seed.verdict.finding() {
            None => {
                self.passed += 1;
                self.steps += seed.steps.load(Ordering::Relaxed);
                self.confirmed += seed.ledger.confirmed();
                self.delivered += seed.ledger.delivered();
                self.reserves += seed.reserves.load(Ordering::Relaxed);
            }
            Some(Finding::SetAside(reason)) => {
                *self.set_aside.entry(reason).or_default() += 1;
                self.audited += seed.ledger.owed().values().flatten().count();
            }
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
            && (self.did_little() || self.too_frequent().is_some())
    }

    pub(crate) fn check(&self) {
        assert!(self.faults.is_empty(), "{}", self.faults.join("\n"));
        if let Some(reason) = self.too_frequent() {
            panic!("too many seeds are set aside: {reason}");
        }
        assert!(!self.did_little(), "the workload did almost nothing");
    }

    fn did_little(&self) -> bool {
        self.passed < 2 || self.steps < 500 || self.confirmed < 200 || self.delivered < 100
    }

    fn too_frequent(&self) -> Option<Reason> {
        let mut reasons = self.set_aside.keys().copied();
        reasons.find(|reason| self.set_aside[reason] > reason.limit(self.shares, self.seeds))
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
        if self.reserves > 0 {
            write!(f, ", and {} reserves", self.reserves)?;
        }
        for (reason, seeds) in &self.set_aside {
            let limit = reason.limit(self.shares, self.seeds);
            write!(f, "\n  {seeds} set aside, of at most {limit}: {reason}")?;
        }
        if !self.set_aside.is_empty() {
            write!(
                f,
                "\n  their queues still had all {} messages that they owed",
                self.audited
            )?;
        }
        Ok(())
    }
}

#[test]
fn each_reason_is_bounded_near_its_share() {
    use crate::set_aside::{ON_CHANNELS, ON_CLIENT};

    for (shares, reason, seeds, most) in [
        (ON_CHANNELS, Reason::InternalError, 300, 59),
        (ON_CHANNELS, Reason::ReplacedDuringGets, 300, 0),
        (ON_CLIENT, Reason::PauseTooShort, 5, 1),
        (ON_CLIENT, Reason::PauseTooShort, 300, 4),
    ] {
        let mut summary = Summary {
            seeds,
            ..Summary::new(shares)
        };
        summary.set_aside.insert(reason, most);
        assert_eq!(summary.too_frequent(), None);
        summary.set_aside.insert(reason, most + 1);
        assert_eq!(summary.too_frequent(), Some(reason));
    }
}
