//! The command `client` with adapters that go wrong. The checks themselves are tested in `adapters/ours`.

use std::path::Path;

use amqp_conformance::Verdict;
use amqp_conformance::report::Report;
use tokio::process::Command;

const READY: &str =
    r#"{"event":"ready","client":"fake 1","offers":["concurrent-calls","confirm-outcomes"]}"#;

/// An adapter that claims to connect, and does `then` at the next call.
fn adapter(then: &str) -> String {
    format!(
        r#"echo '{READY}'; read call; echo '{{"id":1,"result":"ok"}}'; read call; {then}; read call"#
    )
}

/// The exit status, all that is printed, and the results.
async fn run(directory: &Path, options: &[&str], script: &str) -> (i32, String, Option<Report>) {
    let json = directory.join("result.json");
    let mut command = Command::new(env!("CARGO_BIN_EXE_amqp-conformance"));
    command
        .current_dir(directory)
        .args(["client", "--json", "result.json"])
        .args(options);
    let output = command
        .args(["--", "sh", "-c", script])
        .output()
        .await
        .expect("it runs");
    let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("text");
    let report = std::fs::read(json)
        .ok()
        .map(|it| serde_json::from_slice(&it).expect("a report"));
    (
        output.status.code().expect("it ends by itself"),
        text,
        report,
    )
}

#[tokio::test]
async fn an_adapter_that_does_not_start_ends_the_run() {
    for (script, complaint) in [
        (
            "echo no module >&2; exit 7",
            "exit status: 7 before the event `ready`",
        ),
        ("echo no module >&2; exit 7", "stderr  < no module"),
        ("echo hello; read call", "a line is not JSON"),
        (
            r#"echo '{"event":"ready","client":"c","offers":["speed"]}'; read call"#,
            "unknown variant `speed`",
        ),
        (
            &format!(
                r#"echo '{READY}'; read call; echo '{{"id":1,"result":"error","text":"no route"}}'; read call"#
            ),
            "found connect: error: no route",
        ),
    ] {
        let directory = tempfile::tempdir().expect("a directory");
        let (status, text, report) = run(directory.path(), &[], script).await;
        assert!(
            status == 3 && report.is_none() && text.contains(complaint),
            "{script}: {status} {text}"
        );
    }
}

#[tokio::test]
async fn what_goes_wrong_is_put_down_to_whoever_did_it() {
    let mistake = (1, Verdict::NotRun, "a mistake of the adapter");
    for (then, (exit, verdict, found), detail) in [
        ("echo connected", mistake, "not JSON"),
        (
            r#"echo '{"id":9,"result":"ok"}'"#,
            mistake,
            "no call has the id 9",
        ),
        (
            r#"echo '{"id":1,"result":"ok"}'"#,
            mistake,
            "connect has a second result",
        ),
        (
            r#"echo '{"id":2,"result":"acked"}'"#,
            mistake,
            "open cannot have the result acked",
        ),
        (r#"echo '{"id":2}'"#, mistake, "missing field `result`"),
        (
            r#"echo '{"event":"blocked"}'"#,
            mistake,
            "blocked-events, which it does not offer",
        ),
        (
            r#"echo '{"event":"mistake","text":"my fault"}'"#,
            mistake,
            "my fault",
        ),
        ("cat /dev/zero", mistake, "longer than 4 MiB"),
        ("exit 9", (1, Verdict::Failed, "a crash"), "exit status: 9"),
        (
            r#"yes '{"event":"delivery","channel":"a","queue":"q","message":{"tag":1,"redelivered":false,"routing_key":"","body":""}}'"#,
            (1, Verdict::Failed, "a flood of reports"),
            "",
        ),
        (
            r#"echo '{"id":2,"result":"unsupported"}'"#,
            (0, Verdict::Unimplemented, "unsupported: this call of open"),
            "",
        ),
    ] {
        let directory = tempfile::tempdir().expect("a directory");
        let options = [
            "--strict",
            "--filter",
            "confirms/ack",
            "--timeout-factor",
            "6",
        ];
        let (status, text, report) = run(directory.path(), &options, &adapter(then)).await;
        let result = &report.expect("a report").results[0];
        assert_eq!(
            (status, result.verdict, result.found.as_deref()),
            (exit, verdict, Some(found)),
            "{text}"
        );
        assert!(
            text.contains(found) && text.contains(detail),
            "{then}: {text}"
        );
    }
}

/// The child of the adapter holds a lock for as long as it lives.
#[tokio::test]
async fn a_hang_costs_one_check_and_leaves_no_process() {
    let directory = tempfile::tempdir().expect("a directory");
    let script = adapter(
        r#"case $call in *confirm*) flock held sleep 600;; *) echo '{"id":2,"result":"unsupported"}';; esac"#,
    );
    let options = [
        "--filter",
        "confirms/ack",
        "transactions/commit",
        "--timeout-factor",
        "0.5",
    ];
    let (status, text, report) = run(directory.path(), &options, &script).await;
    let verdicts: Vec<Verdict> = report
        .expect("a report")
        .results
        .iter()
        .map(|it| it.verdict)
        .collect();
    assert_eq!(
        (status, verdicts),
        (1, vec![Verdict::Failed, Verdict::Unimplemented]),
        "{text}"
    );
    assert!(
        text.contains("found silence, expected an end of open"),
        "{text}"
    );
    let lock = Command::new("flock")
        .current_dir(directory.path())
        .args(["-w", "60", "held", "true"])
        .status();
    assert!(
        lock.await.expect("flock runs").success(),
        "the adapter's child lives on"
    );
}

#[tokio::test]
async fn an_adapter_that_only_claims_success_passes_no_check() {
    let directory = tempfile::tempdir().expect("a directory");
    let script = format!(
        r#"echo '{READY}'; id=0; while read call; do id=$((id + 1)); case $call in
            *'"call":"publish"'*'"mandatory":true'*) told=acked;; *) told=ok;; esac
            echo '{{"id":'$id',"result":"'$told'","messages":7}}'; done"#
    );
    let (_, text, report) = run(
        directory.path(),
        &["--jobs", "200", "--timeout-factor", "0.3"],
        &script,
    )
    .await;
    let results = report.expect("a report").results;
    let passed: Vec<&str> = results
        .iter()
        .filter(|it| it.verdict == Verdict::Passed)
        .map(|it| it.check.as_str())
        .collect();
    assert!(results.len() >= 60 && passed.is_empty(), "{passed:?}");
    assert!(text.contains("progress: "), "{text}");
}

#[tokio::test]
async fn the_text_of_an_adapter_stays_text() {
    const EVIL: &str = r"<script>\u001b[2J\u009b\u202e\n]]>";
    let directory = tempfile::tempdir().expect("a directory");
    let script = adapter(&format!(
        r#"printf '\033[2J\n' >&2; printf '%s\n' '{{"id":2,"result":"error","text":"{EVIL}"}}'"#
    ))
    .replacen("echo", r"printf '%s\n'", 1)
    .replace("fake 1", EVIL);
    let options = [
        "--filter",
        "confirms/ack",
        "--junit",
        "junit.xml",
        "--transcripts",
        ".",
        "--timeout-factor",
        "6",
    ];
    let (status, text, _) = run(directory.path(), &options, &script).await;
    assert_eq!(status, 1, "{text}");
    for arguments in [
        &["matrix", "result.json"][..],
        &["profile", "result.json", "-o", "profile.toml"],
    ] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_amqp-conformance"));
        assert!(
            command
                .current_dir(directory.path())
                .args(arguments)
                .status()
                .await
                .expect("it runs")
                .success()
        );
    }
    let read = |name: &str| std::fs::read_to_string(directory.path().join(name)).expect("a file");
    let (xml, html) = (read("junit.xml"), read("matrix.html"));
    assert!(!xml.contains("<script>") && !html.contains("<script>"));
    for written in [
        text,
        xml,
        html,
        read("result.json"),
        read("confirms/ack.txt"),
        read("profile.toml"),
    ] {
        assert!(
            written.contains("script") && !written.contains(['\u{1b}', '\u{9b}', '\u{202e}']),
            "{written}"
        );
    }
    let (status, text, _) = run(
        directory.path(),
        &["--filter", "confirms/ack", "--profile", "profile.toml"],
        &script,
    )
    .await;
    assert_eq!(status, 0, "{text}");
}
