//! A program that adds its own checks to the command line.

use std::process::ExitCode;

use amqp_broker::Broker;
use amqp_conformance::cli::{self, Arguments};
use amqp_conformance::{Check, Failure, Source, check};
use clap::Parser as _;

use crate::program::program;

fn passing(name: &'static str) -> Check {
    check(name)
        .should(Source::Own("gateway policy 2"), "a channel opens")
        .run(async |cx| cx.open_channel().await.map(drop))
}

fn own_checks() -> Vec<Check> {
    let failing = check("gateway/fails")
        .must(Source::Own("gateway policy 1"), "a large body is nacked")
        .run(async |_| Err(Failure::new("a nack", "an ack")));
    let hurting = check("operator/hurts")
        .must(Source::Own("gateway policy 3"), "a tenant can be removed")
        .hurts()
        .run(async |_| Err(Failure::new("no tenant", "a tenant")));
    vec![failing, passing("gateway/passes"), hurting]
}

async fn run(checks: Vec<Check>, line: &str) -> (ExitCode, String) {
    let arguments = Arguments::parse_from(["gateway"].into_iter().chain(line.split(' ')));
    let mut out = Vec::new();
    let status = cli::main_with_checks(arguments, checks, None, &mut out).await;
    (status, String::from_utf8(out).expect("text"))
}

#[tokio::test]
async fn they_are_listed_filtered_and_described() {
    let line = "--list --filter gateway queue.bind/answered --level must";
    let (_, list) = run(own_checks(), line).await;
    let names: Vec<_> = list.lines().flat_map(|row| row.split(' ').next()).collect();
    assert_eq!(names, ["queue.bind/answered", "gateway/fails"]);

    let (_, document) = run(own_checks(), "document").await;
    let entry = "### gateway/fails\n\n- Rule: a large body is nacked (must; gateway policy 1)\n\n";
    assert!(document.contains(entry));
}

#[tokio::test]
async fn a_name_must_be_well_formed_and_free() {
    let status = async |name| {
        let checks = vec![passing("gateway/passes"), passing(name)];
        run(checks, "--list").await.0
    };
    assert_eq!(status("queue.bind/of_mine").await, ExitCode::SUCCESS);

    let taken = ["gateway/passes", "queue.bind/answered", "observer/confirms"];
    let malformed = ["", "plain", "/root", "../up", "a/b/c", "a/two words", "a/*"];
    for name in taken.into_iter().chain(malformed) {
        assert_eq!(status(name).await, ExitCode::from(2), "{name}");
    }
}

#[tokio::test]
async fn a_failure_is_repeated_by_the_program_that_has_the_check() {
    let broker = Broker::start().await.expect("a free port");
    let line = format!("--url amqp://{} --hurt --filter operator", broker.address());
    let (_, report) = run(own_checks(), &line).await;

    let this_program = std::env::args().next().expect("a name");
    let repeat = report.lines().find(|line| line.starts_with("  repeat"));
    let repeat = repeat.expect(&report);
    assert!(repeat.contains(&this_program), "{repeat}");
    assert!(repeat.ends_with("operator/hurts --hurt"), "{repeat}");
}

#[tokio::test]
async fn they_get_reports_and_profiles() {
    let broker = Broker::start().await.expect("a free port");
    let directory = tempfile::tempdir().expect("a directory");
    let path = |name: &str| directory.path().join(name).display().to_string();
    let read = |name: &str| std::fs::read_to_string(path(name)).expect(name);
    let line = format!("--url amqp://{} --filter gateway", broker.address());

    // The oldest profile excuses no check of one's own.
    std::fs::write(path("old"), "broker = 'B'\nedition = 1").expect("a file");
    let (json, junit, old) = (path("json"), path("junit"), path("old"));
    let files = format!("--json {json} --junit {junit} --transcripts {}", path(""));
    let (status, report) = run(own_checks(), &format!("{line} {files} --profile {old}")).await;
    assert_eq!(status, ExitCode::FAILURE, "{report}");

    // The stock program reads the result.
    assert_eq!(program(&["matrix", &json, "-o", &path("html")]).await.0, 0);
    assert_eq!(program(&["profile", &json, "-o", &path("new")]).await.0, 0);
    for text in [
        report,
        read("junit"),
        read("html"),
        read("gateway/fails.txt"),
    ] {
        assert!(text.contains("[must; gateway policy 1]"), "{text}");
    }

    let (status, report) = run(own_checks(), &format!("{line} --profile {}", path("new"))).await;
    assert_eq!(status, ExitCode::SUCCESS, "{report}");
}
