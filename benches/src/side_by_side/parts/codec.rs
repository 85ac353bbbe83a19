//! Decoding and encoding, against amq-protocol and a plain copy.

use clap::ValueEnum;

use super::SHORT_RUN;
use crate::codec::{Coder, Work};
use crate::load::Failure;
use crate::measure::Load;
use crate::side_by_side::Context;
use crate::side_by_side::contest::{Contest, Counts, Entry};
use crate::side_by_side::lead::Time;
use crate::side_by_side::results::{Measured, Row};
use crate::side_by_side::table::{self, Column, median};

/// Passes over at most three thousand frames fit into it a whole number of times.
const FRAMES: u64 = 3_000;

const QUESTION: &str = "What does it cost to decode or encode one frame in memory? amqp-codec is \
    compared with amq-protocol, the codec of lapin. Our *lead* is its CPU time divided by ours in \
    the same round.";

const WORKS: &str = "\
    - *deliver*, *publish* and *ack* are the method frames of these names. A *body* has 1 KiB.\n\
    - A *plain header* has two properties. A *rich header* has five, and one of them is a table \
    with four entries.\n\
    - A *stream* consists of deliveries of three frames each: method, header, and a body of 256 \
    bytes.\n\
    - *read* decodes, and then reads every property and table entry. amqp-codec takes a table \
    apart only when it is read, and amq-protocol always does. So these rows apply to a program \
    that uses all headers.\n\
    - *copy*, in the tables below, is not a codec. It only copies the same bytes, for scale.";

pub(super) fn run(context: &Context) -> Result<Measured, Failure> {
    let mut rows: Vec<Row> = Vec::new();
    for work in Work::value_variants() {
        let contest = Contest {
            work: work.name(),
            entries: Coder::value_variants()
                .iter()
                .map(|coder| entry(context, *coder, *work))
                .collect(),
            least_time: SHORT_RUN,
            counts: Counts::Separate,
        };
        for (row, entry) in contest.hold(context)?.into_iter().zip(&contest.entries) {
            rows.push(Row {
                instructions: Some(entry.instructions(FRAMES)?),
                allocations: Some(entry.allocations(FRAMES)?),
                // The memory of the process says nothing of the codec.
                peak_memory: None,
                ..row
            });
        }
    }
    Ok(Measured {
        notes: vec![
            QUESTION.into(),
            summary(&rows),
            WORKS.into(),
            table::details(&rows),
        ],
        rows,
        ..Measured::default()
    })
}

fn entry(context: &Context, coder: Coder, work: Work) -> Entry {
    let args = ["--coder".into(), coder.name(), "--work".into(), work.name()];
    Entry {
        name: coder.name(),
        load: Load {
            program: context.programs.path("codec-load"),
            args: args.to_vec(),
        },
        count: FRAMES,
    }
}

fn summary(rows: &[Row]) -> String {
    let columns: [Column<'_, &[Row]>; 4] = [
        ("work", |rows| Some(rows[0].work.clone())),
        ("amqp-codec, CPU ns", |rows| {
            median(Time::Cpu.lead(rows)?.ours.cpu_ns, 1.0)
        }),
        ("amq-protocol, CPU ns", |rows| {
            median(Time::Cpu.lead(rows)?.peer.cpu_ns, 1.0)
        }),
        ("lead", |rows| Some(Time::Cpu.lead(rows)?.ratio.to_string())),
    ];
    let works: Vec<&[Row]> = Row::by_work(rows).collect();
    table::render(&columns, &works)
}
