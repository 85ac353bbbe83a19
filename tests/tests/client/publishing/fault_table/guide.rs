//! The guide shows the same table.

use std::collections::BTreeMap;

use super::table::{Cell, Note, TABLE, Way};

const GUIDE: &str = include_str!("../../../../../amqp-client/guide/publishing.md");

#[test]
fn the_guide_agrees() {
    let mut guide = cells_of_the_guide();
    for row in TABLE {
        for cell in row.cells {
            let place = (row.title, column(cell.0));
            assert_eq!(guide.remove(&place), Some(&*text(cell)), "{place:?}");
        }
    }
    assert!(guide.is_empty(), "not tested: {guide:?}");
}

/// The text of each cell, by the titles of its row and column.
fn cells_of_the_guide() -> BTreeMap<(&'static str, &'static str), &'static str> {
    let (mut cells, mut columns) = (BTreeMap::new(), Vec::new());
    for line in GUIDE.lines() {
        let mut texts = line.split_terminator('|').skip(1).map(str::trim);
        match texts.next() {
            None => columns.clear(),
            Some("Fault") => columns = texts.collect(),
            Some("---") => {}
            Some(row) => cells.extend(columns.iter().map(|column| (row, *column)).zip(texts)),
        }
    }
    cells
}

fn column(way: Way) -> &'static str {
    match way {
        Way::Publisher => "`Publisher`",
        Way::Ordered => "ordered `Publisher`",
        Way::Batch => "`Batch`",
        Way::Requester => "`Requester`",
        Way::Transaction => "`Transaction`",
        Way::ConsumeTx => "`consume_tx`",
        Way::FireAndForget => "`FireAndForget`",
    }
}

fn text((_, result, copies, notes): Cell) -> String {
    let stored = match (result, copies) {
        ("Ok", 0) => ", **lost**",
        ("Ok", 1) | (_, 0) => "",
        (_, 1) => ", stored",
        (_, 2) => ", stored twice",
        _ => panic!("the guide has no word for {copies} copies"),
    };
    let notes = notes.iter().map(|note| match note {
        Note::SentAgain => ", sent again",
        Note::Reconnects => ", reconnects",
        Note::Stops => ", stops",
        Note::Acked => ", acked",
    });
    format!("`{result}`{stored}{}", String::from_iter(notes))
}
