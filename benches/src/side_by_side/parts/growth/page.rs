//! The page and the plots of `growth`.

use super::super::{AMQPRS, Client, LAPIN, NULL_BROKER};
use super::Step;
use super::series::{Kind, Series};
use crate::side_by_side::results::{Line, OURS, Plot, Row};
use crate::side_by_side::spread::{grouped, short};
use crate::side_by_side::table::{self, Column, median, spread};

const QUESTION: &str = "Does a message cost more when a program has more messages in flight, \
    larger bodies, or more channels, consumers or tasks? Each section below varies one of these, \
    and measures what one message costs amqp-client. This table has the first and the last row of \
    each section.";

const METHOD: &str = "Unless a section says otherwise, one task on one thread publishes bodies of \
    16 bytes to the null broker. It uses one `Channel`, without `Client`. Up to 1,000 messages \
    are *in flight*: published, but not yet known to be confirmed.";

const COLUMNS: &str = "\
    - **Instructions** are those for one message outside the kernel, as callgrind counts them. \
    They show a trend best, because times can differ by half between runs of the same work.\n\
    - **CPU µs** is the CPU time for one message, in the program and in the kernel.\n\
    - **1,000/s** is the rate, in thousands of messages a second.\n\
    - **Peak MB** is the most resident memory of the whole process.\n\
    - **amqprs** and **lapin** are other clients that do the same work, for comparison.\n\n\
    Both axes of each plot are logarithmic.";

/// A series, and what was measured for each of its values.
pub(super) struct Curve {
    pub(super) series: &'static Series,
    pub(super) steps: Vec<Step>,
}

pub(super) fn write(curves: &[Curve]) -> Vec<String> {
    let summary: [Column<'_, Curve>; 5] = [
        ("what grows", |curve| Some(curve.series.title.into())),
        ("from → to", |curve| curve.ends(Step::label)),
        ("instructions a message", |curve| {
            curve.ends(Step::instructions)
        }),
        ("CPU µs a message", |curve| {
            curve.ends(|step| median(step.ours.cpu_ns, 1e-3))
        }),
        ("peak MB", |curve| curve.ends(Step::peak_mb)),
    ];
    let mut page: Vec<String> = vec![
        QUESTION.into(),
        table::render(&summary, curves),
        "## What is measured".into(),
        format!("{METHOD} {NULL_BROKER}"),
        COLUMNS.into(),
    ];
    page.extend(curves.iter().flat_map(Curve::section));
    page
}

impl Curve {
    fn ends(&self, cell: fn(&Step) -> Option<String>) -> Option<String> {
        let first: String = cell(self.steps.first()?)?;
        Some(format!("{first} → {}", cell(self.steps.last()?)?))
    }

    fn section(&self) -> Vec<String> {
        let varied: String = self.series.title.to_lowercase();
        let columns: [Column<'_, Step>; 7] = [
            (&varied, Step::label),
            ("instructions", Step::instructions),
            ("CPU µs", |step| spread(step.ours.cpu_ns, 1e-3)),
            ("1,000/s", |step| median(step.ours.rate, 1e-3)),
            ("peak MB", Step::peak_mb),
            ("amqprs, CPU µs / peak MB", |step| step.cost_of(AMQPRS)),
            ("lapin, CPU µs / peak MB", |step| step.cost_of(LAPIN)),
        ];
        let mut section: Vec<String> = vec![
            format!("## {}", self.series.title),
            self.series.setup.into(),
            table::render(&columns, &self.steps),
            self.series.lesson.into(),
        ];
        if let Some(plot) = self.plot() {
            section.push(format!("![{}]({})", plot.title, plot.file));
        }
        section
    }

    pub(super) fn plot(&self) -> Option<Plot> {
        let cpu = |row: &Row| Some(row.cpu_ns?.median);
        let (y, lines): (&str, Vec<Line>) = match self.series.kind {
            Kind::Window | Kind::Body => (
                "CPU ns",
                vec![
                    self.line(OURS, |step| cpu(&step.ours)),
                    self.line(AMQPRS.name, |step| cpu(step.peer(AMQPRS)?)),
                    self.line(LAPIN.name, |step| cpu(step.peer(LAPIN)?)),
                ],
            ),
            Kind::Consumers | Kind::Scale(_) => (
                "for each message",
                vec![
                    self.line("instructions", |step| step.ours.instructions),
                    self.line("CPU ns", |step| cpu(&step.ours)),
                ],
            ),
            Kind::Stuck => return None,
        };
        let name: String = self.series.name.replace(',', "").replace(' ', "-");
        Some(Plot {
            file: format!("cost-by-{name}.svg"),
            title: format!("{}: the cost of one message", self.series.title),
            x: self.series.title.to_lowercase(),
            y: y.into(),
            lines,
        })
    }

    fn line(&self, name: &str, cost: impl Fn(&Step) -> Option<f64>) -> Line {
        // A logarithmic axis has no 0.
        let point = |step: &Step| Some((step.value.max(1) as f64, cost(step)?.max(1.0)));
        Line {
            name: name.into(),
            points: self.steps.iter().filter_map(point).collect(),
        }
    }
}

impl Step {
    fn label(&self) -> Option<String> {
        Some(grouped(self.value))
    }

    fn instructions(&self) -> Option<String> {
        self.ours.instructions.map(short)
    }

    fn peak_mb(&self) -> Option<String> {
        median(self.ours.peak_memory, 1e-6)
    }

    fn peer(&self, peer: Client) -> Option<&Row> {
        self.peers.iter().find(|row| row.client == peer.name)
    }

    fn cost_of(&self, peer: Client) -> Option<String> {
        let row: &Row = self.peer(peer)?;
        let cpu: String = median(row.cpu_ns, 1e-3)?;
        Some(format!("{cpu} / {}", median(row.peak_memory, 1e-6)?))
    }
}
