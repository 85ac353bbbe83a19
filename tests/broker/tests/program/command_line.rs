use serde_json::json;

use crate::{Program, end, spawn};

#[tokio::test]
async fn help_and_version_are_printed() {
    let (code, help, _) = end(spawn("0 --help")).await;
    assert!(code == 0 && help.contains("--definitions <FILE>"), "{help}");
    let (code, version, _) = end(spawn("0 --version")).await;
    assert_eq!(
        (code, version.trim()),
        (0, concat!("amqp-broker ", env!("CARGO_PKG_VERSION")))
    );
}

#[tokio::test]
async fn the_first_line_is_a_url_on_loopback() {
    for address in ["0", ":0", "localhost:0", "127.0.0.1:0"] {
        let mut program = Program::start(address).await;
        assert!(
            program.url.starts_with("amqp://guest:guest@127.0.0.1:"),
            "{}",
            program.url
        );
        // Without --control, the program outlives its input.
        program.child.stdin = None;
        program.connect("first").await.unwrap();
    }
}

#[tokio::test]
async fn mistakes_end_the_program_with_their_cause() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = taken.local_addr().unwrap().to_string();
    for (arguments, code, cause) in [
        (
            "0 --definition node-4.0.json",
            2,
            "invalid option '--definition'",
        ),
        ("0 0", 2, "unexpected argument \"0\""),
        ("0 --rabbitmq 3.10", 2, "4.0, 4.3 or 4.4"),
        (
            "0 --rabbitmq 4.0 --rabbitmq=4.3",
            2,
            "--rabbitmq is given twice",
        ),
        ("0 --permit transient", 2, "one of transient_nonexcl_queues"),
        ("0 --partial", 2, "--definitions"),
        ("localhost", 2, "as in localhost:5672"),
        ("0 --\u{202e}", 2, r"--\u{202e}"),
        ("65536", 2, "up to 65535"),
        (&taken, 1, "cannot listen on 127.0.0.1:"),
        ("0 --definitions none.json", 1, "cannot load \"none.json\""),
        ("0 --definitions ../main.rs", 1, "malformed"),
        (
            "0 --definitions node-4.0.json --virtual-host a",
            1,
            "their own virtual hosts",
        ),
        (
            "0 --definitions limits-4.3.json",
            1,
            "user \"billing\": limits are not supported",
        ),
    ] {
        let ended = end(spawn(&format!("{arguments} --control"))).await;
        assert_eq!((ended.0, ended.1.as_str()), (code, ""), "{arguments}");
        assert!(ended.2.contains(cause), "{arguments}: {}", ended.2);
    }
}

#[tokio::test]
async fn a_partial_start_lists_what_is_left_out() {
    let mut program = Program::start("0 --control --partial --definitions limits-4.3.json").await;
    let billing = json!({"queue": "billing", "virtual_host": "shop"});
    assert_eq!(program.ask("queue.exists", billing).await, true);
    let (code, _, said) = end(program.child).await;
    assert_eq!(
        (code, said.matches("not honoured: ").count()),
        (0, 4),
        "{said}"
    );
}

#[tokio::test]
async fn the_version_of_rabbitmq_is_chosen() {
    for (version, answer) in [
        ("4.0", "ok"),
        ("4.3", "error"),
        (
            "4.3 --permit global_qos --permit queue_master_locator",
            "error",
        ),
        (
            "4.3 --permit transient_nonexcl_queues --permit global_qos",
            "ok",
        ),
    ] {
        let mut program = Program::start(&format!("0 --control --rabbitmq {version}")).await;
        let transient = program
            .line(r#"{"command": "queue.declare_with", "queue": "q"}"#)
            .await;
        assert!(transient.get(answer).is_some(), "{version}: {transient}");
    }
}

#[tokio::test]
async fn another_broker_is_chosen() {
    for (broker, announced) in [("lavinmq", Some("LavinMQ 2.9.1")), ("robustmq", None)] {
        let program = Program::start(&format!("0 --control --like {broker}")).await;
        let connection = program.connect("first").await.unwrap();
        let properties = connection.server().properties;
        assert_eq!(properties.get_str("behaves_like"), announced);
        assert_eq!(properties.is_empty(), announced.is_none());
    }
}

#[tokio::test]
async fn the_log_shows_names_as_text() {
    let program = Program::start("0 --control --log").await;
    program.connect("a\n\x1b[2J\u{9b}\u{202e}z").await.unwrap();
    let (_, _, log) = end(program.child).await;
    assert!(log.contains(r"a\n\u{1b}[2J\u{9b}\u{202e}z"), "{log:?}");
    assert!(
        log.bytes().all(|byte| matches!(byte, b' '..=b'~' | b'\n')),
        "{log:?}"
    );
}
