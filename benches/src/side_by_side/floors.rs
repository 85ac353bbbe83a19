//! Checks the results against the limits in `floors.toml`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Part;
use super::lead::{self, Lead, Time};
use super::results::{OUR_BARE_LOOP, Row};
use super::spread::short;
use crate::load::Failure;

/// A floor, and what was measured.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Target {
    /// The work.
    pub work: String,
    /// What of it is measured.
    pub what: String,
    /// Our microseconds a message, if the floor is a ratio of such times.
    pub ours: Option<String>,
    /// The peer, and its microseconds.
    pub peer: Option<String>,
    /// The bound, in words.
    pub bound: String,
    /// What came out.
    pub measured: String,
    /// Whether that is within the bound.
    pub reached: bool,
}

/// The limits by part, work and figure.
#[derive(Debug, Deserialize)]
pub(super) struct Floors(BTreeMap<String, BTreeMap<String, BTreeMap<Figure, f64>>>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Figure {
    CpuLead,
    RateLead,
    Instructions,
    Allocations,
    PeakMb,
    BareCpuLead,
    BarePeakMb,
}

impl Floors {
    pub(super) fn read() -> Result<Floors, Failure> {
        Ok(toml::from_str(include_str!("floors.toml"))?)
    }

    /// Checks the works whose names contain `only`. A figure that was not measured fails.
    pub(super) fn check(&self, part: Part, only: &str, rows: &[Row]) -> Vec<Target> {
        let mut targets: Vec<Target> = Vec::new();
        for (work, limits) in self.0.get(&part.name()).into_iter().flatten() {
            if Part::MAIN.contains(&part) && !work.contains(only) {
                continue;
            }
            let rows: Option<&[Row]> = Row::by_work(rows).find(|rows| rows[0].work == *work);
            for (figure, limit) in limits {
                targets.push(figure.check(work, *limit, rows.unwrap_or_default()));
            }
        }
        targets.sort_by_key(|target| rows.iter().position(|row| row.work == target.work));
        targets
    }
}

impl Figure {
    fn check(self, work: &str, limit: f64, rows: &[Row]) -> Target {
        let unmeasured = |what: &str, side: &str| Target {
            work: work.into(),
            what: what.into(),
            ours: None,
            peer: None,
            bound: format!("{side} {}", short(limit)),
            measured: "nothing".into(),
            reached: false,
        };
        let at_least = |what: &str, lead: Option<Lead<'_>>| {
            let mut target: Target = unmeasured(what, "at least");
            if let Some(lead) = lead {
                target.ours = Some(lead.our_time.to_string());
                target.peer = Some(format!("{} {}", lead.peer.client, lead.peer_time));
                target.measured = lead.ratio.to_string();
                target.reached = lead.ratio.median >= limit;
            }
            target
        };
        let at_most = |what: &str, of: fn(&Row) -> bool, figure: fn(&Row) -> Option<f64>| {
            let mut target: Target = unmeasured(what, "at most");
            if let Some(measured) = rows.iter().find(|row| of(row)).and_then(figure) {
                target.measured = short(measured);
                target.reached = measured <= limit;
            }
            target
        };
        let peak_mb = |row: &Row| Some(row.peak_memory?.max / 1e6);
        match self {
            Figure::CpuLead => at_least("lead in CPU time", Time::Cpu.lead(rows)),
            Figure::RateLead => at_least("lead in elapsed time", Time::Elapsed.lead(rows)),
            Figure::Instructions => at_most("instructions", Row::is_ours, |row| row.instructions),
            Figure::Allocations => at_most("allocations", Row::is_ours, |row| row.allocations),
            Figure::PeakMb => at_most("resident MB", Row::is_ours, peak_mb),
            Figure::BareCpuLead => at_least("lead of `without_message`", lead::of_bare_loop(rows)),
            Figure::BarePeakMb => at_most(
                "resident MB of `without_message`",
                |row| row.client == OUR_BARE_LOOP,
                peak_mb,
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::results::OURS;
    use super::super::spread::Spread;
    use super::*;

    #[test]
    fn a_limit_itself_passes_and_a_missing_figure_fails() {
        let floors: Floors = toml::from_str("tls.a = { cpu-lead = 2, instructions = 2 }").unwrap();
        for (measured, reached) in [
            (Some(1.9), [false, true]),
            (Some(2.0), [true, true]),
            (Some(2.1), [true, false]),
            (None, [false, false]),
        ] {
            let rows = [OURS, "peer"].map(|client| Row {
                work: "a".into(),
                client: client.into(),
                finished: 1,
                cpu_ns: Spread::of([1.0]),
                cpu_ratio: Spread::of(measured),
                instructions: measured,
                ..Row::default()
            });
            let targets = floors.check(Part::Tls, "", &rows);
            assert_eq!([targets[0].reached, targets[1].reached], reached);
        }
        assert_eq!(floors.check(Part::Tls, "b", &[]), []);
    }
}
