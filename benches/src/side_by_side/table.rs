//! Tables in Markdown.

use super::floors::Target;
use super::lead::{self, Lead, Standing, Time};
use super::results::{
    BUNNY, BUNNY_FUTURES, BUNNY_KEEPING, OTHER_BUILD, OUR_BARE_LOOP, OUR_LOOP, OURS, Row, SOCKET,
};
use super::spread::{Spread, grouped, short};

/// A column: its title, and what stands in it.
pub(super) type Column<'a, T> = (&'a str, fn(&T) -> Option<String>);

/// Leaves out the columns in which nothing stands.
pub(super) fn render<T>(columns: &[Column<'_, T>], rows: &[T]) -> String {
    let columns: Vec<&Column<'_, T>> = columns
        .iter()
        .filter(|(_, cell)| rows.iter().any(|row| cell(row).is_some()))
        .collect();
    if columns.is_empty() {
        return String::new();
    }
    let titles: Vec<&str> = columns.iter().map(|(title, _)| *title).collect();
    let rule: String = "|---".repeat(columns.len());
    let mut table: String = format!("| {} |\n{rule}|", titles.join(" | "));
    for row in rows {
        let cells: Vec<String> = columns
            .iter()
            .map(|(_, cell)| cell(row).unwrap_or_default())
            .collect();
        table += &format!("\n| {} |", cells.join(" | "));
    }
    table
}

/// The floors and whether they hold, for the terminal.
pub(super) fn floors(targets: &[Target]) -> String {
    let columns: [Column<'_, Target>; 7] = [
        ("work", |target| Some(target.work.clone())),
        ("what", |target| Some(target.what.clone())),
        ("ours, µs a message", |target| target.ours.clone()),
        ("peer, µs a message", |target| target.peer.clone()),
        ("measured", |target| Some(target.measured.clone())),
        ("floor", |target| Some(target.bound.clone())),
        ("result", |target| {
            Some(if target.reached { "met" } else { "**missed**" }.into())
        }),
    ];
    render(&columns, targets)
}

/// A line for each work, which compares us with the best peer.
pub(super) fn summary(rows: &[Row]) -> String {
    let columns: [Column<'_, &[Row]>; 10] = [
        ("work", |rows| Some(rows[0].work.clone())),
        ("in CPU time we are", |rows| {
            let word: &str = match Time::Cpu.lead(rows) {
                Some(lead) => lead
                    .peer
                    .cpu_standing
                    .map_or("too few rounds", Standing::word),
                None => "no peer finished",
            };
            Some(word.into())
        }),
        ("our CPU µs", |rows| {
            Some(short(Time::Cpu.lead(rows)?.our_time.median))
        }),
        ("best peer, CPU µs", |rows| {
            Time::Cpu.lead(rows).map(peer_and_time)
        }),
        ("blocking socket, CPU µs", |rows| cpu_time(rows, SOCKET)),
        ("lead in CPU time", |rows| {
            Some(Time::Cpu.lead(rows)?.ratio.to_string())
        }),
        ("lead in rate", |rows| {
            let lead: Lead<'_> = Time::Elapsed.lead(rows)?;
            let ratio: String = short(lead.ratio.median);
            Some(with_standing(ratio, lead.peer.rate_standing))
        }),
        ("sleeps for 1,000, ours / best peer", |rows| {
            let lead: Lead<'_> = Time::Cpu.lead(rows)?;
            let ours: String = median(lead.ours.sleeps, 1e3)?;
            Some(format!("{ours} / {}", median(lead.peer.sleeps, 1e3)?))
        }),
        ("peak MB, ours / best peer", |rows| {
            peak_memories(Time::Cpu.lead(rows)?)
        }),
        ("left out", |rows| {
            let failing = rows.iter().filter(|row| !row.finished_most_rounds());
            let names: Vec<&str> = failing.map(|row| row.client.as_str()).collect();
            (!names.is_empty()).then(|| names.join(", "))
        }),
    ];
    let works: Vec<&[Row]> = Row::by_work(rows).collect();
    render(&columns, &works)
}

/// A line for each work, with the loops that free a body once it is written.
pub(super) fn freeing_bodies(rows: &[Row]) -> String {
    let columns: [Column<'_, &[Row]>; 5] = [
        ("work", |rows| Some(rows[0].work.clone())),
        ("our `without_message`", |rows| {
            cpu_time(rows, OUR_BARE_LOOP)
        }),
        ("best peer", |rows| {
            lead::of_bare_loop(rows).map(peer_and_time)
        }),
        ("lead", |rows| {
            Some(lead::of_bare_loop(rows)?.ratio.to_string())
        }),
        ("peak MB, ours / best peer", |rows| {
            peak_memories(lead::of_bare_loop(rows)?)
        }),
    ];
    render(&columns, &works_of(rows, OUR_BARE_LOOP))
}

/// A line for each work, with the programs that keep a body until its confirm.
pub(super) fn keeping_bodies(rows: &[Row]) -> String {
    let columns: [Column<'_, &[Row]>; 8] = [
        ("work", |rows| Some(rows[0].work.clone())),
        ("our `ConfirmChannel`, a loop", |rows| {
            cpu_time(rows, OUR_LOOP)
        }),
        ("bunny-rs, a loop that keeps each body", |rows| {
            cpu_time(rows, BUNNY_KEEPING)
        }),
        ("bunny-rs, a future for each message", |rows| {
            cpu_time(rows, BUNNY_FUTURES)
        }),
        ("our `Publisher`", |rows| cpu_time(rows, OURS)),
        ("lead over the plain loop", |rows| cpu_lead(rows, BUNNY)),
        ("over the loop that keeps", |rows| {
            cpu_lead(rows, BUNNY_KEEPING)
        }),
        ("over the futures", |rows| cpu_lead(rows, BUNNY_FUTURES)),
    ];
    render(&columns, &works_of(rows, BUNNY_KEEPING))
}

/// How we compare with the program of `--beside`, for the terminal.
pub(super) fn beside(rows: &[Row]) -> String {
    let columns: [Column<'_, &[Row]>; 4] = [
        ("work", |rows| Some(rows[0].work.clone())),
        ("this build, CPU µs", |rows| cpu_time(rows, OURS)),
        ("the other build", |rows| cpu_time(rows, OTHER_BUILD)),
        ("lead", |rows| cpu_lead(rows, OTHER_BUILD)),
    ];
    render(&columns, &works_of(rows, OTHER_BUILD))
}

/// The rows of each work in which this client took part.
fn works_of<'r>(rows: &'r [Row], client: &str) -> Vec<&'r [Row]> {
    let works = Row::by_work(rows).filter(|rows| row_of(rows, client).is_some());
    works.collect()
}

pub(super) fn row_of<'r>(rows: &'r [Row], client: &str) -> Option<&'r Row> {
    rows.iter().find(|row| row.client == client)
}

fn cpu_time(rows: &[Row], client: &str) -> Option<String> {
    median(row_of(rows, client)?.cpu_ns, 1e-3)
}

fn cpu_lead(rows: &[Row], client: &str) -> Option<String> {
    let row: &Row = row_of(rows, client)?;
    Some(with_standing(row.cpu_ratio?.to_string(), row.cpu_standing))
}

fn peer_and_time(lead: Lead<'_>) -> String {
    format!("{} {}", lead.peer.client, short(lead.peer_time.median))
}

fn peak_memories(lead: Lead<'_>) -> Option<String> {
    let ours = median(lead.ours.peak_memory, 1e-6)?;
    Some(format!("{ours} / {}", median(lead.peer.peak_memory, 1e-6)?))
}

fn with_standing(lead: String, standing: Option<Standing>) -> String {
    match standing {
        Some(standing) => format!("{lead}, {}", standing.word()),
        None => lead,
    }
}

/// The columns of [`details`].
const DETAILS: [Column<'static, Row>; 14] = [
    ("by", |row| Some(row.client.clone())),
    ("count", |row| Some(grouped(row.count))),
    ("seconds", |row| spread(row.seconds, 1.0)),
    ("1,000/s", |row| spread(row.rate, 1e-3)),
    ("CPU ns", |row| spread(row.cpu_ns, 1.0)),
    ("CPU, in ours", |row| spread(row.cpu_ratio, 1.0)),
    ("sleeps for 1,000", |row| spread(row.sleeps, 1e3)),
    ("broker's CPU µs", |row| spread(row.broker_cpu_ns, 1e-3)),
    ("instructions", |row| row.instructions.map(short)),
    ("allocations", |row| row.allocations.map(short)),
    ("p50 µs", |row| spread(row.p50_ns, 1e-3)),
    ("p99 µs", |row| spread(row.p99_ns, 1e-3)),
    ("peak MB", |row| spread(row.peak_memory, 1e-6)),
    UNFINISHED,
];

/// How many rounds a program has not finished, and its first error.
pub(super) const UNFINISHED: Column<'static, Row> = ("rounds not finished", |row| {
    let first: &String = row.unfinished.first()?;
    Some(format!("{}: `{first}`", row.unfinished.len()))
});

/// A section for each work, with all figures of all programs.
pub(super) fn details(rows: &[Row]) -> String {
    let mut text = String::new();
    for rows in Row::by_work(rows) {
        text += &format!("## {}\n\n{}\n\n", rows[0].work, render(&DETAILS, rows));
    }
    text + "`docs/benchmarks.md` explains the columns."
}

/// A cell with the median and the range, multiplied by `unit`.
pub(super) fn spread(spread: Option<Spread>, unit: f64) -> Option<String> {
    Some(spread?.times(unit).to_string())
}

/// A cell with the median alone.
pub(super) fn median(spread: Option<Spread>, unit: f64) -> Option<String> {
    Some(short(spread?.median * unit))
}
