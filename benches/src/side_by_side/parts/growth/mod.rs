//! How the cost of a message changes when one thing grows.

mod page;
mod series;

use self::series::{Kind, SERIES, Series};
use super::{AMQP_CLIENT, AMQPRS, Job, LAPIN, SHORT_RUN};
use crate::load::{Failure, Work};
use crate::measure::{BrokerProcess, Load};
use crate::side_by_side::Context;
use crate::side_by_side::contest::{Contest, Counts, Entry};
use crate::side_by_side::results::{Measured, OURS, Row};

/// What was measured for one value of a series.
struct Step {
    value: u64,
    ours: Row,
    peers: Vec<Row>,
}

pub(super) fn run(context: &Context) -> Result<Measured, Failure> {
    let mut curves: Vec<page::Curve> = Vec::new();
    for series in &SERIES {
        let mut steps: Vec<Step> = Vec::new();
        for &value in series.values {
            steps.push(measure_step(context, series, value)?);
        }
        curves.push(page::Curve { series, steps });
    }
    let mut measured = Measured {
        notes: page::write(&curves),
        plots: curves.iter().filter_map(page::Curve::plot).collect(),
        ..Measured::default()
    };
    for step in curves.into_iter().flat_map(|curve| curve.steps) {
        measured.rows.push(step.ours);
        measured.rows.extend(step.peers);
    }
    Ok(measured)
}

fn measure_step(context: &Context, series: &Series, value: u64) -> Result<Step, Failure> {
    let args: &[&str] = match (series.kind, value) {
        (Kind::Stuck, 1) => &["--hold-first"],
        _ => &[],
    };
    let broker = BrokerProcess::start_with(&context.programs.path("null-broker"), 1, args)?;
    let with_peers = |size: u64, window: u64| {
        // Enough messages to fill the window.
        let count: u64 = context.count((2 * window).min(100_000));
        let job = Job {
            window: window as usize,
            ..Job::new(Work::Confirmed, broker.address(), size as usize, count)
        };
        job.entries(context, &[AMQP_CLIENT, AMQPRS, LAPIN])
    };
    let alone = |command: &str| {
        let command: String = format!("{command} --address {}", broker.address());
        vec![Entry {
            name: OURS.into(),
            load: Load {
                program: context.programs.path("scale-load"),
                args: command.split(' ').map(String::from).collect(),
            },
            count: context.count(50_000),
        }]
    };
    // `counted` is the number of messages in the shorter run under callgrind.
    let (entries, counted): (Vec<Entry>, u64) = match series.kind {
        Kind::Window => (with_peers(16, value), value.max(2_000)),
        Kind::Body => {
            // Some peers keep several copies of what is in flight.
            let fitting: u64 = (64 << 20) / value.max(1);
            (with_peers(value, fitting.min(1_000)), fitting.min(5_000))
        }
        // The cost of starting many consumers varies, which would show in a shorter run.
        Kind::Consumers => (alone(&format!("share --consumers {value}")), 50_000),
        Kind::Scale(command) => (alone(&format!("{command} {value}")), 10_000),
        Kind::Stuck => (alone("stuck"), 10_000),
    };
    let instructions: f64 = entries[0].instructions(counted)?;
    let contest = Contest {
        work: series.work(value),
        entries,
        least_time: SHORT_RUN,
        counts: Counts::Separate,
    };
    let mut peers: Vec<Row> = contest.hold(context)?;
    let ours = Row {
        instructions: Some(instructions),
        ..peers.remove(0)
    };
    Ok(Step { value, ours, peers })
}
