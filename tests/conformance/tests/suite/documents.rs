//! What the repository says of the checks is what they are.

use std::path::Path;

use amqp_conformance::{Level, Source, checks, report};

use crate::program::program;

fn file(name: &str) -> String {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    std::fs::read_to_string(root.join(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
}

#[tokio::test]
async fn docs_conformance() {
    let (_, brief) = program(&["document", "--brief"]).await;
    assert!(
        file("docs/conformance.md") == brief,
        "run `cargo run -p amqp-conformance -- document --brief -o docs/conformance.md`"
    );
}

/// The table is made of the checks and the profiles; that each broker keeps to its profile is what `brokers` tests.
#[test]
fn table_of_the_brokers() {
    let table = report::summary(&checks::all()).expect("the built-in profiles are right");
    assert!(
        file("docs/testing-a-broker.md").contains(&table),
        "docs/testing-a-broker.md must have this table:\n\n{table}"
    );
}

/// A name is `GROUP/what-holds` in lower case, and nobody else's; all that people read of a check is there.
#[test]
fn every_check_is_complete() {
    let checks = checks::all();
    for (at, check) in checks.iter().enumerate() {
        let name = check.name;
        let allowed =
            |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-./".contains(&byte);
        assert!(
            name.bytes().all(allowed) && name.matches('/').count() == 1,
            "{name}"
        );
        assert!(
            !checks[..at].iter().any(|it| it.name == name),
            "{name} twice"
        );
        let parts = [check.rule, check.sends, check.expects];
        assert!(parts.iter().all(|it| !it.is_empty()), "{name}: {parts:?}");
        assert!(
            !check.source.to_string().ends_with(", "),
            "{name} has no source"
        );
    }
}

/// The rules in the XML of the specification whose text has a SHOULD and no MUST.
const RECOMMENDATIONS: [&str; 21] = [
    "basic rule 01",
    "basic.consume rule 01",
    "basic.deliver rule 01",
    "basic.publish.immediate rule 01",
    "basic.publish.mandatory rule 01",
    "basic.reject rule 01",
    "basic.reject rule 02",
    "channel.close-ok rule reporting",
    "channel.flow rule bidirectional",
    "connection.close-ok rule reporting",
    "connection.open.virtual-host rule security",
    "connection.start-ok.client-properties rule required-fields",
    "connection.start-ok.mechanism rule security",
    "connection.start.server-properties rule required-fields",
    "domain redelivered rule implementation",
    "exchange rule recommended-types",
    "exchange.declare rule minimum",
    "queue.bind rule binding-count",
    "queue.declare rule minimum-queues",
    "queue.delete rule 01",
    "queue.purge rule 03",
];

#[test]
fn no_must_cites_a_recommendation() {
    let mut checks = checks::all();
    checks.retain(|it| {
        it.level == Level::Must && RECOMMENDATIONS.map(Source::Spec).contains(&it.source)
    });
    assert!(checks.is_empty(), "{checks:?}");
}
