//! The page of the part, and the ratios that it leads with.

use super::jobs::{
    AWAY_1_MS, AWAY_20_MS, CALLS, Contestant, JOBS, Job, LIVE, LOOPBACK, SERVER, SLOW_COMMITS,
    Source,
};
use super::traffic::{LIVE_RATE, REQUESTS_AT_ONCE};
use super::value_name;
use crate::load::rates::{BODY_LEN, HANDLERS, PUBLISHES_AT_ONCE, Role};
use crate::side_by_side::lead::Time;
use crate::side_by_side::results::Row;
use crate::side_by_side::spread::{Spread, grouped, short};
use crate::side_by_side::table::{self, Column, median, row_of};

/// The blocks of the page.
pub(super) fn notes(rows: &[Row]) -> Vec<String> {
    let question = format!(
        "How many messages a second does `Client` handle with its default options, beside peers \
         that are tuned by hand? The broker is RabbitMQ 4.3. A worker or server has {HANDLERS} \
         handlers, and a body has {BODY_LEN} bytes. The first quarter of each run does not count. \
         `benches/README.md` has the method."
    );
    let terms = "Rates are in messages a second, and CPU times are for one message. The *best \
                 peer* is the client and setting over which our lead is smallest. A ratio of rates \
                 or CPU times is taken within each round.";
    vec![
        question,
        overview(rows),
        terms.into(),
        goals(rows),
        details(rows),
    ]
}

/// The figures of each contestant and the goals, for the terminal.
pub(in crate::side_by_side) fn summary(rows: &[Row]) -> String {
    format!("{}\n\n{}", details(rows), goals(rows))
}

/// A line for each job.
fn overview(rows: &[Row]) -> String {
    let columns: [Column<'_, &[Row]>; 8] = [
        ("job", |rows| Some(rows[0].work.clone())),
        ("our defaults", |rows| rate(rows, Contestant::DEFAULTS)),
        ("ours, prefetch 10", |rows| {
            rate(rows, Contestant::SMALL_PREFETCH)
        }),
        ("ours, 4 channels", |rows| {
            rate(rows, Contestant::SEVERAL_CHANNELS)
        }),
        ("bunny-rs, prefetch 250", |rows| {
            rate(rows, Contestant::USUAL_PEER)
        }),
        ("best peer", |rows| {
            let peer = Time::Elapsed.lead(rows)?.peer;
            Some(format!("{} ({})", whole(peer.rate?.median), peer.client))
        }),
        ("our defaults / best peer", |rows| {
            Some(Time::Elapsed.lead(rows)?.ratio.to_string())
        }),
        ("broker's CPU µs, our defaults / best peer", |rows| {
            let lead = Time::Elapsed.lead(rows)?;
            let ours = median(lead.ours.broker_cpu_ns, 1e-3)?;
            Some(format!(
                "{ours} / {}",
                median(lead.peer.broker_cpu_ns, 1e-3)?
            ))
        }),
    ];
    table::render(&columns, &Row::by_work(rows).collect::<Vec<_>>())
}

fn rate(rows: &[Row], contestant: Contestant) -> Option<String> {
    Some(whole(row_of(rows, &contestant.name())?.rate?.median))
}

fn whole(value: f64) -> String {
    grouped(value.round() as u64)
}

/// A ratio that the project aims at.
struct Goal {
    what: &'static str,
    bound: Bound,
    /// `None` unless all that it needs was measured.
    measure: fn(&[Row]) -> Option<f64>,
}

enum Bound {
    AtLeast(f64),
    AtMost(f64),
}

const GOALS: [Goal; 7] = [
    Goal {
        what: "a worker's rate / the best peer's, in the job where that is least",
        bound: Bound::AtLeast(0.85),
        measure: least_lead_of_workers,
    },
    Goal {
        what: "a worker's rate / that of bunny-rs with a prefetch of 250: the geometric mean of \
               loopback, 1 ms and 20 ms",
        bound: Bound::AtLeast(1.7),
        measure: mean_lead_over_usual_peer,
    },
    Goal {
        what: "calls of 1 ms: the broker's CPU time for us / for bunny-rs with a prefetch of 250",
        bound: Bound::AtMost(0.6),
        measure: |rows| {
            let peer = find(rows, &CALLS, Contestant::USUAL_PEER)?;
            Some(peer.broker_cpu_ratio?.inverse().median)
        },
    },
    Goal {
        what: "a server's rate / ours with a prefetch of 10",
        bound: Bound::AtLeast(2.5),
        measure: |rows| {
            Some(
                find(rows, &SERVER, Contestant::SMALL_PREFETCH)?
                    .rate_ratio?
                    .median,
            )
        },
    },
    Goal {
        what: "live traffic: our median p50 / ours with a prefetch of 10",
        bound: Bound::AtMost(1.0),
        measure: |rows| latency_ratio(rows, |row| row.p50_ns),
    },
    Goal {
        what: "live traffic: our median p99 / ours with a prefetch of 10",
        bound: Bound::AtMost(1.0),
        measure: |rows| latency_ratio(rows, |row| row.p99_ns),
    },
    Goal {
        what: "commits of 5 ms: our rate with 4 channels / with one",
        bound: Bound::AtLeast(1.9),
        measure: |rows| {
            let several = find(rows, &SLOW_COMMITS, Contestant::SEVERAL_CHANNELS)?;
            Some(several.rate_ratio?.inverse().median)
        },
    },
];

fn goals(rows: &[Row]) -> String {
    let columns: [Column<'_, (&Goal, f64)>; 3] = [
        ("ratio", |(goal, _)| Some(goal.what.into())),
        ("measured", |(_, ratio)| Some(short(*ratio))),
        ("goal", |(goal, _)| match goal.bound {
            Bound::AtLeast(bound) => Some(format!("at least {bound}")),
            Bound::AtMost(bound) => Some(format!("at most {bound}")),
        }),
    ];
    let measured = GOALS
        .iter()
        .filter_map(|goal| Some((goal, (goal.measure)(rows)?)));
    table::render(&columns, &measured.collect::<Vec<_>>())
}

/// Of the jobs with a backlog that have run.
fn least_lead_of_workers(rows: &[Row]) -> Option<f64> {
    let backlogs = JOBS.iter().filter(|job| job.source == Source::Backlog);
    let leads = backlogs.filter_map(|job| Time::Elapsed.lead(rows_of(rows, job)?));
    leads.map(|lead| lead.ratio.median).min_by(f64::total_cmp)
}

fn mean_lead_over_usual_peer(rows: &[Row]) -> Option<f64> {
    let lead = |job| Some(find(rows, job, Contestant::USUAL_PEER)?.rate_ratio?.median);
    Some((lead(&LOOPBACK)? * lead(&AWAY_1_MS)? * lead(&AWAY_20_MS)?).cbrt())
}

fn latency_ratio(rows: &[Row], latency: fn(&Row) -> Option<Spread>) -> Option<f64> {
    let of = |contestant| Some(latency(find(rows, &LIVE, contestant)?)?.median);
    Some(of(Contestant::DEFAULTS)? / of(Contestant::SMALL_PREFETCH)?)
}

fn rows_of<'r>(rows: &'r [Row], job: &Job) -> Option<&'r [Row]> {
    Row::by_work(rows).find(|rows| rows[0].work == job.name)
}

fn find<'r>(rows: &'r [Row], job: &Job, contestant: Contestant) -> Option<&'r Row> {
    row_of(rows_of(rows, job)?, &contestant.name())
}

/// A section for each job, with all its contestants.
fn details(rows: &[Row]) -> String {
    let columns: [Column<'_, Row>; 9] = [
        ("by", |row| Some(row.client.clone())),
        ("messages a second", |row| {
            let Spread { median, min, max } = row.rate?;
            Some(format!(
                "{} ({} to {})",
                whole(median),
                whole(min),
                whole(max)
            ))
        }),
        ("our defaults / this", |row| {
            table::spread(row.rate_ratio, 1.0)
        }),
        ("broker's CPU µs", |row| {
            table::spread(row.broker_cpu_ns, 1e-3)
        }),
        ("client's CPU µs", |row| median(row.cpu_ns, 1e-3)),
        ("p50 ms", |row| table::spread(row.p50_ns, 1e-6)),
        ("p99 ms", |row| table::spread(row.p99_ns, 1e-6)),
        ("peak MB", |row| median(row.peak_memory, 1e-6)),
        table::UNFINISHED,
    ];
    let sections = JOBS.iter().filter_map(|job| {
        let table = table::render(&columns, rows_of(rows, job)?);
        Some(format!("## {}\n\n{}\n\n{table}", job.name, describe(job)))
    });
    sections.collect::<Vec<_>>().join("\n\n")
}

fn describe(job: &Job) -> String {
    let queue = value_name(&job.queue);
    let link = match job.round_trip.as_millis() {
        0 => "over loopback".into(),
        millis => format!("with a round trip of {millis} ms"),
    };
    let source = match job.source {
        Source::Backlog => "A backlog".into(),
        Source::Live => format!("{} messages a second", grouped(LIVE_RATE.into())),
        Source::Requests => format!("{REQUESTS_AT_ONCE} requests at once"),
        Source::Program => format!("{} publishes at once", grouped(PUBLISHES_AT_ONCE as u64)),
    };
    let result = match job.role {
        Role::WorkerWithResults => " Each result goes to a second quorum queue.",
        Role::Worker | Role::Server | Role::Publisher => "",
    };
    format!("{source} on a {queue} queue, {link}.{result}")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The rows of a job in which our defaults have this lead over one other contestant.
    fn contest(job: &Job, other: Contestant, lead: f64) -> [Row; 2] {
        [(Contestant::DEFAULTS, 1.0), (other, lead)].map(|(contestant, ratio)| Row {
            work: job.name.into(),
            client: contestant.name(),
            finished: 1,
            rate: Spread::of([1.0 / ratio]),
            rate_ratio: Spread::of([ratio]),
            broker_cpu_ratio: Spread::of([ratio]),
            p50_ns: Spread::of([ratio]),
            p99_ns: Spread::of([ratio * ratio]),
            ..Row::default()
        })
    }

    #[test]
    fn each_goal_divides_the_right_figures_and_needs_all_of_them() {
        let rows = [
            contest(&LOOPBACK, Contestant::USUAL_PEER, 1.5),
            contest(&AWAY_1_MS, Contestant::USUAL_PEER, 2.0),
            contest(&AWAY_20_MS, Contestant::USUAL_PEER, 9.0),
            contest(&CALLS, Contestant::USUAL_PEER, 4.0),
            // Our own variant is no peer, so this smaller lead does not count.
            contest(&JOBS[3], Contestant::SMALL_PREFETCH, 1.0),
            contest(&LIVE, Contestant::SMALL_PREFETCH, 2.0),
            contest(&SERVER, Contestant::SMALL_PREFETCH, 5.0),
            contest(&SLOW_COMMITS, Contestant::SEVERAL_CHANNELS, 0.5),
        ];
        let rows = rows.as_flattened();
        let measured = GOALS.map(|goal| short((goal.measure)(rows).unwrap()));
        assert_eq!(
            measured,
            ["1.50", "3.00", "0.250", "5.00", "0.500", "0.250", "2.00"]
        );
        assert_eq!(mean_lead_over_usual_peer(&rows[2..]), None);
    }
}
