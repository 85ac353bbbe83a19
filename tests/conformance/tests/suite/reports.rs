//! What the program prints and writes about a broker with faults.

use std::path::Path;
use std::process::Output;

use amqp_codec::{MethodId, ReplyCode, ShortStr, channel, connection, queue};
use amqp_conformance::report::Report;
use tokio::process::Command;

use crate::blame::Faulty;
use amqp_tests::wrong::{Fault, misreads, replaces, rewrites};

const PROGRAM: &str = env!("CARGO_BIN_EXE_amqp-conformance");
const PASSWORD: &str = "s3cret";
/// C1, bidi and DEL, an escape sequence, the end of a line, and what XML forbids.
const NASTY: &str = "a\u{9b}b\u{202e}c\u{7f}d\u{2066}e\x1b[2Jf\ng\u{fffe}\u{ffff}";

/// Runs a command line as a user would paste it.
async fn shell(directory: &Path, line: &str, password: &str) -> (Option<i32>, String, String) {
    let programs = Path::new(PROGRAM).parent().expect("a directory");
    let mut shell = Command::new("/bin/sh");
    shell
        .args(["-c", line])
        .current_dir(directory)
        .env("PATH", programs)
        .env("AMQP_CONFORMANCE_PASSWORD", password);
    let Output {
        status,
        stdout,
        stderr,
    } = shell.output().await.expect("a shell");
    let text = |bytes| String::from_utf8(bytes).expect("text");
    (status.code(), text(stdout), text(stderr))
}

/// Each queue.bind is refused, after the broker has carried it out.
fn refuses_bindings() -> Fault {
    replaces(MethodId::QUEUE_BIND_OK, || channel::Close {
        reply_code: ReplyCode::PRECONDITION_FAILED,
        reply_text: ShortStr::try_from(NASTY).expect("it is short"),
        ..Default::default()
    })
}

#[tokio::test]
async fn the_causes_come_first_with_commands_that_repeat_them() {
    let broker = Faulty::start(|_| {
        let own_password = misreads(|it: &mut connection::StartOk<'static>| {
            let right = it.response.to_string().ends_with(PASSWORD);
            it.response = if right {
                "\0guest\0guest"
            } else {
                "\0guest\0wrong"
            }
            .into();
        });
        vec![
            rewrites(|it: &mut queue::PurgeOk| it.message_count = 77),
            refuses_bindings(),
            own_password,
        ]
    })
    .await;
    let directory = tempfile::tempdir().expect("a directory");
    let directory = directory.path();
    std::fs::write(directory.join("it's $mine; a.toml"), "broker = 'B'").expect("a file");
    let url = broker.url.replace("//", &format!("//guest:{PASSWORD}@"));
    let checked = format!(
        "amqp-conformance --url {url} --filter queue.purge 'routing.*' --junit a.xml --json a.json"
    );
    let (status, out, errors) =
        shell(directory, &format!("{checked} --profile it*"), "not used").await;
    assert_eq!(status, Some(1), "{out}{errors}");
    let screen: Vec<&str> = out.lines().take_while(|it| !it.is_empty()).collect();
    assert!(screen.len() <= 24 && out.lines().count() < 200, "{out}");
    assert!(
        screen[1].starts_with("1. failed: queue.bind/answered; "),
        "{out}"
    );
    assert!(screen[4].starts_with("2. failed: queue.purge/"), "{out}");
    assert!(
        out.lines()
            .all(|it| it.chars().count() <= 160 || it.contains("amqp-conformance --url")),
        "{out}"
    );
    assert!(!out.contains(PASSWORD), "{out}");
    assert!(errors.starts_with("progress: 10 of "), "{errors}");

    let (status, again, errors) = shell(directory, screen[3], PASSWORD).await;
    assert_eq!(status, Some(1), "{again}{errors}");
    assert!(
        again.contains("1. failed: queue.bind/answered\n"),
        "{again}"
    );
    assert!(
        again.contains("\n1 checks against the profile it's $mine; a.toml in "),
        "{again}"
    );

    // A check that could not be set up is no failure of its own, and no deviation.
    let xml = std::fs::read_to_string(directory.join("a.xml")).expect("a file");
    assert!(
        xml.contains("<skipped message=\"needs queue.bind/answered\"") && !xml.contains("<error"),
        "{xml}"
    );
    let (_, profile, _) = shell(directory, "amqp-conformance profile a.json -o a.toml", "").await;
    assert_eq!(profile, "");
    let profile = std::fs::read_to_string(directory.join("a.toml")).expect("a file");
    assert!(
        profile.contains("queue.bind/answered") && !profile.contains("routing.direct/"),
        "{profile}"
    );
    let (status, out, errors) = shell(directory, &format!("{checked} --profile a.toml"), "").await;
    assert_eq!(status, Some(0), "{out}{errors}");
}

#[tokio::test]
async fn what_the_broker_says_stays_text() {
    let named = rewrites(|it: &mut connection::Start<'static>| {
        it.server_properties
            .insert("product", NASTY)
            .expect("a short key");
    });
    let broker = Faulty::start(|_| vec![refuses_bindings(), named]).await;
    let directory = tempfile::tempdir().expect("a directory");
    let line = format!(
        "amqp-conformance --url {} --filter queue.bind/answered --json a.json --junit a.xml --transcripts .
         amqp-conformance matrix a.json -o a.html; amqp-conformance profile a.json -o a.toml",
        broker.url
    );
    let (_, out, errors) = shell(directory.path(), &line, "guest").await;
    let read = |name| std::fs::read_to_string(directory.path().join(name)).expect(&errors);
    let files = [
        "a.json",
        "a.xml",
        "a.html",
        "a.toml",
        "queue.bind/answered.txt",
    ]
    .map(read);
    for text in files.iter().chain([&out]) {
        assert!(
            !text.contains([
                '\u{9b}', '\u{202e}', '\u{7f}', '\u{2066}', '\x1b', '\u{fffe}', '\u{ffff}'
            ]),
            "{text:?}"
        );
        let escaped = ["9b", "202e", "7f", "2066", "[2Jf"];
        assert!(escaped.iter().all(|it| text.contains(it)), "{text}");
    }
    let report: Report = serde_json::from_str(&files[0]).expect("a report");
    assert!(report.broker.starts_with(NASTY), "{:?}", report.broker);
}

#[test]
fn a_profile_is_read_as_windows_saves_it() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let load = |bytes: &[u8]| {
        std::fs::write(&file, bytes).expect("a file");
        let profile = amqp_conformance::Profile::load(&file.path().to_string_lossy(), &[]);
        profile.map_or_else(|error| error.to_string(), |profile| profile.broker)
    };
    let plain = "broker = 'é🐇'\r\n";
    let marked = format!("\u{feff}{plain}");
    assert_eq!(load(plain.as_bytes()), "é🐇");
    assert_eq!(load(marked.as_bytes()), "é🐇");
    for order in [u16::to_le_bytes, u16::to_be_bytes] {
        let utf16 = |text: &str| Vec::from_iter(text.encode_utf16().flat_map(order));
        assert_eq!(load(&utf16(&marked)), "é🐇");
        assert!(load(&utf16(&marked)[..9]).contains("line 1 is not valid UTF-16"));
        for unmarked in [plain, "broker = 'ASCII'"] {
            assert!(load(&utf16(unmarked)).contains("line 1 is not valid UTF-8: save the file"));
        }
    }
    let latin = load(b"\nbroker = '\xe9'");
    assert!(
        latin.contains("line 2 is not valid UTF-8: save the file as UTF-8"),
        "{latin}"
    );
}

#[test]
fn a_comparison_begins_with_the_differences() {
    let run = |results: &[(&str, &str, Option<&str>)]| -> Report {
        let results = results.iter().map(|(check, verdict, found)| {
            let lines: String = (0..200).map(|line| format!("{check} line {line}.\n")).collect();
            serde_json::json!({
                "check": check, "chopped": false, "level": "must", "source": "", "rule": "", "verdict": verdict,
                "found": found, "endings": [], "seconds": 0, "transcript": lines,
            })
        });
        let report = serde_json::json!({
            "broker": "B", "target": "", "strict": false, "seconds": 0, "results": results.collect::<Vec<_>>(),
        });
        serde_json::from_value(report).expect("a report")
    };
    let page = amqp_conformance::report::matrix(&[
        run(&[
            ("x/same", "passed", None),
            ("x/profiled", "failed", Some("silence")),
            ("x/broken", "passed", None),
            ("x/recoded", "deviation", Some("channel.close 404")),
        ]),
        run(&[
            ("x/same", "passed", None),
            ("x/profiled", "deviation", Some("silence")),
            ("x/broken", "failed", Some("silence")),
            ("x/recoded", "deviation", Some("channel.close 406")),
            ("x/added", "passed", None),
        ]),
    ]);
    let (first, rest) = page.split_once("<h2>Legend</h2>").expect("a legend");
    assert!(first.contains("differ in 2 of 5 checks") && first.contains("not in every run: 1."));
    for (check, differs, has_transcript) in [
        ("x/same", false, false),
        ("x/profiled", false, true),
        ("x/broken", true, true),
        ("x/recoded", true, true),
        ("x/added", false, false),
    ] {
        assert_eq!(first.contains(check), differs, "{check}");
        assert!(rest.contains(&format!("<td>{check}</td>")), "{check}");
        assert_eq!(
            rest.contains(&format!("{check} line 199.")),
            has_transcript,
            "{check}"
        );
    }
    assert!(!page.contains(" line 100."));
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_large_array_is_refused_within_a_gigabyte() {
    let directory = tempfile::tempdir().expect("a directory");
    let json = format!("{{\"results\":[{}0]}}", "0,".repeat(20_000_000));
    std::fs::write(directory.path().join("a.json"), json).expect("a file");
    let line = "ulimit -v 1000000; amqp-conformance profile a.json";
    let (status, _, errors) = shell(directory.path(), line, "").await;
    assert_eq!(status, Some(2), "{errors}");
    assert!(
        errors.contains("not a report that --json has written"),
        "{errors}"
    );
}

#[tokio::test]
async fn choices_may_end_in_white_space() {
    let broker = Faulty::start(|_| Vec::new()).await;
    for (choices, expected) in [("00ff \r\n", 0), ("1:00ff\t", 0), ("00 ff", 2)] {
        let line = format!("amqp-conformance fuzz {} --choices '{choices}'", broker.url);
        let (status, out, errors) = shell(Path::new("."), &line, "guest").await;
        assert_eq!(status, Some(expected), "{choices:?}: {out}{errors}");
    }
}

#[tokio::test]
async fn version() {
    let (status, out, _) = shell(Path::new("."), "amqp-conformance --version", "").await;
    assert_eq!(
        (status, out.trim()),
        (
            Some(0),
            concat!("amqp-conformance ", env!("CARGO_PKG_VERSION"))
        )
    );
}
