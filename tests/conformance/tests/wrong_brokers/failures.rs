//! How each check must fail behind each wrong broker. `failures.toml` has the rows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use amqp_conformance::Damage;
use amqp_conformance::report::CheckResult;
use amqp_tests::wrong::WrongBroker;
use libtest_mimic::Failed;
use serde::Deserialize;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Row {
    found: Vec<String>,
    damage: Option<Damage>,
}

/// By broker and check.
static ROWS: LazyLock<BTreeMap<String, BTreeMap<String, Row>>> =
    LazyLock::new(|| toml::from_str(include_str!("failures.toml")).expect("the rows parse"));

/// The check has found what its row says.
pub(crate) fn compare(broker: &str, result: &CheckResult) -> Result<(), String> {
    let check = &result.check;
    let found = result.found.as_deref().unwrap_or_default();
    let fits = |text: &String| match text.strip_suffix('*') {
        Some(start) => found.starts_with(start),
        None => found == text,
    };
    let row = ROWS.get(broker).and_then(|rows| rows.get(check));
    match row.is_some_and(|row| row.found.iter().any(fits) && row.damage == result.damage) {
        true => Ok(()),
        false => Err(format!(
            "failures.toml does not expect this: {broker} {check} {:?} {found:?}",
            result.damage
        )),
    }
}

/// Each row belongs to a broker and to a check that it names.
pub(crate) fn no_row_is_left_over(brokers: &[WrongBroker]) -> Result<(), Failed> {
    let named: BTreeSet<_> = brokers
        .iter()
        .flat_map(|broker| broker.caught_by.iter().map(|check| (broker.name, *check)))
        .collect();
    let left_over: Vec<_> = ROWS
        .iter()
        .flat_map(|(broker, rows)| rows.keys().map(|check| (broker.as_str(), check.as_str())))
        .filter(|row| !named.contains(row))
        .collect();
    match left_over.is_empty() {
        true => Ok(()),
        false => Err(format!("no broker has these rows: {left_over:?}").into()),
    }
}
