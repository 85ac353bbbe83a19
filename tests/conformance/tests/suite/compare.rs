//! The command `compare`, with brokers in memory on both sides.

use std::process::Stdio;
use std::time::Duration;

use amqp_broker::{Broker, Permissions};
use amqp_codec::{MethodId, ReplyCode, basic, connection, table, tx};
use amqp_tests::wrong::{Unit, client, rewrites, rewrites_properties, serve};
use tokio::process::Command;

use crate::fuzz::recorded;
use crate::program::{program, send};

async fn compare(line: &str) -> (i32, String) {
    let words = shlex::split(line).expect("a command line");
    let words = words.iter().map(String::as_str);
    program(&["compare"].into_iter().chain(words).collect::<Vec<_>>()).await
}

/// One sequence of each theme, with the suite's rights, another user and another virtual host.
#[tokio::test]
async fn equal_brokers_pass_and_what_one_lacks_is_named() {
    let rights = r"^(amqp-conformance\.|amq\.gen-|amq\.default$)";
    let rights = Permissions::new(rights, rights, rights).expect("a pattern");
    let shared = Broker::builder().virtual_host("v").user("app", "xyzzy");
    let shared = shared.permissions("app", "v", rights).start().await;
    let (shared, other) = (
        shared.expect("a port"),
        Broker::start().await.expect("a port"),
    );
    let (relay, declared) = recorded(&shared).await;
    let refuses = client(|_, _: tx::Select, out| {
        let close = connection::Close::new(ReplyCode::NOT_IMPLEMENTED, "");
        out.tell_client(&Unit::method(0, &close));
    });
    let other = serve(other.address(), refuses).await;
    let urls = format!("amqp://app:xyzzy@{relay}/v --with amqp://{other}");
    let (status, text) = compare(&format!("{urls} --seed 0 --sequences 10")).await;
    assert!(status == 0 && text.contains(": no difference\n"), "{text}");
    assert!(text.contains("\nleft out transactions: "), "{text}");
    assert!(text.contains("a broker refuses it: transactions\n"));
    assert!(text.contains("\n10 sequences with ") && !text.contains("xyzzy"));
    assert_eq!(*declared.lock().expect("no panic"), [""; 0]);
}

#[tokio::test]
async fn each_kind_is_reduced_repeated_and_can_be_accepted() {
    let broker = Broker::builder().user("app", "xyzzy");
    let broker = broker
        .permissions("app", "/", Permissions::all())
        .start()
        .await;
    let broker = broker.expect("a port");
    let adds_header = rewrites_properties(MethodId::BASIC_DELIVER, |properties| {
        properties.headers = Some(table! { "x<\x1b>" => 1 }.into());
    });
    let miscounts = rewrites(|ack: &mut basic::Ack| ack.delivery_tag += ack.delivery_tag / 3);
    let address = serve(serve(broker.address(), adds_header).await, miscounts).await;
    let folder = tempfile::tempdir().expect("a folder");
    let [json, xml, accepted] = ["json", "xml", "txt"].map(|name| folder.path().join(name));
    let url = format!("amqp://app:xyzzy@{address}");
    let run = format!("{url} --like 4.0 --seed 4 --sequences 6 --only confirms");
    let files = format!("--reduce-seconds 600 --json {json:?} --junit {xml:?}");
    let (status, text) = compare(&format!("{run} {files}")).await;
    assert_eq!(status, 1, "{text}");
    let [json, xml] = [json, xml].map(|path| std::fs::read_to_string(path).expect("a file"));
    for output in [&text, &json, &xml] {
        assert!(
            !output.contains("xyzzy") && !output.contains('\x1b'),
            "{output}"
        );
    }
    assert!(text.contains(r"x<\u{1b}>") && xml.contains(r"x&lt;\u{1b}&gt;"));

    let report: serde_json::Value = serde_json::from_str(&json).expect("JSON");
    let found = report["differences"].as_array().expect("a list");
    let kind = |index: usize| found[index]["kind"].as_str().expect("a text");
    assert_eq!([kind(0), kind(1)], ["confirms:confirms", "header:x___"]);
    assert_eq!(xml.matches("<failure ").count(), 2, "{xml}");
    // Three publishes; and a declaration, a publish and a consumer, perhaps with an exchange between.
    let steps = |index: usize| found[index]["steps"].as_array().expect("a list").len();
    assert!(steps(0) <= 4 && steps(1) <= 5, "{text}");

    let (_, case) = found[1]["repeat"]
        .as_str()
        .and_then(|line| line.split_once("%2F'"))
        .expect("a command");
    let (status, again) = compare(&format!("{url} {case}")).await;
    assert!(status == 1 && again.contains("\nheader:x___: "), "{again}");

    let lines = "# ours\r\n  confirms:confirms  # in 2 of 3\r\n\r\nany:X___\r\nqueues";
    std::fs::write(&accepted, lines).expect("a file");
    let (status, text) = compare(&format!("{run} --accept {accepted:?}")).await;
    assert!(
        status == 0 && text.contains("\naccepted: any:x___, in "),
        "{text}"
    );
    assert!(
        text.contains("\naccepted, but not seen: queues\n"),
        "{text}"
    );
}

#[tokio::test]
async fn what_cannot_be_compared() {
    let broker = Broker::start().await.expect("a port");
    let url = broker.url();
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, "order\nxyzzy").expect("a file");
    let accept = format!("--accept {:?}", file.path());
    let stranger = format!("--with amqp://nobody@{}", broker.address());
    for (options, expected, words) in [
        (
            &accept[..],
            2,
            "line 2: a kind begins with one of messages, ",
        ),
        ("--json /", 2, "error: /: "),
        ("--json same --junit same", 2, "two options name this file"),
        ("--accept amqp://app:xyzzy@host", 2, "not a URL"),
        ("--without queues", 2, "the features are quorum, "),
        (&stranger, 3, "refuses the user nobody"),
        ("--seed 0 --steps 999", 1, "the run proves nothing"),
    ] {
        let (status, text) = compare(&format!("{url} {options}")).await;
        assert!(status == expected && text.contains(words), "{text}");
        assert!(!text.contains("xyzzy"), "{text}");
    }
}

#[tokio::test]
async fn a_run_that_is_cut_short_says_why_and_cleans_up() {
    for (expected, words) in [
        (1, "was interrupted"),
        (3, "has an alarm"),
        (3, "went down"),
    ] {
        let broker = Broker::start().await.expect("a port");
        let (relay, declared) = recorded(&broker).await;
        let mut command = Command::new(env!("CARGO_BIN_EXE_amqp-conformance"));
        command.args(["compare", &format!("amqp://{relay}")]);
        command.args(["--like=4.0", "--seconds=600", "--jobs=2"]);
        command.stdout(Stdio::null()).stderr(Stdio::piped());
        let mut child = command.kill_on_drop(true).spawn().expect("it starts");
        let is_at_work = || format!("{:?}", declared.lock().expect("no panic")).contains("-q0");
        while !is_at_work() {
            assert!(child.try_wait().expect("a child").is_none());
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        match words {
            "was interrupted" => send("-TERM", &child).await,
            "has an alarm" => broker.block("low on memory"),
            _ => broker.stop().await,
        }
        let output = child.wait_with_output().await.expect("it ends");
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.code() == Some(expected) && text.contains(words),
            "{text}"
        );
        assert!(expected == 3 || declared.lock().expect("no panic").is_empty());
    }
}
