//! The library, the program and its manual say the same.

use std::fs;
use std::path::Path;

use serde_json::json;

use crate::Program;

fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).unwrap()
}

fn sources(directory: &Path) -> String {
    let entries = fs::read_dir(directory)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    entries
        .map(|path| {
            if path.is_dir() {
                sources(&path)
            } else {
                read(path)
            }
        })
        .collect()
}

/// The public methods of a type, in source that rustfmt has formatted.
fn methods<'s>(source: &'s str, owner: &str) -> Vec<&'s str> {
    let blocks = source
        .split("\nimpl")
        .filter(|block| block.split([' ', '<']).take(3).any(|word| word == owner));
    let lines = blocks.flat_map(|block| block.lines().take_while(|line| *line != "}"));
    let signatures = lines.filter_map(|line| line.strip_prefix("    pub ")?.split_once("fn "));
    signatures
        .filter_map(|(_, rest)| rest.split(['(', '<']).next())
        .collect()
}

#[tokio::test]
async fn every_fault_and_inspection_has_a_command_in_the_manual() {
    // The command line, the end of the input, and the keys `queue` and `client` stand for these.
    const OTHERWISE: [&str; 7] = [
        "builder", "start", "serve", "stop", "queue", "queue_in", "client",
    ];
    let source = sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src/broker"));
    let manual = read("../../docs/broker-program.md");
    let mut program = Program::start("0 --control").await;
    let _connection = program.connect("c").await.unwrap();
    program
        .ask("on_connect", json!({"fault": "silence", "often": "once"}))
        .await;
    // Each line has an error, so nothing happens. The error tells whether the name in place of `?` is known.
    for (owner, prefix, line, unknown) in [
        (
            "Broker",
            "",
            r#"{"command": "?", "x": 1}"#,
            "unknown command",
        ),
        (
            "Queue",
            "queue.",
            r#"{"command": "?", "queue": "q", "x": 1}"#,
            "unknown command",
        ),
        (
            "Client",
            "client.",
            r#"{"command": "?", "client": "c", "x": 1}"#,
            "unknown command",
        ),
        (
            "Fault",
            "fault.",
            r#"{"command": "?", "fault": 1, "x": 1}"#,
            "unknown command",
        ),
        (
            "OnPublish",
            "",
            r#"{"command": "on_publish", "fault": "?", "?": 1}"#,
            "`fault` must be",
        ),
        (
            "OnDeliver",
            "",
            r#"{"command": "on_deliver", "fault": "?", "?": 1}"#,
            "`fault` must be",
        ),
        (
            "OnConnect",
            "",
            r#"{"command": "on_connect", "fault": "?", "?": 1}"#,
            "`fault` must be",
        ),
        (
            "Often",
            "",
            r#"{"command": "on_connect", "fault": "silence", "often": ?, "x": 1}"#,
            "`often` must be",
        ),
    ] {
        let names = methods(&source, owner);
        assert!(names.len() >= 3, "{owner}: {names:?}");
        for name in names.into_iter().filter(|name| !OTHERWISE.contains(name)) {
            let name = format!("{prefix}{name}");
            let spelled = match (owner, name.as_str()) {
                ("Often", "once" | "always") => format!("{name:?}"),
                ("Often", _) => format!("{{{name:?}: 1}}"),
                _ => name.clone(),
            };
            let answer = program.line(line.replace('?', &spelled)).await;
            assert!(
                !answer["error"].as_str().unwrap().contains(unknown),
                "{owner}::{name}: {answer}"
            );
            let is_documented =
                manual.contains(&format!("`{name}`")) || manual.contains(&format!("{name:?}"));
            assert!(is_documented, "the manual lacks {owner}::{name}");
        }
    }
}

#[test]
fn the_manual_shows_the_example_that_runs() {
    let example = read("suite/tests/foreign/pytest/test_orders.py");
    assert!(read("../../docs/broker-program.md").contains(&example));
}
