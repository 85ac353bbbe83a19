//! Classic queues, quorum queues and streams: one file of [scripts](script) a subject.
//!
//! A script expects what RabbitMQ 4.0 does, or what 4.3 does if it is about something that 4.0 lacks. What is found
//! names every step with another result, so a deviation in a profile describes that version exactly.

mod message;
mod player;
mod script;
mod seen;

use std::sync::LazyLock;

use serde::Deserialize;

use crate::judge::check::Builder;
use crate::judge::edition::Change;
use crate::judge::harm::Harm;
use crate::{Check, check};
use script::Script;

/// The first edition that had scripts.
const FIRST_EDITION: u32 = 2;

const SUBJECTS: [&str; 8] = [
    include_str!("consumers.toml"),
    include_str!("declaring.toml"),
    include_str!("large.toml"),
    include_str!("limits.toml"),
    include_str!("order.toml"),
    include_str!("redelivery.toml"),
    include_str!("streams.toml"),
    include_str!("timers.toml"),
];

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Subject {
    check: Vec<Entry>,
}

/// One check for each of its types, named `queue.TYPE/NAME`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    name: String,
    types: Vec<String>,
    document: String,
    rule: String,
    harm: Option<Harm>,
    /// The edition that added it, if that is later than [`FIRST_EDITION`].
    since: Option<u32>,
    /// The last edition in which it may judge a broker differently than before.
    changed: Option<u32>,
    #[serde(default)]
    heavy: bool,
    steps: Script,
}

/// An entry for one type, with the texts that a [`Check`] borrows.
struct Case {
    name: String,
    kind: &'static str,
    sends: String,
    expects: String,
    change: Option<Change>,
    entry: &'static Entry,
}

static ENTRIES: LazyLock<Vec<Entry>> = LazyLock::new(|| {
    let parse = |text: &str| toml::from_str::<Subject>(text).expect("the built-in scripts parse");
    SUBJECTS
        .into_iter()
        .flat_map(|text| parse(text).check)
        .collect()
});

static CASES: LazyLock<Vec<Case>> = LazyLock::new(|| {
    let cases = ENTRIES.iter().flat_map(|entry| {
        entry.types.iter().map(move |kind| Case {
            name: format!("queue.{kind}/{}", entry.name),
            kind,
            sends: entry.steps.sends(),
            expects: entry.steps.expects(),
            change: entry.changed.map(|edition| Change {
                edition,
                like: None,
                corrects: &[],
            }),
            entry,
        })
    });
    let mut cases: Vec<Case> = cases.collect();
    cases.sort_by_key(|case| case.kind);
    cases
});

pub(super) fn checks() -> Vec<Check> {
    let checks = CASES.iter().map(|case| {
        let mut builder: Builder = check(&case.name)
            .rabbitmq(&case.entry.document, &case.entry.rule)
            .sends(&case.sends)
            .expects(&case.expects)
            .changed(case.change.as_slice())
            .since(case.entry.since.unwrap_or(FIRST_EDITION));
        if let Some(harm) = case.entry.harm {
            builder = builder.harm(harm);
        }
        if case.entry.heavy {
            builder = builder.heavy();
        }
        builder.run(async move |cx| player::play(cx, case.kind, &case.entry.steps).await)
    });
    checks.collect()
}
