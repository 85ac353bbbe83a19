//! The command line: exit statuses, lists, files.

use std::path::Path;
use std::process::{Output, Stdio};
use std::time::Duration;

use amqp_conformance::cli::Arguments;
use amqp_conformance::report::Report;
use amqp_conformance::{Level, Verdict, checks};
use amqp_tests::{Broker, Version};
use clap::{Arg, CommandFactory as _};
use tokio::io::{AsyncBufReadExt as _, BufReader, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::{Child, Command};
use tokio::time::timeout;

pub(crate) async fn program(arguments: &[&str]) -> (i32, String) {
    let (status, out, errors) = outputs(arguments).await;
    (status, out + &errors)
}

/// Exit status, standard output and standard error.
async fn outputs(arguments: &[&str]) -> (i32, String, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_amqp-conformance"));
    let output: Output = command
        .args(arguments)
        .output()
        .await
        .expect("the program runs");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let status = output.status.code().expect("it ends by itself");
    (status, text(&output.stdout), text(&output.stderr))
}

/// A host with two dots in a row is not looked up.
#[tokio::test]
async fn a_complaint_shows_no_password() {
    let broker = amqp_broker::Broker::start().await.expect("a free port");
    let with_vhost = format!("amqp://{}/v&password=xyzzy", broker.address());
    let mut shown = Vec::new();
    for arguments in [
        &["amqp://app:xyzzy@a..b"][..],
        &["fuzz", "x", "amqp://app:xyzzy@a..b"],
        &["compare", "amqp://[::1]", "--with=amqp://app:xyzzy@a..b"],
        &["--url", "amqp://app:12/xyzzy/3@a..b"],
        &["--url", "amqp://app:1@xyzzy..2/3@a..b"],
        &["--url", &with_vhost],
        &[
            "--url",
            "amqps://127.0.0.1:1?verify=verify_none&password=xyzzy",
        ],
        &["--url", "amqps://127.0.0.1:1?certfile=/c?password=xyzzy"],
        &["--url", "amqp://a..b&password=xyzzy"],
        &["--url", "amqp://a..b/v&certfile=/c&password=xyzzy"],
    ] {
        let (status, said) = program(arguments).await;
        assert!(status >= 2, "{said}");
        shown.extend(said.contains("xyzzy").then_some(said));
    }
    assert_eq!(shown, [""; 0]);
}

/// Each line has the options that a command needs, and the place for one more value.
fn places_for_a_value() -> Vec<String> {
    let mut places = Vec::from(
        [
            "--url=amqp://127.0.0.1:1 --filter queue.bind {}",
            "--url=amqp://127.0.0.1:1 --level must {}",
            "matrix {}",
            "profile {}",
            "client -- {}",
        ]
        .map(str::to_owned),
    );
    let program = Arguments::command();
    for command in program.get_subcommands().chain([&program]) {
        let (name, rest) = match command.get_name() {
            "client" => ("client", "-- ./no-adapter"),
            "document" => ("document", ""),
            name @ ("matrix" | "profile") => (name, "no-result"),
            name @ ("fuzz" | "compare" | "upgrade-check") => (name, "amqp://127.0.0.1:1"),
            _ => ("", "--url=amqp://127.0.0.1:1"),
        };
        let options = command.get_arguments().filter_map(Arg::get_long);
        for option in options.filter(|option| !["url", "with"].contains(option)) {
            places.push(format!("{name} --{option}={{}} {rest}"));
        }
    }
    places
}

/// What the program says with this value in that place. The file `wrong` has this content.
async fn said_about(place: &str, value: &str, file: &str) -> String {
    let directory = tempfile::tempdir().expect("a directory");
    std::fs::write(directory.path().join("wrong"), file).expect("a file");
    let mut command = Command::new(env!("CARGO_BIN_EXE_amqp-conformance"));
    let words = place.split_whitespace();
    command.args(words.map(|word| word.replace("{}", value)));
    let output = command.current_dir(&directory).output().await;
    let Output { stdout, stderr, .. } = output.expect("the program runs");

    let said = String::from_utf8([stdout, stderr].concat()).expect("text");
    format!("{place}: {said}")
}

#[tokio::test]
async fn no_option_shows_the_password_of_a_misplaced_url() {
    let mut shown = Vec::new();
    for place in places_for_a_value() {
        for url in ["amqp://app:xyzzy@a..b", "app:xyzzy[,@a..b"] {
            let said = said_about(&place, url, "").await;
            shown.extend(said.contains("xyzzy").then_some(said));
        }
    }
    assert_eq!(shown, [""; 0]);
}

#[tokio::test]
async fn no_option_shows_the_content_of_a_wrong_file() {
    let files = [
        r#"{"users": [{"name": "app", "password_hash": "xyzzy"}]}"#,
        r#"{"strict": "xyzzy, expected xyzzy", "queues": "xyzzy"}"#,
        r#"{"results": [{"level": "xyzzy"}], "queues": [{"durable": "xyzzy"}]}"#,
        r#""xyzzy""#,
        "default_pass = xyzzy",
        "xyzzy = 1",
        "edition = 'xyzzy'",
        "xyzzy = 1\nxyzzy = 2",
    ];
    let mut places = places_for_a_value();
    let reads = [
        "--profile",
        "--accept=",
        "--definitions",
        "matrix {}",
        "profile {}",
    ];
    places.retain(|place| reads.iter().any(|option| place.contains(option)));
    for parameter in ["cacertfile", "verify=verify_none&certfile"] {
        places.push(format!("--url=amqps://127.0.0.1:1?{parameter}={{}}"));
    }

    let mut shown = Vec::new();
    for place in places {
        for file in files {
            let said = said_about(&place, "wrong", file).await;
            shown.extend(said.contains("xyzzy").then_some(said));
        }
    }
    assert_eq!(shown, [""; 0]);

    let said = said_about("--profile={}", "wrong", "broker = 'B'\nedition = 'ten'").await;
    let error = "line 2, column 11: invalid type, expected a nonzero u32";
    assert!(said.contains(error), "{said}");
}

#[tokio::test]
async fn wrong_arguments() {
    for (arguments, complaint) in [
        (
            &["--url", "amqps://localhost?cacertfile=/no/such/file"][..],
            "the file in cacertfile cannot be used: No such",
        ),
        (
            &["fuzz", "amqps://localhost?cacertfile=/dev/null"],
            "no certificate",
        ),
        (
            &["fuzz", "amqps://localhost?cacertfile=/dev/zero"],
            "the limit of 4 MiB",
        ),
        (
            &["fuzz", "amqps://localhost?cafile=ca.pem"],
            "amqps takes cacertfile",
        ),
        (
            &[
                "fuzz",
                "amqps://localhost?verify=verify_peer&verify=verify_none",
            ],
            "twice",
        ),
        (
            &["fuzz", "amqps://localhost?auth_mechanism=external"],
            "must be plain",
        ),
        (&["--url", "http://localhost"], "the scheme is http"),
        (&["--url", "amqp://localhost/a/b"], "one segment"),
        (
            &["--profile", "rabbitmq-1.0"],
            "rabbitmq-3.10, rabbitmq-3.13, rabbitmq-4.0, rabbitmq-4.1, rabbitmq-4.2, rabbitmq-4.3, rabbitmq-4.4",
        ),
        (&["--filter", "no.such/check"], "no check has such a name"),
        (
            &["--filter", "basic.get/*", "no.such/check"],
            "no check has such a name: no.such/check",
        ),
        (
            &["--exclude", "no.such/check"],
            "no check has such a name: no.such/check",
        ),
        (&["--timeout-factor", "0"], "a number from"),
        (&["--jobs", "0"], "a number from"),
        (
            &["--json", "/no/such/file"],
            "error: /no/such/file: No such",
        ),
        (
            &["--junit", "/no/such/file"],
            "error: /no/such/file: No such",
        ),
        (
            &["--transcripts", "amqp://a"],
            "a file is expected, not a URL",
        ),
        (&["--transcripts", "/dev/null"], "error: /dev/null/"),
        (
            &["matrix", "/no/such/file"],
            "error: /no/such/file: No such",
        ),
        (
            &["matrix", "/dev/null"],
            "error: /dev/null: not a report that --json has written",
        ),
        (
            &["document", "-o", "/no/such/file"],
            "error: /no/such/file: No such",
        ),
        (&["matrix", "/dev/zero"], "the limit of 128 MiB"),
        (&["--profile", "/dev/zero"], "the limit of 4 MiB"),
        (&["fuzz", "http://localhost"], "the scheme is http"),
        (&["fuzz"], "required arguments"),
        (&["fuzz", "x", "--url=y"], "cannot be used with"),
        (&["compare", "--url=http://localhost"], "the scheme is http"),
        (
            &["fuzz", "amqp://127.0.0.1:1", "--junit=/no/such/file"],
            "error: /no/such/file: No such",
        ),
        (&["fuzz", "x", "--violations=None"], "BadFrameEnd, "),
        (
            &[
                "fuzz",
                "x",
                "--violations=AckedTwice",
                "--exclude=AckedTwice",
            ],
            "no violation is left",
        ),
        (&["--no-such-argument"], "unexpected argument"),
    ] {
        let (status, out, text) = outputs(arguments).await;
        assert_eq!(status, 2, "{arguments:?}: {text}");
        assert!(out.is_empty(), "{arguments:?}: {out}");
        assert!(!text.contains("Error"), "{arguments:?}: {text}");
        assert!(text.contains(complaint), "{arguments:?}: {text}");
    }
}

#[tokio::test]
async fn a_profile_with_a_name_that_is_no_check() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("profile.toml");
    let profile =
        "broker = \"B\"\n[[deviation]]\ncheck = \"a/b\"\ninstead = \"silence\"\nreason = \"r\"\n";
    std::fs::write(&path, profile).expect("a file");
    let (status, text) = program(&["--profile", text_of(&path)]).await;
    assert_eq!(status, 2, "{text}");
    assert!(text.contains("a/b, which is no check"), "{text}");
}

#[tokio::test]
async fn no_broker() {
    let (status, text) = program(&["--url", "amqp://127.0.0.1:1"]).await;
    assert_eq!(status, 3, "{text}");
    assert!(
        text.contains("guest@127.0.0.1:1 / cannot be checked: no connection: 127.0.0.1:1: "),
        "{text}"
    );
}

#[tokio::test]
async fn a_refused_login_names_the_variable_of_its_password() {
    const FIRST: &str = "AMQP_CONFORMANCE_PASSWORD";
    const WITH: &str = "AMQP_CONFORMANCE_WITH_PASSWORD";
    let broker = Broker::shared(Version::V4_0).await;
    let (right, bare) = (broker.uri(), format!("amqp://nobody@{}", broker.address()));
    let whole = bare.replace('@', ":xyzzy@");
    let with = ["compare", &right, "--with", &bare];
    let refused = async |arguments: &[&str], value: Option<&str>| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_amqp-conformance"));
        command.args(arguments).env_remove(FIRST).env_remove(WITH);
        let output = command
            .envs(value.map(|value| (FIRST, value)))
            .output()
            .await;
        let output = output.expect("the program runs");
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(
            output.status.code() == Some(3) && !said.contains("xyzzy"),
            "{said}"
        );
        said
    };
    let (suite, fuzz, own) = (["--url", &bare], ["fuzz", &bare], ["--url", &whole]);
    let (unset, empty, wrong, with, own) = tokio::join!(
        refused(&suite, None),
        refused(&fuzz, Some("")),
        refused(&suite, Some("xyzzy")),
        refused(&with, Some("xyzzy")),
        refused(&own, None),
    );
    assert!(unset.contains(&format!("{FIRST} is not set")), "{unset}");
    assert!(empty.contains(&format!("{FIRST} is empty")), "{empty}");
    assert!(
        wrong.contains(&format!("is that in the variable {FIRST}")),
        "{wrong}"
    );
    assert!(with.contains(&format!("{WITH} is not set")), "{with}");
    assert!(!own.contains("variable"), "{own}");
}

#[tokio::test]
async fn no_host() {
    let (status, text) = program(&["--url", "amqp://no-such-host.invalid"]).await;
    assert_eq!(status, 3, "{text}");
    assert!(
        text.contains("no-such-host.invalid has no address"),
        "{text}"
    );
}

#[tokio::test]
async fn what_hurts_is_marked_and_told_when_left_out() {
    let checks = checks::all();
    let hurts = checks.iter().find(|it| it.hurts).expect("some hurt");
    let (_, text) = program(&["--list", "--filter", hurts.name]).await;
    assert!(text.contains(" hurts "), "{text}");
    let (status, text) = program(&["--filter", hurts.name]).await;
    assert_eq!(status, 2, "{text}");
    assert!(text.contains("--hurt runs them"), "{text}");
    let uri = Broker::shared(Version::V4_0).await.uri();
    let (_, text) = program(&["--url", &uri, "--filter", "basic.get/*", hurts.name]).await;
    assert!(text.contains("left out: 1 checks that hurt"), "{text}");
}

/// Whoever reads the report may stop early: the results are written all the same.
#[tokio::test]
async fn results_are_written_when_nobody_reads_the_report() {
    let uri = Broker::shared(Version::V4_0).await.uri();
    let directory = tempfile::tempdir().expect("a directory");
    let json = directory.path().join("a.json");
    let mut child = Command::new(env!("CARGO_BIN_EXE_amqp-conformance"))
        .args([
            "--url",
            &uri,
            "--filter",
            "basic.get/*",
            "--json",
            text_of(&json),
        ])
        .stdout(Stdio::piped())
        .spawn()
        .expect("the program runs");
    drop(child.stdout.take());
    let status = child.wait().await.expect("it ends");
    assert_eq!(status.code(), Some(0));
    let report: Report = serde_json::from_slice(&read(&json)).expect("a report");
    let selected = checks::all()
        .into_iter()
        .filter(|check| check.group() == "basic.get");
    assert_eq!(report.count(Verdict::Passed), selected.count());
}

/// Nor does a run that never began leave an empty file behind.
#[tokio::test]
async fn no_broker_no_file() {
    let directory = tempfile::tempdir().expect("a directory");
    let json = directory.path().join("a.json");
    let arguments = ["--url", "amqp://127.0.0.1:1", "--json", text_of(&json)];
    assert_eq!(program(&arguments).await.0, 3);
    assert!(!json.exists());
}

/// Levels are chosen, and each level has a line in the table.
#[tokio::test]
async fn levels() {
    let (status, text) = program(&["--list", "--level", "should", "silent"]).await;
    assert_eq!(status, 0, "{text}");
    let expected = checks::all();
    let expected = expected
        .iter()
        .filter(|it| [Level::Should, Level::Silent].contains(&it.level));
    assert_eq!(text.lines().count(), expected.count());
    let uri = Broker::shared(Version::V4_0).await.uri();
    let arguments = [
        "--url",
        &uri,
        "--filter",
        "basic.get/empty",
        "--level",
        "must",
    ];
    let (status, text) = program(&arguments).await;
    assert_eq!(status, 0, "{text}");
    let counts = |level: &str| {
        let start = format!("{level}  ");
        let line = text
            .lines()
            .find_map(|line| line.trim().strip_prefix(&start));
        Vec::from_iter(line.expect(&text).split_whitespace())
    };
    // The number of checks, and then of each verdict that they have.
    assert_eq!(counts("must"), ["1", "1"], "{text}");
    for level in ["should", "RabbitMQ", "silent"] {
        assert_eq!(counts(level), ["0"], "{text}");
    }
}

/// The profile that is made of a run covers all that the run found.
#[tokio::test]
async fn a_first_profile() {
    let uri = Broker::shared(Version::V4_0).await.uri();
    let directory = tempfile::tempdir().expect("a directory");
    let file = |name: &str| directory.path().join(name);
    let (json, profile) = (file("a.json"), file("a.toml"));
    let checked = ["--url", &uri, "--strict", "--filter", "framing/*"];
    let first = [&checked[..], &["--json", text_of(&json)]].concat();
    let (status, text) = program(&first).await;
    assert_eq!(status, 1, "{text}");
    // One line for all that have the same cause.
    let cause = "non-strict: 5 checks expected the end of the stream, without further data, found connection.close 501: ";
    assert_eq!(text.matches(cause).count(), 1, "{text}");
    let made = program(&["profile", text_of(&json), "-o", text_of(&profile)]).await;
    assert_eq!(made.0, 0, "{}", made.1);
    let again = [&checked[..], &["--profile", text_of(&profile)]].concat();
    let (status, text) = program(&again).await;
    assert_eq!(status, 0, "{text}");
}

/// A disk that is full after the run costs the file, neither the report nor the other files.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_full_disk() {
    let uri = Broker::shared(Version::V4_0).await.uri();
    let directory = tempfile::tempdir().expect("a directory");
    let junit = directory.path().join("a.xml");
    let arguments = [
        "--url",
        &uri,
        "--filter",
        "basic.get/*",
        "--json",
        "/dev/full",
        "--junit",
        text_of(&junit),
        "--transcripts",
        text_of(directory.path()),
    ];
    let (status, out, errors) = outputs(&arguments).await;
    assert_eq!(status, 2, "{errors}");
    assert!(out.contains("do not pass"), "{out}");
    assert!(errors.contains("error: /dev/full: No space"), "{errors}");
    assert!(junit.exists());
    assert!(directory.path().join("basic.get/empty.txt").exists());
}

/// The whole suite, one check at a time, through a port that is closed after a few connections if `closes`, and otherwise
/// hangs. Returns once the run is under way.
async fn long_run(closes: bool, further: &[&str]) -> Child {
    let broker = Broker::shared(Version::V4_0).await;
    let vhost = broker.vhost("signals").await;
    let address = amqp_tests::address::reserved().to_string();
    let listener = TcpListener::bind(&address).await.expect("a free port");
    let uri = vhost.uri.replace(&broker.address().to_string(), &address);
    assert!(uri.contains(&address), "{uri}");
    let factor = if closes { "0.5" } else { "1" };
    let child = Command::new(env!("CARGO_BIN_EXE_amqp-conformance"))
        .args(["--url", &uri, "--jobs", "1", "--timeout-factor", factor])
        .args(further)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0)
        .kill_on_drop(true)
        .spawn()
        .expect("the program runs");
    // The first three come before any check.
    for _ in 0..6 {
        let (mut client, _) = listener.accept().await.expect("a connection");
        let mut server = TcpStream::connect(broker.address()).await.expect("a node");
        tokio::spawn(async move { copy_bidirectional(&mut client, &mut server).await });
    }
    if !closes {
        // Nobody answers any more: the check under way is still there when a signal comes.
        let hung = listener.accept().await.expect("a connection");
        tokio::spawn(async move {
            let _open = (listener, hung);
            std::future::pending::<()>().await;
        });
    }
    child
}

async fn end_of(child: Child) -> Output {
    let output = timeout(Duration::from_secs(300), child.wait_with_output()).await;
    output.expect("it ends in time").expect("it ends")
}

pub(crate) async fn send(signal: &str, child: &Child) {
    let id = child.id().expect("it runs").to_string();
    assert!(kill(&[signal, &id]).await);
}

/// Whether there was somebody to take the signal.
async fn kill(arguments: &[&str]) -> bool {
    let sent = Command::new("kill").args(arguments).output().await;
    sent.expect("there is a kill").status.success()
}

#[tokio::test]
async fn a_broker_that_goes_away() {
    let directory = tempfile::tempdir().expect("a directory");
    let restarted = directory.path().join("restarted");
    // The sleep stands for a broker. The run ends while it goes on, and Ctrl-C for the run does not reach it.
    let restart = format!("sleep 600 & echo $! > {}", text_of(&restarted));
    let child = long_run(true, &["--restart", &restart]).await;
    let group = format!("-{}", child.id().expect("it runs"));
    let output = end_of(child).await;
    assert!(
        !kill(&["-INT", "--", &group]).await,
        "there is a group left"
    );
    let new = String::from_utf8(read(&restarted)).expect("a number");
    assert!(kill(&["-KILL", new.trim()]).await, "it does not run");
    let text = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(3), "{text}");
    assert_eq!(
        text.matches("the broker went down; under way: ").count(),
        1,
        "{text}"
    );
    assert!(
        text.contains("for this reason: the broker went away"),
        "{text}"
    );
}

/// The broker comes back by itself, and no check makes it go away again: something is wrong all the same.
#[tokio::test]
async fn a_broker_that_goes_away_once() {
    let node = Broker::shared(Version::V4_0).await.address();
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("it is bound").to_string();
    tokio::spawn(async move {
        for connection in 1..=u32::MAX {
            let (mut client, _) = listener.accept().await.expect("a connection");
            // Before are the preflight's and the runner's. It is the check that sees the end, and the runner that asks why.
            if [3, 4].contains(&connection) {
                continue;
            }
            tokio::spawn(async move {
                let mut server = TcpStream::connect(node).await?;
                copy_bidirectional(&mut client, &mut server).await
            });
        }
    });
    let check = "basic.get/empty";
    let (status, text) = program(&["--url", &format!("amqp://{address}"), "--filter", check]).await;
    assert_eq!(status, 1, "{text}");
    let incident = format!(
        "the broker went down; begun after its last sign of life: {check}; by itself none of these does it"
    );
    assert!(text.contains(&incident), "{text}");
    assert!(!text.contains("--restart"), "{text}");
    // The last line says why the run failed.
    let end = "0 do not pass; the run fails because the broker was lost, and no check is known to cause that\n";
    assert!(text.ends_with(end), "{text}");
}

#[tokio::test]
async fn ended_by_a_signal() {
    for signal in ["-INT", "-TERM"] {
        let child = long_run(false, &[]).await;
        send(signal, &child).await;
        let output = end_of(child).await;
        let text = String::from_utf8_lossy(&output.stdout);
        assert_eq!(output.status.code(), Some(1), "{text}");
        assert!(text.contains("for this reason: interrupted"), "{text}");
    }
}

#[tokio::test]
async fn the_second_signal_ends_at_once() {
    let mut child = long_run(false, &[]).await;
    send("-INT", &child).await;
    let mut errors = BufReader::new(child.stderr.take().expect("it is piped")).lines();
    let mut next = async || loop {
        let line = errors.next_line().await.expect("text").expect("a line");
        if !line.starts_with("progress: ") {
            break line;
        }
    };
    let line = next().await;
    assert!(line.contains("once more to end at once"), "{line}");
    send("-TERM", &child).await;
    let line = next().await;
    assert!(
        line.contains("interrupted twice") && !line.contains("TLS"),
        "{line}"
    );
    let output = end_of(child).await;
    assert_eq!(output.status.code(), Some(1));
    // There is no report, only the opening line that names the profile.
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(
        text.lines().count() == 1 && text.contains("--profile="),
        "{text}"
    );
}

#[tokio::test]
async fn lists_what_is_asked_for() {
    let (status, text) =
        program(&["--list", "--filter", "basic.get/*", "--exclude", "*/empty"]).await;
    assert_eq!(status, 0, "{text}");
    let listed: Vec<&str> = text.lines().filter_map(|it| it.split(' ').next()).collect();
    let expected: Vec<&str> = checks::all()
        .iter()
        .map(|check| check.name)
        .filter(|name| name.starts_with("basic.get/") && !name.ends_with("/empty"))
        .collect();
    assert!(!expected.is_empty());
    assert_eq!(listed, expected);
    // The name of a group stands for its checks, and not for those of groups that begin with the same letters.
    let (status, group) =
        program(&["--list", "--filter", "basic.get", "--exclude", "*/empty"]).await;
    assert_eq!((status, group), (0, text));
}

/// Without a profile a known deviation is a failure, with the rule and the transcript.
#[tokio::test]
async fn files_and_failures() {
    let uri = Broker::shared(Version::V4_0).await.uri();
    let directory = tempfile::tempdir().expect("a directory");
    let file = |name: &str| directory.path().join(name);
    let (json, junit, transcripts) = (file("a.json"), file("a.xml"), file("transcripts"));
    let (status, text) = program(&[
        "--url",
        &uri,
        "--strict",
        "--filter",
        "basic.publish/*",
        "--json",
        text_of(&json),
        "--junit",
        text_of(&junit),
        "--transcripts",
        text_of(&transcripts),
    ])
    .await;
    assert_eq!(status, 1, "{text}");
    let immediate = "basic.publish/immediate-without-consumer-returned";
    assert!(
        text.contains(&format!("unimplemented: {immediate}")),
        "{text}"
    );
    assert!(text.contains("basic.publish.immediate rule 01"), "{text}");
    assert!(
        text.contains("< [0] connection.close reply_code: ReplyCode(540"),
        "{text}"
    );

    let report: Report = serde_json::from_slice(&read(&json)).expect("a report");
    let result = report.results.iter().find(|it| it.check == immediate);
    let result = result.expect("the check is in the report");
    assert_eq!(result.verdict, Verdict::Unimplemented);
    assert_eq!(result.found.as_deref(), Some("connection.close 540"));
    assert!(!text.contains("guest:guest") && !report.target.contains("guest:"));

    let xml = String::from_utf8(read(&junit)).expect("XML is text");
    assert!(
        xml.contains(&format!("<testcase name=\"{immediate}\"")),
        "{xml}"
    );
    assert!(xml.contains("<failure "), "{xml}");
    let transcript = read(&transcripts.join(format!("{immediate}.txt")));
    assert!(String::from_utf8_lossy(&transcript).contains("> [1] basic.publish "));

    let matrix = file("matrix.html");
    let (status, text) = program(&[
        "matrix",
        text_of(&json),
        text_of(&json),
        "-o",
        text_of(&matrix),
    ])
    .await;
    assert_eq!(status, 0, "{text}");
    let html = String::from_utf8(read(&matrix)).expect("HTML is text");
    for column in 0..2 {
        assert!(
            html.contains(&format!("href=\"#{column}/{immediate}\"")),
            "{html}"
        );
        assert!(
            html.contains(&format!("<section id=\"{column}/{immediate}\">")),
            "{html}"
        );
    }
}

fn text_of(path: &Path) -> &str {
    path.to_str().expect("a path of letters")
}

fn read(path: &Path) -> Vec<u8> {
    std::fs::read(path).expect("the file was written")
}
