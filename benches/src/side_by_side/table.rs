//! Tables in Markdown.

use super::floors::Target;
use super::lead::{Lead, Standing, Time};
use super::results::{BUNNY, BUNNY_KEEPING, OTHER_BUILD, OUR_LOOP, OURS, Row, SOCKET};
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
            let lead: Lead<'_> = Time::Cpu.lead(rows)?;
            let time: String = short(lead.peer_time.median);
            Some(format!("{} {time}", lead.peer.client))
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
            let lead: Lead<'_> = Time::Cpu.lead(rows)?;
            let ours: String = median(lead.ours.peak_memory, 1e-6)?;
            Some(format!("{ours} / {}", median(lead.peer.peak_memory, 1e-6)?))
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

/// A line for each work in which both we and bunny-rs publish in two ways.
pub(super) fn like_for_like(rows: &[Row]) -> String {
    let columns: [Column<'_, &[Row]>; 6] = [
        ("work", |rows| Some(rows[0].work.clone())),
        ("bunny-rs, a loop", |rows| cpu_time(rows, BUNNY)),
        ("our `ConfirmChannel`, a loop", |rows| {
            cpu_time(rows, OUR_LOOP)
        }),
        ("bunny-rs, a loop that keeps each body", |rows| {
            cpu_time(rows, BUNNY_KEEPING)
        }),
        ("our `Publisher`", |rows| cpu_time(rows, OURS)),
        ("lead", |rows| cpu_lead(rows, BUNNY_KEEPING)),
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

fn row_of<'r>(rows: &'r [Row], client: &str) -> Option<&'r Row> {
    rows.iter().find(|row| row.client == client)
}

fn cpu_time(rows: &[Row], client: &str) -> Option<String> {
    median(row_of(rows, client)?.cpu_ns, 1e-3)
}

fn cpu_lead(rows: &[Row], client: &str) -> Option<String> {
    let row: &Row = row_of(rows, client)?;
    Some(with_standing(row.cpu_ratio?.to_string(), row.cpu_standing))
}

fn with_standing(lead: String, standing: Option<Standing>) -> String {
    match standing {
        Some(standing) => format!("{lead}, {}", standing.word()),
        None => lead,
    }
}

/// The columns of [`details`], each with its meaning.
const DETAILS: [(Column<'static, Row>, &str); 14] = [
    (("by", |row| Some(row.client.clone())), "who does the work"),
    (
        ("count", |row| Some(grouped(row.count))),
        "the most ITEMs in a timed run",
    ),
    (
        ("seconds", |row| spread(row.seconds, 1.0)),
        "how long a timed run took",
    ),
    (
        ("1,000/s", |row| spread(row.rate, 1e-3)),
        "thousands of ITEMs a second",
    ),
    (
        ("CPU ns", |row| spread(row.cpu_ns, 1.0)),
        "the program's CPU time for one ITEM, in all threads and in the kernel",
    ),
    (
        ("CPU, in ours", |row| spread(row.cpu_ratio, 1.0)),
        "that time divided by ours in the same round; above 1, ours is cheaper",
    ),
    (
        ("sleeps for 1,000", |row| spread(row.sleeps, 1e3)),
        "how often a thread of the program went to sleep, for 1,000 ITEMs",
    ),
    (
        ("broker's CPU µs", |row| spread(row.broker_cpu_ns, 1e-3)),
        "the broker's CPU time for one ITEM",
    ),
    (
        ("instructions", |row| row.instructions.map(short)),
        "instructions for one ITEM outside the kernel, as callgrind counts them",
    ),
    (
        ("allocations", |row| row.allocations.map(short)),
        "calls of the allocator for one ITEM, if the program counts them",
    ),
    (
        ("p50 µs", |row| spread(row.p50_ns, 1e-3)),
        "half of the ITEMs took at most this long",
    ),
    (
        ("p99 µs", |row| spread(row.p99_ns, 1e-3)),
        "99 in 100 took at most this long",
    ),
    (
        ("peak MB", |row| spread(row.peak_memory, 1e-6)),
        "the most resident memory of the whole process",
    ),
    (
        ("rounds not finished", |row| {
            let first: &String = row.unfinished.first()?;
            Some(format!("{}: `{first}`", row.unfinished.len()))
        }),
        "how many, and the first error; the figures come from the other rounds",
    ),
];

/// A section for each work with all figures of all programs, and one that explains the columns.
/// `item` is what the programs handle: a message or a frame.
pub(super) fn details(rows: &[Row], item: &str) -> String {
    let mut text = String::new();
    for rows in Row::by_work(rows) {
        let table: String = render(&DETAILS.map(|(column, _)| column), rows);
        text += &format!("## {}\n\n{table}\n\n", rows[0].work);
    }
    text += "## The columns\n\n| column | meaning |\n|---|---|";
    for ((title, cell), meaning) in DETAILS {
        if rows.iter().any(|row| cell(row).is_some()) {
            text += &format!("\n| {title} | {} |", meaning.replace("ITEM", item));
        }
    }
    text
}

/// A cell with the median and the range, multiplied by `unit`.
pub(super) fn spread(spread: Option<Spread>, unit: f64) -> Option<String> {
    Some(spread?.times(unit).to_string())
}

/// A cell with the median alone.
pub(super) fn median(spread: Option<Spread>, unit: f64) -> Option<String> {
    Some(short(spread?.median * unit))
}
