//! Compares the figures of `Client` in the reports of two commits.
//!
//! The plain program is a low bar in many worlds, so a change can hurt one and still pass.

use std::collections::BTreeMap;
use std::{env, fs};

use crate::Result;

/// The figure that has the time of a run.
const TIME: &str = "ms";
/// Another random pause can shift the end of a run by less than this part, or less than the margin.
const TIME_PART: u64 = 4;
const TIME_MARGIN: u64 = 1000;

/// Names and numbers, the gravest first.
type Figures<'a> = Vec<(&'a str, u64)>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Change {
    Worse,
    Better,
    /// Only the time differs, and little.
    Shifted,
    Same,
    Removed,
    Added,
}

/// The lines that describe the worlds with each kind of change.
type Changes = BTreeMap<Change, Vec<String>>;

#[test]
#[ignore = "needs the two files that AMQP_HARM_BEFORE and AMQP_HARM_AFTER name"]
fn no_world_does_worse() -> Result {
    let before = fs::read_to_string(env::var("AMQP_HARM_BEFORE")?)?;
    let after = fs::read_to_string(env::var("AMQP_HARM_AFTER")?)?;
    let changes = compare(&before, &after)?;

    for change in [Change::Shifted, Change::Better, Change::Worse] {
        for line in changes.get(&change).into_iter().flatten() {
            eprintln!("{change:?} {line}");
        }
    }
    let counts = changes.iter().map(|(change, lines)| (change, lines.len()));
    eprintln!("{:?}", BTreeMap::from_iter(counts));

    match changes.get(&Change::Worse) {
        Some(worlds) => Err(format!("{} worlds do worse", worlds.len()).into()),
        None => Ok(()),
    }
}

fn compare(before: &str, after: &str) -> Result<Changes> {
    let before = read(before)?;
    let mut after = read(after)?;
    if !before.keys().any(|world| after.contains_key(world)) {
        return Err("the reports have no world in common".into());
    }

    let mut changes = Changes::new();
    for (world, old) in before {
        let (change, details) = match after.remove(world) {
            Some(new) => (judge(&old, &new)?, differences(&old, &new)),
            None => (Change::Removed, String::new()),
        };
        let line = format!("{world}{details}");
        changes.entry(change).or_default().push(line);
    }
    for world in after.into_keys() {
        changes.entry(Change::Added).or_default().push(world.into());
    }
    Ok(changes)
}

fn read(report: &str) -> Result<BTreeMap<&str, Figures<'_>>> {
    let lines = report.trim_start_matches('\u{feff}').lines();
    lines
        .filter(|line| !line.trim().is_empty())
        .map(|line| read_line(line).ok_or_else(|| format!("not a world's figures: {line}").into()))
        .collect()
}

fn read_line(line: &str) -> Option<(&str, Figures<'_>)> {
    let (world, _) = line.split_once(' ')?;
    let (_, outcomes) = line.split_once(" client: ")?;
    let (client, _) = outcomes.split_once(" plain: ")?;
    let figures = client.split(' ').map(|figure| {
        let (name, number) = figure.split_once('=')?;
        Some((name, number.parse().ok()?))
    });
    Some((world, figures.collect::<Option<_>>()?))
}

/// The gravest figure that differs decides.
fn judge(old: &Figures<'_>, new: &Figures<'_>) -> Result<Change> {
    let old_names = old.iter().map(|(name, _)| name);
    if !old_names.eq(new.iter().map(|(name, _)| name)) {
        return Err("the reports have different figures: write both with the same test".into());
    }

    let first = old.iter().zip(new).find(|(old, new)| old != new);
    let Some((&(name, old), &(_, new))) = first else {
        return Ok(Change::Same);
    };
    let tolerance = (old.min(new) / TIME_PART).max(TIME_MARGIN);
    Ok(if name == TIME && old.abs_diff(new) < tolerance {
        Change::Shifted
    } else if new > old {
        Change::Worse
    } else {
        Change::Better
    })
}

fn differences(old: &Figures<'_>, new: &Figures<'_>) -> String {
    let changed = old.iter().zip(new).filter(|(old, new)| old != new);
    changed
        .map(|((name, old), (_, new))| format!(" {name}={old}->{new}"))
        .collect()
}

#[test]
fn the_gravest_figure_that_differs_decides() {
    let report = |figures| format!("world better - client: {figures} plain: lost=9 repeats=9 ms=9");
    let before = report("lost=1 repeats=5 ms=8000");
    let rows = [
        ("lost=1 repeats=5 ms=8000", Change::Same, ""),
        ("lost=2 repeats=5 ms=8000", Change::Worse, " lost=1->2"),
        (
            "lost=0 repeats=6 ms=8000",
            Change::Better,
            " lost=1->0 repeats=5->6",
        ),
        (
            "lost=1 repeats=5 ms=9999",
            Change::Shifted,
            " ms=8000->9999",
        ),
        (
            "lost=1 repeats=5 ms=10000",
            Change::Worse,
            " ms=8000->10000",
        ),
    ];
    for (figures, change, details) in rows {
        let expected = Changes::from([(change, vec![format!("world{details}")])]);
        assert_eq!(compare(&before, &report(figures)).unwrap(), expected);
    }
}

#[test]
fn reports_that_cannot_be_compared_are_refused() {
    let before = "world same - client: lost=0 plain: lost=0";
    for after in [
        "",
        "other same - client: lost=0 plain: lost=0",
        "world same - client: torn=0 plain: torn=0",
        "world same - client: lost=",
    ] {
        assert!(compare(before, after).is_err(), "{after}");
    }
}
